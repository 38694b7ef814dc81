//! The processes and resources that a node manages on its host.
//!
//! ```text
//!  monitors            starts, reconnects to, watches and stops the processes that run VMs
//!  monitor_config      builds a monitor's configuration
//!  confine, cgroups    restrict a monitor's privileges and resources
//!  networks            this host's addresses on the migration networks
//!  names               the name and addresses under which Ceph may know this host
//!  uplinks             whether the uplinks of the VMs' bridges are up
//!  tap_repair          attaches taps that have lost their bridge
//!  port_security       filters the guests' frames with nftables
//!  migration_ports     reserves the ports of incoming migrations
//!  process, progress   find a process by its directory, and tell a hung one from a slow one
//!  broker, volumes     the storage broker, and which volumes this host can reach
//!  volume_files        private files on volumes, through the storage broker
//!  definitions         reads the VM definitions on volumes, and the owners that they record
//!  file_records        reads and writes the records that describe images and incomplete files
//!  reserved_ports      connects monitors to NFS servers from ports below 1024
//!  connection_limits   whether the cluster fits an NFS server's default limits
//!  accounts            decrypts the credentials of SMB and RBD volumes, and fetches their keys
//!  luns                connects the broker's servers of LUNs, shares and pools to the log
//!  san                 virtual Fibre Channel ports, and the devices of pass-through LUNs
//!  storage_paths       redirects storage I/O through other nodes, and relays it for them
//!  retries             operations that keep failing, and why
//!  images              tracks image imports, and cleans up abandoned ones
//!  leftovers           deletes files that no longer belong to a VM
//!  trash               expires deleted disks, frees their space and fences their lost writers
//!  logs                limits the size of child processes' logs
//!  watchdog            resets the host if its VMs could write to unfenced storage without a lease
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::VolumeId;
use cluster_model::scheduling::observed::Processes;
use cluster_model::storage::space;
use tokio::sync::watch;

use crate::base::clock::Clock;

pub(crate) mod accounts;
pub mod bridges;
pub mod broker;
pub mod certify;
pub mod cgroups;
pub mod confine;
pub mod connection_limits;
pub(crate) mod definitions;
pub(crate) mod file_records;
pub mod images;
pub mod leftovers;
pub mod logs;
pub(crate) mod luns;
pub(crate) mod migration_ports;
pub mod monitor_config;
pub mod monitors;
pub(crate) mod names;
pub mod networks;
pub(crate) mod port_security;
pub mod pressure;
pub mod process;
mod progress;
pub mod relays;
pub mod reserved_ports;
pub mod retries;
pub(crate) mod san;
pub mod storage_paths;
pub(crate) mod tap_repair;
pub mod taps;
pub(crate) mod trash;
pub(crate) mod uplinks;
pub mod volume_files;
pub mod volumes;
pub mod watchdog;

use broker::Broker;
use images::ImageImports;
use monitors::Monitors;
use networks::OffNetworks;
use retries::Retries;
use watchdog::Watchdog;

/// The result of a successful volume probe.
#[derive(Clone, Copy, Debug)]
pub struct VolumeProbe {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// The duration of the probe.
    pub took: std::time::Duration,
}

/// A member's resources on its host. Clones share them.
#[derive(Clone, Debug)]
pub struct Host {
    pub clock: Clock,
    pub broker: Broker,
    pub monitors: Monitors,
    /// Operations that keep failing.
    pub retries: Retries,
    /// Volumes that are currently unreachable.
    pub volumes_down: Arc<watch::Sender<BTreeSet<VolumeId>>>,
    /// The last successful probe of each volume.
    pub volume_probes: Arc<watch::Sender<BTreeMap<VolumeId, VolumeProbe>>>,
    pub off_networks: Arc<OffNetworks>,
    pub images: ImageImports,
    pub watchdog: Watchdog,
}

impl Host {
    /// The condition of the broker and the monitors, for the node's reports.
    pub(crate) fn processes(&self) -> Processes {
        let mut processes = self.monitors.condition();
        processes.is_broker_down = self.broker.is_down();
        processes
    }
}

impl Host {
    /// Checks, by the latest probe, that a copy may keep writing to a volume.
    pub(crate) fn check_space(
        &self,
        state: &cluster_model::ClusterState,
        volume: VolumeId,
        replaces: bool,
    ) -> Result<(), space::Shortage> {
        let probe = self
            .volume_probes
            .borrow()
            .get(&volume)
            .map(|it| (it.size_bytes, it.free_bytes));
        probe.map_or(Ok(()), |probe| {
            space::check(state, volume, probe, 0, replaces)
        })
    }
}
