//! A node's configuration, from flags, a TOML file with the same keys, and defaults read from the host.

mod cli;
mod host_info;
mod options;
#[cfg(test)]
pub(crate) mod tests;
mod values;
mod web;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cluster_model::scheduling::memory;
use cluster_model::{CpuFeatures, LEVELS, Name, NodeFacts, Transport};
use serde::Deserialize;

use self::host_info::host_cpu;
use crate::base::fencing::FenceAgent;
use crate::base::option_types::accel::Accel;
use crate::base::option_types::{Fabrics, UidRange, WebhookConfig};
use crate::base::watchdog_device;

pub use self::web::WebConfig;
pub use cli::{Action, Cli, DEFAULT_FILE, Stop};
pub(crate) use host_info::host_memory_mib;
pub use values::{ADDRESSES_MAX, PortRange};

/// The range of migration stream versions that the monitors support. A test compares it with theirs.
const STREAM_VERSIONS: (u16, u16) = (1, 1);

/// A node's validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Holds the Raft log, the monitors' directories and sockets.
    pub data_dir: PathBuf,
    /// The name under which this host creates or joins a cluster. From then on, the cluster has its name.
    pub name: Name,
    /// This host's Fibre Channel fabrics.
    pub fabrics: Fabrics,
    /// The listen address for peers and `clusterctl`.
    pub listen: SocketAddr,
    /// The `host:port` that peers and clients connect to.
    pub advertise: String,
    /// Further DNS names and IP addresses for this node's certificate.
    pub tls_names: Vec<String>,
    /// The REST API and the web console.
    pub web: WebConfig,
    pub metrics_listen: Option<SocketAddr>,
    pub alert_webhook: Option<WebhookConfig>,
    /// The configured source address for connections to NFS servers.
    pub storage_address: Option<IpAddr>,
    /// Memory offered to VMs.
    pub memory_mib: u64,
    /// Whether `memory_mib` is the default rather than a configured value.
    pub memory_is_default: bool,
    /// Logical CPUs offered to VMs.
    pub cpus: u32,
    /// The listen addresses for incoming migrations.
    pub migration_listen: Vec<IpAddr>,
    /// The default transport for outgoing migrations.
    pub migration_transport: Option<Transport>,
    pub migration_ports: PortRange,
    /// The host that migration sources connect to, if it differs from the listen address.
    pub migration_advertise: Option<String>,
    /// The monitor's program.
    pub vmm: PathBuf,
    /// The broker's program.
    pub broker: PathBuf,
    /// Maps the bridge names that VMs use to this host's names.
    pub bridges: BTreeMap<String, String>,
    /// The uids under which monitors run.
    pub monitor_uids: UidRange,
    pub on_host_stop: OnHostStop,
    /// The device that resets this host if its VMs could write without a lease.
    pub watchdog: Option<PathBuf>,
    /// The QEMU of VMs that boot from their disks.
    pub qemu: PathBuf,
    pub qemu_accel: Accel,
    /// Fence agents, by the name of the node that they power off.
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

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("the configuration file {} is invalid: {why}", path.display())]
    Parse { path: PathBuf, why: String },
    #[error("[oidc]: {0}")]
    Oidc(#[from] ::web::OidcConfigError),
    #[error("[alert-webhook]: {0}")]
    Webhook(String),
    /// `flag` may also be a table of the file, in brackets.
    #[error("{}{flag}: {problem}", dashes(.flag))]
    Value { flag: &'static str, problem: String },
}

fn dashes(flag: &str) -> &'static str {
    if flag.starts_with('[') { "" } else { "--" }
}

impl Config {
    /// Checks the settings that the daemon can run without, and only warns about.
    pub fn check_optional(&self) -> Result<(), ConfigError> {
        self.web.check()?;
        let webhook = self.alert_webhook.as_ref();
        (webhook.map_or(Ok(()), WebhookConfig::check)).map_err(ConfigError::Webhook)?;
        crate::base::fencing::check(&self.fence).map_err(|error| ConfigError::Value {
            flag: "[fence]",
            problem: error.to_string(),
        })
    }

    /// Returns the facts that this node registers, except for those that need a probe.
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
            kvm: host_util::guests::in_user_mode() || crate::base::shortage::has_kvm(),
            levels: LEVELS,
            // The monitor program detects these.
            cpu_features: CpuFeatures::default(),
            qemu: None,
            migration_transport: self.migration_transport,
            // This depends on the cluster's migration networks.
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

    /// Returns the part of [`Config::memory_offer_mib`] that is in huge pages. A configured amount excludes them already.
    pub(crate) fn offered_huge_pages_mib(&self, facts: &cluster_model::NodeFacts) -> u64 {
        u64::from(self.memory_is_default) * facts.huge_pages().total_mib()
    }

    /// Returns the offer from which a node registered these facts.
    pub(crate) fn with_huge_pages_mib(&self, facts: &cluster_model::NodeFacts) -> u64 {
        facts.memory_mib + self.offered_huge_pages_mib(facts)
    }

    /// Returns the path of the local API socket.
    pub fn admin_socket(&self) -> PathBuf {
        self.data_dir.join("clusterd.sock")
    }

    /// Returns the source address for connections to peers, which know a node by one address.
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
