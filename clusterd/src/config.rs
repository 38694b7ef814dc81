//! What a node is started with: flags, a TOML file under the same names, and what follows from the host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use cluster_model::{CpuFeatures, LEVELS, Name, NodeFacts, Transport, memory};
use proto::address::host_port;
use serde::Deserialize;

use crate::fencing::FenceAgent;
use crate::host::confine::{MONITOR_UIDS, UidRange};
use crate::host::qemu::Accel;
use crate::host::watchdog;

/// The action for a node's VMs when its host shuts down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum OnHostStop {
    /// Live-migrate the VMs to other nodes.
    Migrate,
    /// Shut down the VMs, and restart them on this host when it returns.
    Stay,
    /// Take no action: the VMs stop with the host and restart on other nodes.
    Failover,
    /// Migrate for a power-off, and stay for a reboot.
    #[default]
    Conditional,
}

/// The type of a host shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stop {
    /// The host powers off.
    PowerOff,
    /// The host reboots.
    Reboot,
}

/// The configuration file that `clusterd` reads by default.
pub const DEFAULT_FILE: &str = "/etc/baton/clusterd.toml";
/// The usual port of a node.
const PORT: u16 = 7440;
/// The usual ports of memory streams.
const MIGRATION_PORTS: PortRange = PortRange {
    first: 7450,
    last: 7481,
};
/// The longest data directory, bytes: Unix socket addresses end at 108, and ours add some forty.
const DATA_DIR_BYTES_MAX: usize = 60;
/// The oldest and newest migration stream that the monitors of this version speak; a test holds it against theirs.
const STREAM_VERSIONS: (u16, u16) = (1, 1);

/// Flags of `clusterd`.
#[derive(Clone, Debug, Default, clap::Parser)]
#[command(name = "clusterd", version, about = "Baton's node daemon")]
pub struct Cli {
    /// Read this TOML file, whose keys are the names of the long flags. Flags override the file.
    /// Use /dev/null to read no file. Default: /etc/baton/clusterd.toml, if it exists.
    #[arg(long, global = true, value_name = "FILE", env = "BATON_CONFIG")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    given: Given,
    /// A command to run instead of the daemon.
    #[command(subcommand)]
    pub action: Option<Action>,
}

/// Subcommands of `clusterd`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Action {
    /// Renew certificates after the certificates that signed them have expired. Run on one voter,
    /// with the recovery key.
    RecoverTrust {
        /// Read the recovery key, as printed by `cluster init`, from this file.
        #[arg(long, value_name = "FILE")]
        recovery_key_file: PathBuf,
    },
    /// Restore quorum after a majority of the voters is permanently lost.
    ///
    /// Run on the node with the most complete Raft log, with its clusterd stopped. Without
    /// --confirm, the command only shows the plan.
    RecoverFromQuorumLoss {
        /// Comma-separated nodes that are permanently lost.
        #[arg(long, value_name = "NODE", value_delimiter = ',', required = true)]
        gone: Vec<String>,
        /// The confirmation phrase that the command prints when run without this option.
        #[arg(long, value_name = "WORDS")]
        confirm: Option<String>,
        /// Confirm that the lost hosts are powered off or reinstalled, so that no guest can still
        /// run there, and skip the wait.
        #[arg(long)]
        hosts_are_off: bool,
    },
    /// Reset this host's cluster membership, so that the host can join again. Stop clusterd first.
    /// The old state is set aside.
    BeginAnew,
    /// Accept a data directory that was moved as a whole while clusterd was stopped. Never accept a
    /// directory restored from an older copy.
    AcceptFolder,
    /// Apply the on-host-stop policy to this host's VMs before shutdown. Used by
    /// baton-host.service.
    HostStops {
        /// The type of shutdown. Default: as reported by systemd.
        #[arg(long, value_enum)]
        by: Option<Stop>,
    },
    /// Undo host-stops after the host has started. Used by baton-host.service.
    HostStarted,
    /// Hold the watchdog device for the daemon, which starts this process itself.
    #[command(hide = true)]
    HoldWatchdog {
        /// The watchdog device.
        device: PathBuf,
        /// The socket on standard input, which identifies the node in process lists.
        socket: PathBuf,
    },
    /// Validate the configuration without starting the node.
    CheckConfig,
    /// Join the clusterd running on this host to a cluster.
    ///
    /// The join token is read from standard input, as in the command that `clusterctl node add`
    /// prints.
    ///
    /// The host is checked first: /dev/kvm, CPU, memory, disk, MTU, clock and access to the
    /// cluster's volumes. If a check fails, nothing is changed.
    Join {
        /// Read the join token from this file. Default: standard input.
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Only check this host, and change nothing. With a token, the host is compared with the
        /// cluster and the token stays valid. Without one (standard input is empty or a terminal),
        /// only local checks run.
        #[arg(long)]
        check: bool,
        /// Join even if a check fails.
        #[arg(long, conflicts_with = "check")]
        skip_check: bool,
    },
}

/// Settings that can be given as flags or in the configuration file.
#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Given {
    /// The directory for this node's Raft log, VM configuration and sockets. Default:
    /// /var/lib/baton.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// This node's name. Default: the host name.
    #[arg(long)]
    name: Option<String>,
    /// The address to listen on for other nodes and clusterctl. Default: 127.0.0.1:7440.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The address that other nodes and clients use to reach this node. Default: the value of
    /// --listen.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Serve Prometheus metrics on this address. Default: disabled.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// Source address for connections to NFS servers. Default: chosen by the kernel from the
    /// routing table.
    #[arg(long, value_name = "IP")]
    storage_address: Option<IpAddr>,
    /// Memory offered to VMs, in MiB. Default: the host's memory, minus a reserve of 1/16 and at
    /// least 1 GiB.
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u64>,
    /// Number of logical CPUs offered to VMs. Default: all of the host's CPUs.
    #[arg(long, value_name = "N")]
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

fn transport(word: &str) -> Result<Transport, String> {
    let word = serde_json::Value::from(word);
    serde_json::from_value(word).map_err(|_| "write tcp, compression, multichannel or rdma".into())
}

/// More of them are refused: a monitor listens on no more.
pub const ADDRESSES_MAX: usize = 8;

/// Addresses of one host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
struct Addresses(Vec<IpAddr>);

impl FromStr for Addresses {
    type Err = String;
    fn from_str(text: &str) -> Result<Addresses, String> {
        let address = |word: &str| {
            let word = word.trim();
            word.parse().map_err(|_| {
                format!("`{word}` is no IP address: write 10.0.1.11, or 10.0.1.11,10.0.2.11")
            })
        };
        let addresses: Vec<IpAddr> = text.split(',').map(address).collect::<Result<_, _>>()?;
        if addresses.len() > ADDRESSES_MAX {
            return Err(format!(
                "{} addresses; {ADDRESSES_MAX} at most",
                addresses.len()
            ));
        }
        Ok(Addresses(addresses))
    }
}

impl TryFrom<String> for Addresses {
    type Error = String;
    fn try_from(text: String) -> Result<Addresses, String> {
        text.parse()
    }
}

/// A bridge as machines name it, and as this host does.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
struct Bridge {
    name: String,
    here: String,
}

impl FromStr for Bridge {
    type Err = String;
    fn from_str(text: &str) -> Result<Bridge, String> {
        match text.split_once('=') {
            Some((name, here)) if !name.is_empty() && !here.is_empty() => Ok(Bridge {
                name: name.into(),
                here: here.into(),
            }),
            _ => Err(format!(
                "`{text}` names no two bridges: use NAME=BRIDGE, as lan=br0"
            )),
        }
    }
}

impl TryFrom<String> for Bridge {
    type Error = String;
    fn try_from(text: String) -> Result<Bridge, String> {
        text.parse()
    }
}

/// Ports from `first` to `last`, both used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct PortRange {
    /// The first port.
    pub first: u16,
    /// The last port.
    pub last: u16,
}

impl PortRange {
    /// Every port of the range.
    pub fn ports(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}

impl FromStr for PortRange {
    type Err = String;
    fn from_str(text: &str) -> Result<PortRange, String> {
        let bad = || format!("`{text}` is not a range of ports: use A-B, as 7450-7481");
        let (first, last) = text.split_once('-').ok_or_else(bad)?;
        let first: u16 = first.trim().parse().map_err(|_| bad())?;
        let last: u16 = last.trim().parse().map_err(|_| bad())?;
        if first == 0 || first > last {
            return Err(bad());
        }
        Ok(PortRange { first, last })
    }
}

impl TryFrom<String> for PortRange {
    type Error = String;
    fn try_from(text: String) -> Result<PortRange, String> {
        text.parse()
    }
}

/// A node's configuration, checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// Log, machines, sockets.
    pub data_dir: PathBuf,
    /// The node's name.
    pub name: Name,
    /// Where peers and `clusterctl` are served.
    pub listen: SocketAddr,
    /// What others are told, `host:port`.
    pub advertise: String,
    /// Where metrics are served.
    pub metrics_listen: Option<SocketAddr>,
    /// The configured source address for connections to NFS servers.
    pub storage_address: Option<IpAddr>,
    /// Memory offered, MiB.
    pub memory_mib: u64,
    /// Whether `memory_mib` is the default rather than a configured value.
    pub memory_is_default: bool,
    /// Logical processors offered.
    pub cpus: u32,
    /// Where incoming monitors listen.
    pub migration_listen: Vec<IpAddr>,
    /// How memory leaves this host, if it says so.
    pub migration_transport: Option<Transport>,
    /// On which ports.
    pub migration_ports: PortRange,
    /// The host that sources are told, if it is not the address listened on.
    pub migration_advertise: Option<String>,
    /// The monitor's program.
    pub vmm: PathBuf,
    /// The broker's program.
    pub broker: PathBuf,
    /// Bridges that machines name otherwise than this host does: their name to this host's.
    pub bridges: BTreeMap<String, String>,
    /// The users that monitors become.
    pub monitor_uids: UidRange,
    /// What machines do when this host stops.
    pub on_host_stop: OnHostStop,
    /// What resets this host when its machines might write without a lease.
    pub watchdog: Option<PathBuf>,
    /// The QEMU of machines that boot from their disks.
    pub qemu: PathBuf,
    /// What executes their guests.
    pub qemu_accel: Accel,
    /// How the hosts of other nodes are switched off, by the node's name.
    pub fence: BTreeMap<String, FenceAgent>,
}

/// Why a node cannot be configured so.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is not what it should be.
    #[error("the configuration file {} is not right: {why}", path.display())]
    Parse {
        /// Which file.
        path: PathBuf,
        /// Line, key and what would be right.
        why: String,
    },
    /// A value cannot be.
    #[error("--{flag}: {problem}")]
    Value {
        /// Which flag or key.
        flag: &'static str,
        /// What is wrong and what to try.
        problem: String,
    },
}

fn value(flag: &'static str, problem: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        flag,
        problem: problem.into(),
    }
}

impl Cli {
    /// Uses `path` as the configuration file if none was specified and `path` exists.
    #[must_use]
    pub fn with_default_file(mut self, path: &Path) -> Cli {
        // An unreadable file or a broken link must be an error: with the defaults this would be a different node.
        let absent = path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
        if self.config.is_none() && !absent {
            self.config = Some(path.to_owned());
        }
        self
    }

    /// Reads the file, lets the flags win, fills in what follows from the host, and checks everything.
    ///
    /// # Errors
    /// Says which flag or key cannot be, and what to try.
    pub fn load(&self) -> Result<Config, ConfigError> {
        let file = match &self.config {
            Some(path) => read_file(path)?,
            None => Given::default(),
        };
        self.given.clone().over(file).check()
    }
}

fn read_file(path: &Path) -> Result<Given, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    toml::from_str(&text).map_err(|error| ConfigError::Parse {
        path: path.to_owned(),
        why: error.to_string().trim_end().to_owned(),
    })
}

impl Given {
    fn over(self, file: Given) -> Given {
        Given {
            data_dir: self.data_dir.or(file.data_dir),
            name: self.name.or(file.name),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            metrics_listen: self.metrics_listen.or(file.metrics_listen),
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
            bridge: if self.bridge.is_empty() {
                file.bridge
            } else {
                self.bridge
            },
        }
    }

    fn check(self) -> Result<Config, ConfigError> {
        let data_dir = self
            .data_dir
            .unwrap_or_else(|| PathBuf::from("/var/lib/baton"));
        let data_dir = std::path::absolute(&data_dir)
            .map_err(|error| value("data-dir", format!("{}: {error}", data_dir.display())))?;
        if data_dir.as_os_str().len() > DATA_DIR_BYTES_MAX {
            return Err(value(
                "data-dir",
                format!(
                    "{} is over {DATA_DIR_BYTES_MAX} bytes, and Unix sockets inside it could not be addressed; choose a shorter path",
                    data_dir.display()
                ),
            ));
        }
        let name = match self.name {
            Some(name) => Name::new(name).map_err(|error| value("name", error.to_string()))?,
            None => host_name()
                .and_then(|name| Name::new(name).ok())
                .ok_or_else(|| {
                    value(
                        "name",
                        "the host's own name cannot be used; choose one of a-z, 0-9 and '-'",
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
                    format!("`{address}`; use HOST:PORT, and brackets around an IPv6 address"),
                ));
            }
            None if listen.ip().is_unspecified() => {
                return Err(value(
                    "advertise",
                    format!(
                        "--listen {listen} is every address of this host: say which one others use"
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
                "is for one address of --migration-listen; sources are told several as they are",
            ));
        }
        let every = migration_listen.iter().any(IpAddr::is_unspecified);
        if every && self.migration_advertise.is_none() {
            return Err(value(
                "migration-advertise",
                "memory streams are accepted on every address of this host: say which one sources use",
            ));
        }
        let memory_mib = match self.memory_mib {
            Some(0) => return Err(value("memory-mib", "0; offer at least 1 MiB")),
            Some(memory) => memory,
            None => host_memory_mib()
                .map(memory::default_offer_mib)
                .ok_or_else(|| value("memory-mib", "cannot be read from /proc/meminfo; give it"))?,
        };
        let cpus = match self.cpus {
            Some(0) => return Err(value("cpus", "0; offer at least 1")),
            Some(cpus) => cpus,
            None => host_cpus(),
        };
        if let Some(path) = &self.watchdog {
            watchdog::check(path).map_err(|problem| value("watchdog", problem))?;
        }
        Ok(Config {
            data_dir,
            name,
            listen,
            advertise,
            metrics_listen: self.metrics_listen,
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
            qemu: self.qemu.unwrap_or_else(|| "qemu-system-x86_64".into()),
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

/// A host without a port, ready to have one put behind it: an IPv6 address in brackets (RFC 3986, section 3.2.2).
fn host_alone(text: &str) -> Result<String, ConfigError> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) => Ok(format!("[{ip}]")),
        Ok(IpAddr::V4(ip)) => Ok(ip.to_string()),
        Err(_) if !text.is_empty() && !text.contains([':', '/', ' ', '[', ']']) => {
            Ok(text.to_owned())
        }
        Err(_) => Err(value(
            "migration-advertise",
            format!("`{text}`; use a host's name or address without a port"),
        )),
    }
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().split('.').next()?.to_ascii_lowercase())
}

/// Memory of this host in all, MiB.
pub(crate) fn host_memory_mib() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / 1024)
}

fn host_cpus() -> u32 {
    std::thread::available_parallelism()
        .ok()
        .and_then(|cpus| u32::try_from(cpus.get()).ok())
        .unwrap_or(1)
}

/// The program as given, or beside this one, or in PATH.
fn program(flag: &'static str, given: Option<PathBuf>) -> Result<PathBuf, ConfigError> {
    if let Some(path) = given {
        let absolute = std::path::absolute(&path).unwrap_or(path);
        return if absolute.is_file() {
            Ok(absolute)
        } else {
            Err(value(
                flag,
                format!("there is no program {}", absolute.display()),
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
    let in_path = std::env::var_os("PATH").into_iter().flat_map(|paths| {
        std::env::split_paths(&paths)
            .map(|folder| folder.join(name))
            .collect::<Vec<_>>()
    });
    beside
        .into_iter()
        .chain(in_path)
        .find(|path| path.is_file())
        .ok_or_else(|| {
            value(
                flag,
                format!("{name} is neither beside clusterd nor in PATH; say where it is"),
            )
        })
}

impl Config {
    /// What this node says of itself to the cluster.
    pub fn facts(&self) -> NodeFacts {
        let (cpu_vendor, cpu_model) = host_cpu();
        NodeFacts {
            cpus: self.cpus,
            memory_mib: self.memory_mib,
            cpu_vendor,
            cpu_model,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stream_versions: STREAM_VERSIONS,
            watchdog: self
                .watchdog
                .as_deref()
                .is_some_and(|path| !watchdog::is_software(path)),
            kvm: proto::guests::in_user_mode() || proto::guests::kvm().is_ok(),
            levels: LEVELS,
            // The monitor's program says it.
            cpu_features: CpuFeatures::default(),
            qemu: None,
            migration_transport: self.migration_transport,
            // Which links count is the cluster's to say.
            link_mbit_s: 0,
            migration_support: None,
        }
    }

    /// The memory that this node offers, given the amount that it last registered.
    pub fn memory_offer_mib(&self, registered_mib: u64) -> u64 {
        let total_mib = self.memory_is_default.then(host_memory_mib).flatten();
        total_mib.map_or(self.memory_mib, |total| {
            memory::continued_offer_mib(total, registered_mib)
        })
    }

    /// Where this node serves `clusterctl` on this host.
    pub fn admin_socket(&self) -> PathBuf {
        self.data_dir.join("clusterd.sock")
    }

    /// The address this node's connections come from: it is known by one.
    pub fn source_address(&self) -> IpAddr {
        self.listen.ip()
    }

    /// The source address for connections to NFS servers; unspecified if the kernel chooses it.
    ///
    /// A node that listens on loopback (`clusterctl dev`) defaults to that address, which tells it from other nodes on its host.
    pub fn storage_source(&self) -> IpAddr {
        let loopback = Some(self.listen.ip()).filter(IpAddr::is_loopback);
        self.storage_address
            .or(loopback)
            .unwrap_or(std::net::Ipv4Addr::UNSPECIFIED.into())
    }
}

fn host_cpu() -> (String, String) {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        text.lines()
            .find(|line| line.starts_with(name))
            .and_then(|line| line.split_once(':'))
            .map(|(_, value)| value.trim().to_owned())
            .unwrap_or_else(|| "unknown".to_owned())
    };
    (field("vendor_id"), field("model name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn a_node_tells_the_cluster_the_streams_that_its_monitors_speak() {
        assert_eq!(STREAM_VERSIONS, migration_core::STREAM_VERSIONS);
    }

    fn load(folder: &Path, file: &str, flags: &[&str]) -> Result<Config, ConfigError> {
        let path = folder.join("clusterd.toml");
        std::fs::write(&path, file).unwrap();
        let program = folder.join("program");
        std::fs::write(&program, "").unwrap();
        let program = program.to_str().unwrap();
        let mut all = vec!["clusterd", "--config", path.to_str().unwrap()];
        all.extend(["--vmm", program, "--broker", program]);
        all.extend(flags);
        Cli::try_parse_from(all).unwrap().load()
    }

    #[test]
    fn flags_win_over_the_file_and_the_rest_follows_from_the_host() {
        let folder = tempfile::tempdir().unwrap();
        let file = "name = 'n7'\nlisten = '127.0.0.9:7000'\nmemory-mib = 512\nmigration-ports = '1000-1003'\n";
        let config = load(
            folder.path(),
            file,
            &["--memory-mib", "256", "--data-dir", "/tmp/x"],
        )
        .unwrap();
        assert_eq!(config.name.as_str(), "n7");
        assert_eq!(config.advertise, "127.0.0.9:7000");
        assert_eq!(config.memory_mib, 256);
        assert_eq!(config.migration_ports.ports(), 1000..=1003);
        assert_eq!(config.migration_listen, [IpAddr::from([127, 0, 0, 9])]);
        assert!(config.cpus >= 1);
    }

    #[test]
    fn the_default_file_is_used_unless_it_is_absent_or_another_is_specified() {
        let directory = tempfile::tempdir().unwrap();
        let default = directory.path().join("clusterd.toml");
        let file = |line: &str| {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            cli.with_default_file(&default).config
        };
        assert_eq!(file("clusterd join"), None);
        std::fs::write(&default, "").unwrap();
        for line in ["clusterd", "clusterd join", "clusterd check-config"] {
            assert_eq!(file(line).as_ref(), Some(&default), "{line}");
        }
        for line in ["clusterd --config x join", "clusterd join --config x"] {
            assert_eq!(file(line), Some("x".into()), "{line}");
        }
    }

    #[test]
    fn the_memory_reserve_applies_to_new_nodes_and_a_configured_amount_to_all() {
        let directory = tempfile::tempdir().unwrap();
        let total = host_memory_mib().unwrap();
        let default = load(directory.path(), "", &["--name", "a"]).unwrap();
        assert!(default.memory_mib < total);
        assert_eq!(default.memory_offer_mib(0), default.memory_mib);
        assert_eq!(default.memory_offer_mib(total), total);
        let configured = load(directory.path(), "memory-mib = 64", &["--name", "a"]).unwrap();
        assert_eq!(configured.memory_offer_mib(total), 64);
    }

    #[test]
    fn what_cannot_be_is_refused_by_name() {
        let folder = tempfile::tempdir().unwrap();
        let cases: [(&str, &[&str], &str); 11] = [
            ("migration-listen = '10.0.0.1,n2'", &["--name", "a"], "`n2`"),
            (
                "migration-listen = '10.0.0.1,10.0.1.1'",
                &["--name", "a", "--migration-advertise", "h"],
                "--migration-advertise",
            ),
            (
                "migration-transport = 'pigeon'",
                &["--name", "a"],
                "migration-transport",
            ),
            ("nmae = 'n1'", &[], "nmae"),
            ("memory-mib = 'much'", &[], "memory-mib"),
            ("name = 'N 1'", &[], "--name"),
            ("", &["--name", "a", "--listen", "0.0.0.0:1"], "--advertise"),
            ("", &["--name", "a", "--memory-mib", "0"], "--memory-mib"),
            ("", &["--name", "a", "--vmm", "/nowhere/vmm"], "--vmm"),
            (
                "migration-ports = '9-1'",
                &["--name", "a"],
                "migration-ports",
            ),
            ("monitor-uids = '0-100'", &["--name", "a"], "monitor-uids"),
        ];
        for (file, flags, word) in cases {
            let flags: Vec<&str> = flags.to_vec();
            let error = if flags.contains(&"--vmm") {
                Cli::try_parse_from(["clusterd"].iter().chain(flags.iter()))
                    .unwrap()
                    .load()
                    .unwrap_err()
            } else {
                load(folder.path(), file, &flags).unwrap_err()
            };
            assert!(
                error.to_string().contains(word),
                "{word} is not in: {error}"
            );
        }
    }

    #[test]
    fn where_memory_is_sent_to_is_a_host_without_a_port() {
        for (text, host) in [
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "[::1]"),
            ("[::1]", "[::1]"),
            ("n1.example.org", "n1.example.org"),
        ] {
            assert_eq!(host_alone(text).unwrap(), host);
        }
        for bad in ["", "10.0.0.1:7450", "[::1]:7450", "a b"] {
            assert!(host_alone(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_data_directory_too_long_for_its_sockets_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let long = format!("/tmp/{}", "x".repeat(DATA_DIR_BYTES_MAX));
        let error = load(folder.path(), "", &["--name", "a", "--data-dir", &long]).unwrap_err();
        assert!(error.to_string().contains("--data-dir"), "{error}");
    }
}
