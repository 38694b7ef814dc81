//! Decides from heartbeats on shared storage which VMs a node keeps after its lease has expired.
//!
//! The leader reads the heartbeats of a silent node into a [`HeartbeatWatch`]. Safety does not depend on the result,
//! because a next owner claims the disks and waits for the [storage lease](super::storage_lease) in any case.
//!
//! | Observation | The VM |
//! |---|---|
//! | A changing heartbeat lists it | Stays, unless its policy restarts it or its stop is forced |
//! | The heartbeats stop changing, or omit it | Is taken from the node |
//! | One of its volumes cannot be read | Stays, because no other node could start it |

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, Token, VmId, VolumeId};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::Why;
use crate::replicated::settings::IsolationResponse;
use crate::replicated::state::{ClusterState, Desired, NodeRole, Vm, Volume};

/// The interval at which a node writes its heartbeat to each volume.
pub const HEARTBEAT_INTERVAL_MS: u64 = 600;
/// A heartbeat that is unchanged for this long has stopped. It is shorter than the wait for the node's lease.
const SILENCE_NS: u64 = 3 * HEARTBEAT_INTERVAL_MS * 1_000_000;
/// The same for a node that is known to be isolated, whose VMs must not restart for every stall of its storage path.
const ISOLATED_SILENCE_NS: u64 = 10_000_000_000;

/// A node's heartbeat on a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageHeartbeat {
    /// Changes with every write.
    pub counter: u64,
    /// The fencing tokens of the VMs that run on the node, and may use a storage lease.
    pub running: BTreeSet<Token>,
}

/// An unbroken series of reads of one volume.
#[derive(Clone, Copy, Debug)]
struct Reads {
    first_answered_ns: u64,
    last_asked_ns: u64,
    counter: Option<u64>,
}

/// The leader's observations of one node. Not replicated: each new leader starts empty.
#[derive(Clone, Debug, Default)]
pub struct HeartbeatWatch {
    volumes: BTreeMap<VolumeId, Reads>,
    /// When any heartbeat was last seen to change.
    changed_ns: Option<u64>,
    /// When a changed heartbeat last listed each token.
    running_ns: BTreeMap<Token, u64>,
}

/// Lists the volumes to which a node writes its heartbeat while storage leases are on.
pub fn heartbeat_volumes(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Volume> {
    let runs_vms = (state.nodes.get(&node)).is_some_and(|it| it.role != NodeRole::Witness);
    (state.volumes.values()).filter(move |it| runs_vms && it.takes_heartbeats() && it.reaches(node))
}

/// Returns the pause between reads of the heartbeat of an isolated node, which may stay so for days. A node that may be
/// dead has none, because its failover waits for those reads.
pub fn read_pause_ms(state: &ClusterState, node: NodeId) -> Option<u64> {
    state.is_isolated(node).then_some(HEARTBEAT_INTERVAL_MS)
}

impl HeartbeatWatch {
    /// Records the result of a read. `heartbeat` is `None` if the volume has none of this node.
    pub fn read(
        &mut self,
        volume: VolumeId,
        heartbeat: Option<&StorageHeartbeat>,
        asked_ns: u64,
        answered_ns: u64,
    ) {
        let counter = heartbeat.map(|it| it.counter);
        let reads = self.volumes.entry(volume).or_insert(Reads {
            first_answered_ns: answered_ns,
            last_asked_ns: asked_ns,
            counter,
        });
        reads.last_asked_ns = asked_ns;
        if let Some(heartbeat) = heartbeat.filter(|_| reads.counter != counter) {
            reads.counter = counter;
            self.changed_ns = Some(answered_ns);
            (self.running_ns).extend(heartbeat.running.iter().map(|token| (*token, answered_ns)));
        }
    }

    /// Records a failed read. The node's writes may have failed too, so the observation of that volume restarts.
    pub fn read_failed(&mut self, volume: VolumeId) {
        self.volumes.remove(&volume);
    }

    /// Whether more reads are unlikely to change the result of [`HeartbeatWatch::loss`].
    pub fn is_conclusive(&self, state: &ClusterState, node: NodeId) -> bool {
        let has_stopped = |reads: &Reads| reads.span_after(self.changed_ns) >= SILENCE_NS;
        !state.settings.storage_leases
            || heartbeat_volumes(state, node).next().is_none()
            || match self.is_alive(SILENCE_NS) {
                Some(is_alive) => is_alive || self.volumes.values().all(has_stopped),
                None => false,
            }
    }

    /// Returns the command to propose in place of a [`Command::NodeLost`].
    pub fn loss(&self, state: &ClusterState, loss: Command) -> Command {
        let Command::NodeLost {
            node,
            incarnation,
            ref why,
        } = loss
        else {
            return loss;
        };
        let stays = |vm: &&Vm| self.reason_to_take(state, vm, SILENCE_NS, 0).is_none();
        let keep: BTreeSet<VmId> = state.owned_by(node).filter(stays).map(|vm| vm.id).collect();
        let is_alive = self.is_alive(SILENCE_NS) == Some(true);
        if !state.settings.storage_leases || (!is_alive && keep.is_empty()) {
            return loss;
        }
        Command::Scheduling(SchedulingCommand::NodeIsolated {
            node,
            incarnation,
            is_alive,
            keep,
            why: why.clone(),
        })
    }

    /// Returns the command that is due for a node that this leader has seen isolated for `isolated_ms`.
    pub fn update(&self, state: &ClusterState, node: NodeId, isolated_ms: u64) -> Option<Command> {
        let isolation = state.scheduling.isolated.get(&node)?;
        if state.scheduling.disarmed.is_some() {
            return None;
        }
        let silence_ns = if isolation.is_alive {
            ISOLATED_SILENCE_NS
        } else {
            SILENCE_NS
        };
        let is_observable = heartbeat_volumes(state, node).next().is_some();
        let is_alive = is_observable && self.is_alive(silence_ns).unwrap_or(isolation.is_alive);
        let reason = |vm: &Vm| self.reason_to_take(state, vm, silence_ns, isolated_ms);
        let rule = state.owned_by(node).find_map(reason);
        // Each entry takes the VMs that have the same reason.
        let taken = (state.owned_by(node)).filter(|vm| rule.is_some() && reason(vm) == rule);
        (rule.is_some() || is_alive != isolation.is_alive).then(|| {
            Command::Scheduling(SchedulingCommand::UpdateIsolation {
                node,
                since: isolation.since,
                is_alive,
                release: taken.map(|vm| vm.id).collect(),
                why: Why::rule(rule.unwrap_or(if is_alive {
                    "the node writes its heartbeat to shared storage"
                } else {
                    "the node's heartbeat on shared storage has stopped"
                })),
            })
        })
    }

    /// `None` if the reads show nothing yet.
    fn is_alive(&self, silence_ns: u64) -> Option<bool> {
        let has_stopped = |reads: &Reads| reads.span_after(self.changed_ns) >= silence_ns;
        if self.volumes.values().any(has_stopped) {
            Some(false)
        } else {
            self.changed_ns.map(|_| true)
        }
    }

    fn reason_to_take(
        &self,
        state: &ClusterState,
        vm: &Vm,
        silence_ns: u64,
        isolated_ms: u64,
    ) -> Option<&'static str> {
        if !state.allows_storage_lease(vm) || !vm.ownership.activated {
            return Some("the VM has no storage lease");
        }
        if vm.desired == Desired::Stopped && vm.stop_forced {
            return Some("a forced stop was requested");
        }
        let running_ns = self.running_ns.get(&vm.ownership.token).copied();
        let omits = |reads: &Reads| reads.span_after(running_ns) >= silence_ns;
        let volumes = (vm.disks.iter()).filter_map(|disk| state.volumes.get(&disk.volume));
        let own = volumes.filter(|volume| volume.takes_heartbeats());
        let own: Vec<&Reads> = (own.map(|it| self.volumes.get(&it.id))).collect::<Option<_>>()?;
        let has_stopped = if own.is_empty() {
            // A device has no room for heartbeats, so only another volume can show that its VM runs.
            let was_seen = running_ns.is_some()
                || (vm.ownership.owner).is_some_and(|node| state.is_isolated(node));
            !was_seen || self.volumes.values().any(omits)
        } else {
            own.into_iter().all(omits)
        };
        if has_stopped {
            return Some("no heartbeat on shared storage shows that the VM runs");
        }
        let (policy, settings) = (&vm.spec.scheduling, &state.settings);
        let response = (policy.isolation_response).unwrap_or(settings.isolation_response);
        let delay_s = (policy.isolation_delay_s).unwrap_or(settings.isolation_delay_s);
        let restarts = response == IsolationResponse::Restart
            && vm.spec.failover
            && isolated_ms >= u64::from(delay_s) * 1_000;
        restarts.then_some("the VM's isolation response is to restart it")
    }
}

impl Reads {
    /// The time that these reads cover after an instant.
    fn span_after(&self, instant_ns: Option<u64>) -> u64 {
        let from_ns = self.first_answered_ns.max(instant_ns.unwrap_or(0));
        self.last_asked_ns.saturating_sub(from_ns)
    }
}
