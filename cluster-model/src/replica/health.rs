//! Summarizes the condition of replicas for users and alerts.

use crate::replicated::state::replicas::{PassMethod, Replica};
use crate::replicated::state::{ClusterState, Vm};
use crate::text::{text, worded};

/// A point may be this much older than two intervals, which allows for a migration or a restart.
const PATIENCE_MS: u64 = 300_000;

/// A verification may take this much longer than its period, which allows for a repair or a switch.
const VERIFICATION_PATIENCE_MS: u64 = 3_600_000;

/// The condition of a replica, as one site knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The newest point is recent.
    Current,
    /// The newest point is older than it should be.
    Overdue,
    /// There is no point yet, or the disks are being compared; with the progress in thousandths.
    Copying(u16),
    Switching,
    /// Nothing arrives, for this reason.
    Stalled(String),
}

impl ReplicaState {
    /// Describes a replicated VM. `now_ms` is wall-clock time.
    pub fn of(state: &ClusterState, vm: &Vm, replica: &Replica, now_ms: u64) -> ReplicaState {
        let (name, cluster) = (&vm.name, state.remotes.label(&replica.target.cluster));
        let is_comparison = replica.verification.is_repairing()
            || (replica.receiving.pass).is_some_and(|it| it.method == PassMethod::Comparison);
        let received = replica
            .receiving
            .pass
            .map(|it| vm.done_permille(it.checkpoint));
        let done_permille = received.or(replica.sending.pass.map(|it| it.done_permille));
        if replica.is_disputed() {
            ReplicaState::Stalled(worded(&text!(ReplicaDisputed, cluster, name)))
        } else if replica.is_abandoned && vm.is_replica() && !vm.is_unfinished_replica() {
            ReplicaState::Stalled(format!(
                "{cluster} no longer has the primary, so this may be the only copy; to check it: clusterctl replica test {name}; to run it here: clusterctl replica failover {name}"
            ))
        } else if replica.is_abandoned {
            ReplicaState::Stalled(worded(&text!(ReplicaAbandoned, cluster, name)))
        } else if let Some(why) = state.comparison_wait(vm) {
            // Its points return with the comparison.
            ReplicaState::Stalled(worded(&why))
        } else if replica.switch.is_some() {
            ReplicaState::Switching
        } else if replica.is_recorded() && replica.is_takeover_unheard() {
            ReplicaState::Stalled(format!(
                "{cluster} has not confirmed the failover, so it may still run its own copy; see: clusterctl remote list, and replica list there"
            ))
        } else if let Some(problem) = &replica.problem {
            ReplicaState::Stalled(if replica.is_primary() {
                worded(problem)
            } else {
                format!("{cluster} last reported: {}", worded(problem))
            })
        } else if vm.newest_point_at_ms().is_none() || is_comparison {
            ReplicaState::Copying(done_permille.unwrap_or(0))
        } else if is_overdue(vm, replica, now_ms) {
            ReplicaState::Overdue
        } else {
            ReplicaState::Current
        }
    }
}

/// A first copy may take days, so it counts only while it is stalled.
fn is_overdue(vm: &Vm, replica: &Replica, now_ms: u64) -> bool {
    let age_max_ms = 2_000 * u64::from(replica.options.every_s) + PATIENCE_MS;
    match vm.newest_point_at_ms() {
        Some(at_ms) => now_ms.saturating_sub(at_ms) > age_max_ms,
        None => replica.problem.is_some(),
    }
}

/// The VMs whose newest point is too old.
pub fn overdue(state: &ClusterState, now_ms: u64) -> impl Iterator<Item = &Vm> {
    let late = state
        .replicated()
        .filter(move |(vm, it)| is_overdue(vm, it, now_ms));
    late.map(|(vm, _)| vm)
}

/// The VMs whose points arrive, but whose verification does not keep its period.
pub(crate) fn unverified(state: &ClusterState, now_ms: u64) -> impl Iterator<Item = &Vm> {
    let late = state.replicated().filter(move |(vm, it)| {
        let since_ms = (it.verification.verified_at_ms).unwrap_or(it.verification.began_at_ms);
        let period_ms = 1_000 * u64::from(it.options.verify_period_s());
        // After a recovery, there is no time until the comparison ends.
        since_ms > 0
            && it.peer_verifies
            && vm.newest_point_at_ms().is_some()
            && !is_overdue(vm, it, now_ms)
            && now_ms.saturating_sub(since_ms) > period_ms + VERIFICATION_PATIENCE_MS
    });
    late.map(|(vm, _)| vm)
}

impl Vm {
    /// The part of the disks that lies before a position, in thousandths.
    pub fn done_permille(&self, position: super::PassPosition) -> u16 {
        let sizes = self.disks.iter().map(|it| u128::from(it.size_bytes));
        let done = sizes.clone().take(position.disk as usize).sum::<u128>();
        let done = done + u128::from(position.offset);
        (done * 1_000 / sizes.sum::<u128>().max(1)).min(1_000) as u16
    }
}
