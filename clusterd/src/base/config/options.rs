//! The options that flags and the configuration file share, with their defaults and validation.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use cluster_model::scheduling::memory;
use cluster_model::{Name, Transport};
use proto::address::host_port;
use serde::Deserialize;
use user_text::file;

use super::host_info::{host_cpus, host_memory_mib, host_name, joined_name};
use super::values::{Addresses, Bridge, Mib, PortRange, transport};
use super::{Config, ConfigError, OnHostStop, WebConfig};
use crate::base::fencing::FenceAgent;
use crate::base::option_types::accel::Accel;
use crate::base::option_types::{Fabric, Fabrics, MONITOR_UIDS, UidRange, WebhookConfig};
use crate::base::watchdog_device;

/// The default QEMU executable, which is searched in PATH.
const QEMU: &str = "qemu-system-x86_64";
/// The default port of a node.
const PORT: u16 = 7440;
/// The default ports for incoming migrations.
const MIGRATION_PORTS: PortRange = PortRange {
    first: 7450,
    last: 7481,
};
/// Unix socket paths are limited to 108 bytes, and ours add about 40 to the data directory.
pub(super) const DATA_DIR_BYTES_MAX: usize = 60;

/// Settings that can be given as flags or in the configuration file.
#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Options {
    /// The directory for this node's Raft log, VM configuration and sockets. Default:
    /// /var/lib/baton.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The name under which this host creates or joins a cluster. Default: the host name. To rename a
    /// member, use `clusterctl node rename`.
    #[arg(long)]
    name: Option<String>,
    /// The address to listen on for other nodes and clusterctl. Default: 127.0.0.1:7440.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The address that other nodes and clients use to reach this node. Default: the value of
    /// --listen.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Comma-separated DNS names and IP addresses to add to this node's certificate, which always
    /// has the node's name and advertised host. Sign-in links use the first. Not for learners.
    #[arg(long, value_name = "NAME[,NAME…]", value_delimiter = ',')]
    tls_names: Option<Vec<String>>,
    /// Serve the REST API and the web console on the address of --listen. Default: true.
    #[arg(long, value_name = "BOOL")]
    web: Option<bool>,
    /// A PEM certificate chain for the REST API and the web console, reloaded when it changes.
    /// Default: this node's certificate.
    #[arg(long, value_name = "FILE")]
    web_certificate: Option<PathBuf>,
    /// The PEM private key of --web-certificate.
    #[arg(long, value_name = "FILE")]
    web_key: Option<PathBuf>,
    /// The OIDC provider for the web console. Available only in the configuration file.
    #[arg(skip)]
    oidc: Option<web::OidcConfig>,
    /// Serve Prometheus metrics on this address. Default: disabled.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// The receiver of notifications about alerts. Available only in the configuration file.
    #[arg(skip)]
    alert_webhook: Option<WebhookConfig>,
    /// Source address for connections to NFS servers. Default: chosen by the kernel from the
    /// routing table.
    #[arg(long, value_name = "IP")]
    storage_address: Option<IpAddr>,
    /// Memory offered to VMs, in MiB or with a unit. Default: the host's memory, minus a reserve of
    /// 1/16 and at least 1 GiB.
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<Mib>,
    /// Number of logical CPUs offered to VMs. Default: all of the host's CPUs.
    #[arg(long, value_name = "N")]
    #[serde(default, deserialize_with = "super::values::count")]
    cpus: Option<u32>,
    /// Comma-separated addresses to listen on for incoming migrations. A migration's connections
    /// are distributed across them. Default: the address of --listen.
    #[arg(long, value_name = "IP[,IP…]")]
    migration_listen: Option<Addresses>,
    /// The port range for incoming migrations. Default: 7450-7481.
    #[arg(long, value_name = "A-B")]
    migration_ports: Option<PortRange>,
    /// The host that source nodes connect to for migrations. Default: the value of
    /// --migration-listen.
    #[arg(long, value_name = "HOST")]
    migration_advertise: Option<String>,
    /// Memory transport for outgoing migrations, unless the VM or the migration specifies one: tcp,
    /// compression, multichannel or rdma. Default: the cluster setting.
    ///
    /// `tcp` uses one uncompressed connection. `compression` compresses memory when that is faster.
    /// `multichannel` does the same over more connections, to all addresses of the destination.
    /// `rdma` uses as many connections, over RDMA if both hosts support it.
    #[arg(long, value_name = "HOW", value_parser = transport)]
    migration_transport: Option<Transport>,
    /// The VMM executable. Default: next to clusterd, or in PATH.
    #[arg(long, value_name = "PATH")]
    vmm: Option<PathBuf>,
    /// The storage broker executable. Default: next to clusterd, or in PATH.
    #[arg(long, value_name = "PATH")]
    broker: Option<PathBuf>,
    /// Map a bridge name that VMs use to a bridge on this host, such as `lan=br0`. Can be repeated.
    /// Default: the same name.
    #[arg(long, value_name = "NAME=BRIDGE")]
    #[serde(default)]
    bridge: Vec<Bridge>,
    /// Map the name of a Fibre Channel fabric to the WWPN of this host's port in it, such as
    /// `a=10:00:00:90:fa:12:34:56`. Can be repeated. Default: no virtual Fibre Channel.
    #[arg(long, value_name = "NAME=WWPN")]
    #[serde(default)]
    fabric: Vec<Fabric>,
    /// The user ID range for VMM processes, one ID per VM. Applies only when clusterd runs as root.
    /// Default: 805306368-1073741823.
    #[arg(long, value_name = "FIRST-LAST")]
    monitor_uids: Option<UidRange>,
    /// Action for VMs when this host shuts down. Default: conditional, which means migrate for a
    /// power-off and stay for a reboot.
    #[arg(long, value_name = "WHAT", value_enum)]
    on_host_stop: Option<OnHostStop>,
    /// This host's hardware watchdog, such as /dev/watchdog0. If every host that mounts a shared
    /// directory (`dir:`) has a watchdog, the directory supports fencing and its VMs fail over
    /// automatically. Default: none.
    #[arg(long, value_name = "DEVICE")]
    watchdog: Option<PathBuf>,
    /// The QEMU executable for VMs that boot from disk. Default: `qemu-system-x86_64` in PATH.
    #[arg(long, value_name = "PROGRAM", env = "BATON_QEMU")]
    qemu: Option<PathBuf>,
    /// The QEMU accelerator. Default: auto.
    #[arg(long, value_name = "HOW", value_enum, env = "BATON_QEMU_ACCEL")]
    qemu_accel: Option<Accel>,
    /// The fence agents that power off other nodes' hosts, by node name. Available only in the
    /// configuration file.
    #[arg(skip)]
    #[serde(default)]
    fence: BTreeMap<String, FenceAgent>,
}

pub(super) fn read_file(path: &Path) -> Result<Options, ConfigError> {
    let text = file::read(path, file::CONFIG_BYTES_MAX).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    toml::from_str(&text).map_err(|error| ConfigError::Parse {
        path: path.to_owned(),
        why: describe(error, &text),
    })
}

/// Names the line, the key and the problem. The parser's own text repeats the line and the value, which may be secret.
fn describe(mut error: toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    let line = before.map(|before| format!("line {}: ", before.matches('\n').count() + 1));
    // Without its input, the error ends with the key.
    error.set_input(None);
    let mut problem = error.to_string().trim_end().replace('\n', " ");
    if (problem.starts_with("invalid type: ") || problem.starts_with("invalid value: "))
        && let Some(end) = problem.rfind(", expected")
        && let Some(start) = problem[..end].find(['"', '`'])
    {
        problem.replace_range(start - 1..end, "");
    }
    line.unwrap_or_default() + &problem
}

impl Options {
    pub(super) fn over(self, file: Options) -> Options {
        Options {
            data_dir: self.data_dir.or(file.data_dir),
            name: self.name.or(file.name),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            tls_names: self.tls_names.or(file.tls_names),
            web: self.web.or(file.web),
            web_certificate: self.web_certificate.or(file.web_certificate),
            web_key: self.web_key.or(file.web_key),
            oidc: file.oidc,
            metrics_listen: self.metrics_listen.or(file.metrics_listen),
            alert_webhook: file.alert_webhook,
            storage_address: self.storage_address.or(file.storage_address),
            memory_mib: self.memory_mib.or(file.memory_mib),
            cpus: self.cpus.or(file.cpus),
            migration_listen: self.migration_listen.or(file.migration_listen),
            migration_transport: self.migration_transport.or(file.migration_transport),
            migration_ports: self.migration_ports.or(file.migration_ports),
            migration_advertise: self.migration_advertise.or(file.migration_advertise),
            vmm: self.vmm.or(file.vmm),
            broker: self.broker.or(file.broker),
            monitor_uids: self.monitor_uids.or(file.monitor_uids),
            on_host_stop: self.on_host_stop.or(file.on_host_stop),
            watchdog: self.watchdog.or(file.watchdog),
            qemu: self.qemu.or(file.qemu),
            qemu_accel: self.qemu_accel.or(file.qemu_accel),
            fence: file.fence,
            fabric: if self.fabric.is_empty() {
                file.fabric
            } else {
                self.fabric
            },
            bridge: if self.bridge.is_empty() {
                file.bridge
            } else {
                self.bridge
            },
        }
    }

    pub(super) fn check(self) -> Result<Config, ConfigError> {
        let data_dir = self
            .data_dir
            .unwrap_or_else(|| PathBuf::from("/var/lib/baton"));
        let data_dir = std::path::absolute(&data_dir)
            .map_err(|error| value("data-dir", format!("{}: {error}", data_dir.display())))?;
        if data_dir.as_os_str().len() > DATA_DIR_BYTES_MAX {
            return Err(value(
                "data-dir",
                format!(
                    "{} is longer than {DATA_DIR_BYTES_MAX} bytes, which is too long for the Unix sockets inside it; choose a shorter path",
                    data_dir.display()
                ),
            ));
        }
        let name = match self.name {
            Some(name) => Name::new(name).map_err(|error| value("name", error.to_string()))?,
            None => host_name()
                .and_then(|name| Name::new(name).ok())
                .or_else(|| joined_name(&data_dir))
                .ok_or_else(|| {
                    value(
                        "name",
                        "the host name is not a valid node name; specify a name that contains only a-z, 0-9 and '-'",
                    )
                })?,
        };
        let listen = self
            .listen
            .unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)));
        let advertise = match self.advertise {
            Some(address) if host_port(&address).is_some() => address,
            Some(address) => {
                return Err(value(
                    "advertise",
                    format!(
                        "invalid address `{address}`; use HOST:PORT, with brackets around an IPv6 address"
                    ),
                ));
            }
            None if listen.ip().is_unspecified() => {
                return Err(value(
                    "advertise",
                    format!(
                        "required, because --listen {listen} is a wildcard address; specify the address that other nodes use"
                    ),
                ));
            }
            None => listen.to_string(),
        };
        let migration_listen = self
            .migration_listen
            .map_or_else(|| vec![listen.ip()], |addresses| addresses.0);
        if migration_listen.len() > 1 && self.migration_advertise.is_some() {
            return Err(value(
                "migration-advertise",
                "cannot be used when --migration-listen has several addresses",
            ));
        }
        let every = migration_listen.iter().any(IpAddr::is_unspecified);
        if every && self.migration_advertise.is_none() {
            return Err(value(
                "migration-advertise",
                "required, because migrations are accepted on a wildcard address; specify the address that source nodes use",
            ));
        }
        let memory_mib = match self.memory_mib {
            Some(Mib(0)) => return Err(value("memory-mib", "must be at least 1")),
            Some(Mib(memory)) => memory,
            None => host_memory_mib()
                .map(memory::default_offer_mib)
                .ok_or_else(|| {
                    value(
                        "memory-mib",
                        "cannot read the default from /proc/meminfo; specify a value",
                    )
                })?,
        };
        let cpus = match self.cpus {
            Some(0) => return Err(value("cpus", "must be at least 1")),
            Some(cpus) => cpus,
            None => host_cpus(),
        };
        if let Some(path) = &self.watchdog {
            watchdog_device::check(path).map_err(|problem| value("watchdog", problem))?;
        }
        Ok(Config {
            fabrics: Fabrics::new(&self.fabric)
                .map_err(|error| value("fabric", error.to_string()))?,
            data_dir,
            name,
            listen,
            advertise,
            tls_names: super::web::tls_names(self.tls_names.unwrap_or_default())?,
            web: WebConfig::new(self.web, (self.web_certificate, self.web_key), self.oidc)?,
            metrics_listen: self.metrics_listen,
            alert_webhook: self.alert_webhook,
            storage_address: self.storage_address,
            memory_mib,
            memory_is_default: self.memory_mib.is_none(),
            cpus,
            migration_listen,
            migration_transport: self.migration_transport,
            migration_ports: self.migration_ports.unwrap_or(MIGRATION_PORTS),
            migration_advertise: self
                .migration_advertise
                .map(|host| host_alone(&host))
                .transpose()?,
            vmm: program("vmm", self.vmm)?,
            broker: program("broker", self.broker)?,
            monitor_uids: self.monitor_uids.unwrap_or(MONITOR_UIDS),
            on_host_stop: self.on_host_stop.unwrap_or_default(),
            watchdog: self.watchdog,
            qemu: self.qemu.unwrap_or_else(|| QEMU.into()),
            qemu_accel: self.qemu_accel.unwrap_or_default(),
            fence: self.fence,
            bridges: self
                .bridge
                .into_iter()
                .map(|bridge| (bridge.name, bridge.here))
                .collect(),
        })
    }
}

impl Config {
    /// Checks that a configured QEMU exists. The daemon starts without it, because it can still vote and run other VMs.
    ///
    /// # Errors
    /// If `qemu` is not the default and names no file.
    pub fn check_qemu(&self) -> Result<(), ConfigError> {
        let qemu = &self.qemu;
        let exists = match qemu.components().count() {
            1 => qemu == Path::new(QEMU) || in_path(qemu).is_some(),
            _ => qemu.is_file(),
        };
        exists.then_some(()).ok_or_else(|| {
            let problem = format!(
                "the program {} does not exist, so VMs that boot with firmware cannot run here; install QEMU or correct the path",
                qemu.display()
            );
            value("qemu", problem)
        })
    }
}

fn in_path(name: &Path) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    let mut paths = std::env::split_paths(&directories).map(|directory| directory.join(name));
    paths.find(|path| path.is_file())
}

fn value(flag: &'static str, problem: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        flag,
        problem: problem.into(),
    }
}

/// Parses a host without a port, and brackets an IPv6 address so that a port can follow (RFC 3986, section 3.2.2).
pub(super) fn host_alone(text: &str) -> Result<String, ConfigError> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) => Ok(format!("[{ip}]")),
        Ok(IpAddr::V4(ip)) => Ok(ip.to_string()),
        Err(_) if !text.is_empty() && !text.contains([':', '/', ' ', '[', ']']) => {
            Ok(text.to_owned())
        }
        Err(_) => Err(value(
            "migration-advertise",
            format!("invalid host `{text}`; use a host name or address without a port"),
        )),
    }
}

/// Finds a program at the given path, or else next to `clusterd` or in PATH.
fn program(flag: &'static str, given: Option<PathBuf>) -> Result<PathBuf, ConfigError> {
    if let Some(path) = given {
        let absolute = std::path::absolute(&path).unwrap_or(path);
        return if absolute.is_file() {
            Ok(absolute)
        } else {
            Err(value(
                flag,
                format!("the program {} does not exist", absolute.display()),
            ))
        };
    }
    let name = if flag == "vmm" {
        "vmm"
    } else {
        "storage-broker"
    };
    let beside = std::env::current_exe()
        .ok()
        .and_then(|exe| exe.parent().map(|folder| folder.join(name)));
    beside
        .filter(|path| path.is_file())
        .or_else(|| in_path(Path::new(name)))
        .ok_or_else(|| {
            value(
                flag,
                format!("cannot find {name} next to clusterd or in PATH; specify its path"),
            )
        })
}
