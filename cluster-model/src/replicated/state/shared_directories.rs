//! Finds the directories that several nodes write to, and their fence class.
//!
//! No server rejects a former owner there, so failover relies on the [watchdogs](crate::ownership::watchdog) of the hosts.

use crate::feature_levels::WATCHDOGS;
use crate::ids::NodeId;
use crate::replicated::state::{ClusterState, FenceClass, Vm, Volume, VolumeKind};

impl ClusterState {
    /// The directory of a volume that more than one node writes to.
    pub fn shared_directory<'a>(&self, volume: &'a Volume) -> Option<&'a str> {
        let directory = volume.directory_path()?;
        let reach = self.nodes.keys().filter(|node| volume.reaches(**node));
        (reach.count() > 1).then_some(directory)
    }

    /// Returns a volume's effective fence class. A shared directory has class `time` if every node that reaches it has
    /// a watchdog.
    pub fn fence_of(&self, volume: &Volume) -> FenceClass {
        if self.level < WATCHDOGS || volume.kind() != VolumeKind::Directory {
            return volume.fence;
        }
        let has_watchdog = |node: &NodeId| self.nodes[node].facts.watchdog;
        let mut reach = self.nodes.keys().filter(|node| volume.reaches(**node));
        if self.shared_directory(volume).is_some() && reach.all(has_watchdog) {
            FenceClass::Time
        } else {
            FenceClass::None
        }
    }

    /// Whether a takeover must wait for a lost host's watchdog. This holds for a shared directory while any node has a
    /// watchdog, even if others no longer do.
    pub fn has_watchdogs(&self, volume: &Volume) -> bool {
        let mut nodes = self.nodes.values();
        self.shared_directory(volume).is_some() && nodes.any(|node| node.facts.watchdog)
    }

    /// Returns the shared directories that hold a VM's disks.
    pub fn shared_directories<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a str> {
        let volumes = vm
            .disks
            .iter()
            .filter_map(|disk| self.volumes.get(&disk.volume));
        volumes.filter_map(|volume| self.shared_directory(volume))
    }
}
