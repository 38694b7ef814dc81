//! Chooses VMs to send to peers, so that the clusters use similar shares of their memory.

use super::Load;
use crate::ids::VmId;
use crate::replicated::state::{ClusterState, Vm};
use crate::scheduling::moves::{live_migration_obstacle, temporary_obstacle};

/// The tag of the VMs that balancing may send to another cluster.
pub const MOVABLE_TAG: &str = "movable";

/// A move must narrow the gap between two clusters by this much, in thousandths, so that VMs do not go back and forth.
const GAIN_PERMILLE_MIN: u64 = 20;

/// The share of a cluster's memory that is in use, in thousandths.
pub fn used_permille(load: &Load) -> u64 {
    load.used_memory_mib.saturating_mul(1_000) / load.memory_mib.max(1)
}

/// A plan in progress. The caller asks each proposed move's destination, and accepts the move if that agrees.
#[derive(Debug)]
pub struct Balancer {
    /// This cluster's load after the accepted moves.
    pub own: Load,
    /// The peers' loads after the accepted moves.
    pub peers: Vec<Load>,
    untried: Vec<Candidate>,
}

/// A possible move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub vm: VmId,
    /// The destination, as an index into [`Balancer::peers`].
    pub peer: usize,
    memory_mib: u64,
}

impl Balancer {
    /// Begins a plan. Moves that are already queued count as done.
    pub fn new(state: &ClusterState, mut own: Load, peers: Vec<Load>) -> Balancer {
        let is_marked = |vm: &&Vm| vm.spec.tags.iter().any(|tag| tag.as_str() == MOVABLE_TAG);
        let mut untried = Vec::new();
        for vm in state.vms.records().filter(is_marked) {
            let memory_mib = state.footprint_mib(vm);
            if let Some(migration) = state.open_migration(vm.id) {
                if migration.is_export() && vm.ownership.owner.is_some() {
                    own.used_memory_mib = own.used_memory_mib.saturating_sub(memory_mib);
                }
            } else if temporary_obstacle(vm)
                .or(live_migration_obstacle(vm))
                .is_none()
                && !state.is_in_affinity_group(vm)
            {
                untried.extend((0..peers.len()).map(|peer| Candidate {
                    vm: vm.id,
                    peer,
                    memory_mib,
                }));
            }
        }
        Balancer {
            own,
            peers,
            untried,
        }
    }

    /// Returns the most useful move that has not been proposed before.
    pub fn propose(&mut self) -> Option<Candidate> {
        let gains = self.untried.iter().map(|it| (self.gain(it), *it));
        let useful = gains.filter(|(gain, _)| *gain >= GAIN_PERMILLE_MIN);
        let (_, best) = useful.max_by_key(|(gain, it)| {
            let load = used_permille(&self.peers[it.peer]);
            std::cmp::Reverse((load, u64::MAX - gain, it.vm))
        })?;
        self.untried.retain(|other| *other != best);
        Some(best)
    }

    /// Counts a proposed move as done.
    pub fn accept(&mut self, candidate: Candidate) {
        (self.own, self.peers[candidate.peer]) = self.after(&candidate);
        self.untried.retain(|other| other.vm != candidate.vm);
    }

    fn after(&self, candidate: &Candidate) -> (Load, Load) {
        let (mut own, mut peer, mib) = (self.own, self.peers[candidate.peer], candidate.memory_mib);
        own.used_memory_mib = own.used_memory_mib.saturating_sub(mib);
        peer.used_memory_mib = peer.used_memory_mib.saturating_add(mib);
        peer.spare_memory_mib = peer.spare_memory_mib.saturating_sub(mib);
        (own, peer)
    }

    fn gain(&self, candidate: &Candidate) -> u64 {
        let before = &self.peers[candidate.peer];
        if before.spare_memory_mib < candidate.memory_mib {
            return 0;
        }
        let (own, peer) = self.after(candidate);
        let gap = used_permille(&self.own).saturating_sub(used_permille(before));
        gap.saturating_sub(used_permille(&own).abs_diff(used_permille(&peer)))
    }
}
