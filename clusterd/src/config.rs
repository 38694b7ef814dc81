//! A node's configuration, from flags, a TOML file with the same keys, and defaults read from the host.

mod cli;
mod host_info;
mod options;
#[cfg(test)]
mod tests;
mod values;
mod web;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cluster_model::scheduling::memory;
use cluster_model::{CpuFeatures, LEVELS, Name, NodeFacts, Transport};
use serde::Deserialize;

use self::host_info::host_cpu;
use crate::fencing::FenceAgent;
use crate::option_types::accel::Accel;
use crate::option_types::{UidRange, WebhookConfig};
use crate::watchdog_device;

pub use self::web::WebConfig;
pub use cli::{Action, Cli, DEFAULT_FILE, Stop};
pub(crate) use host_info::host_memory_mib;
pub use values::{ADDRESSES_MAX, PortRange};

/// The oldest and newest migration stream that the monitors of this version speak; a test holds it against theirs.
const STREAM_VERSIONS: (u16, u16) = (1, 1);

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
    /// Further DNS names and IP addresses for this node's certificate.
    pub tls_names: Vec<String>,
    /// The REST API and the web console.
    pub web: WebConfig,
    /// Where metrics are served.
    pub metrics_listen: Option<SocketAddr>,
    /// Where notifications about alerts are sent.
    pub alert_webhook: Option<WebhookConfig>,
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
    #[error("the configuration file {} is invalid: {why}", path.display())]
    Parse {
        /// Which file.
        path: PathBuf,
        /// Line, key and what would be right.
        why: String,
    },
    /// The table `[oidc]` is invalid.
    #[error("[oidc]: {0}")]
    Oidc(#[from] ::web::OidcConfigError),
    /// The table `[alert-webhook]` is invalid.
    #[error("[alert-webhook]: {0}")]
    Webhook(String),
    /// A value cannot be.
    #[error("--{flag}: {problem}")]
    Value {
        /// Which flag or key.
        flag: &'static str,
        /// What is wrong and what to try.
        problem: String,
    },
}

impl Config {
    /// Checks the settings that the daemon can run without, and only warns about.
    ///
    /// # Errors
    /// The first problem.
    pub fn check_optional(&self) -> Result<(), ConfigError> {
        self.web.check()?;
        let webhook = self.alert_webhook.as_ref();
        (webhook.map_or(Ok(()), WebhookConfig::check)).map_err(ConfigError::Webhook)
    }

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
                .is_some_and(|path| !watchdog_device::is_software(path)),
            kvm: host_util::guests::in_user_mode() || host_util::guests::kvm().is_ok(),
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
