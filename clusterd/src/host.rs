//! A node's means on its own host.
//!
//! ```text
//!  monitors            the processes that run machines: started, found again, watched, ended
//!  machine_file        what a monitor is told to be
//!  confine, cgroups    what a monitor cannot do, and cannot use up
//!  networks            its addresses on the migration networks
//!  process             a process found by its folder
//!  broker, volumes     the storage broker, and which volumes this host reaches
//!  reserved_ports      connects monitors to NFS servers from ports below 1024
//!  connection_limits   whether the cluster fits an NFS server's default limits
//!  ways                through whom it reaches volumes when it has lost its own way, and who goes through it
//!  retries             operations that keep failing, and why
//!  images              which images come through this node, and what becomes of the others
//!  leftovers           deletes files that belong to no machine any more
//!  logs                keeps its children's logs short
//!  watchdog            resets the host when its machines might write without a lease, and nothing else would keep them from it
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_model::VolumeId;
use tokio::sync::watch;

use crate::clock::Clock;

pub mod broker;
pub mod certify;
pub mod cgroups;
pub mod confine;
pub mod connection_limits;
pub mod images;
pub mod leftovers;
pub mod logs;
pub mod monitor_config;
pub mod monitors;
pub mod networks;
pub mod process;
pub mod qemu;
pub mod relays;
pub mod reserved_ports;
pub mod retries;
pub mod storage_paths;
pub mod volumes;
pub mod watchdog;

use broker::Broker;
use images::ImageImports;
use monitors::Monitors;
use networks::OffNetworks;
use retries::Retries;
use watchdog::Watchdog;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use {monitor_config as machine_file, storage_paths as ways};

/// A member's means on its host. Clones are the same.
#[derive(Clone, Debug)]
pub struct Host {
    /// Its clocks.
    pub clock: Clock,
    /// Its storage broker.
    pub broker: Broker,
    /// Its monitors.
    pub monitors: Monitors,
    /// Operations that keep failing.
    pub retries: Retries,
    /// Volumes that it does not reach at the moment.
    pub volumes_down: Arc<watch::Sender<BTreeSet<VolumeId>>>,
    /// Whether it is on the migration networks.
    pub off_networks: Arc<OffNetworks>,
    /// Images that come through it.
    pub images: ImageImports,
    /// Its watchdog.
    pub watchdog: Watchdog,
}
