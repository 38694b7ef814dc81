//! Decides the next duty of the node that [works](crate::ClusterState::replica_node) on a VM's replica.

use super::{OutgoingPass, PassId, Replica, ReplicaSnapshot, protocol, verification};
use crate::ids::VolumeId;
use crate::remote::PassOffer;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::replicas::SiteRole;
use crate::replicated::state::{ClusterState, Desired, Vm};
use crate::text::{text, worded};

/// The pause before a pass that is due at once, so that failing ones do not fill the log.
const PAUSE_MS: u64 = 1_000;

/// Something that a node must do for a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Read the role from this volume.
    ReadRole(VolumeId),
    WriteRole(VolumeId, SiteRole),
    /// Lock out the last owner of a stopped VM, whose writes may still arrive.
    Settle,
    /// Start a pass.
    Track,
    /// Request the snapshot of this pass.
    Capture(PassId),
    Send(OutgoingPass),
    /// Compare the next slice of the disks.
    Verify,
    /// Delete the snapshot that an interrupted slice has left.
    Release(PassId),
    /// A pass is due, but must wait for this reason.
    Blocked(String),
}

/// Returns the duty that is due, if any. `now_ms` is wall-clock time.
pub fn duty(state: &ClusterState, vm: &Vm, now_ms: u64) -> Option<Duty> {
    let (replica, volume) = (vm.replica.as_ref()?, vm.disks.first()?.volume);
    let is_stopped = vm.ownership.owner.is_none();
    if replica.must_read_role {
        return state
            .comparison_wait(vm)
            .is_none()
            .then_some(Duty::ReadRole(volume));
    }
    if replica.recorded != Some((replica.role.revision, volume)) {
        let may_record = replica.is_primary() || is_stopped;
        return may_record.then_some(Duty::WriteRole(volume, replica.role));
    }
    if !replica.is_primary() || replica.switch.is_some_and(|it| it.point.is_some()) {
        return None;
    }
    let (sending, pass) = (&replica.sending, vm.outgoing_pass());
    let mut live = vm.snapshots.iter().filter(|it| !it.deleted);
    if sending.pass.is_none()
        && let Some(ReplicaSnapshot::Capture(id)) =
            live.find(|it| it.is_capture()).and_then(|it| it.replica)
    {
        return Some(Duty::Release(id));
    }
    let is_switching = replica.switch.is_some() && is_stopped && vm.desired == Desired::Stopped;
    // A pass that has lost its tracker is replaced at once.
    let is_urgent = is_switching
        || sending.is_behind
        || sending.pass.is_some()
        || replica.verification.is_repairing();
    if pass.is_none() && now_ms.abs_diff(sending.began_at_ms) < PAUSE_MS {
        return None;
    }
    if !is_urgent && time_to_pass_ms(replica, now_ms) > 0 {
        return verification::is_due(state, vm, now_ms).then_some(Duty::Verify);
    }
    let blocked = |why: &str| Some(Duty::Blocked(worded(why)));
    if let Some(why) = state.sending_wait(vm) {
        return blocked(&why);
    }
    if vm.ownership.settle {
        return if is_stopped && vm.desired == Desired::Stopped {
            Some(Duty::Settle)
        } else {
            blocked(&text!(ReplicaAwaitsStart, name = vm.name))
        };
    }
    let Some(pass) = pass.filter(|it| it.is_captured) else {
        let next = pass.map_or(Duty::Track, |it| Duty::Capture(it.id));
        return state.pass_wait(vm).map_or(Some(next), |why| blocked(&why));
    };
    let own = [
        ReplicaSnapshot::Tracker(pass.id),
        ReplicaSnapshot::Capture(pass.id),
    ];
    if own
        .iter()
        .filter_map(|it| vm.replica_snapshot(*it))
        .all(|it| it.taken)
    {
        Some(Duty::Send(pass))
    } else {
        blocked(&text!(ReplicaAwaitsDisks, name = vm.name))
    }
}

/// The time until the primary's next regular pass.
pub fn time_to_pass_ms(replica: &Replica, now_ms: u64) -> u64 {
    let every_ms = u64::from(replica.options.every_s) * 1_000;
    every_ms.saturating_sub(now_ms.abs_diff(replica.sending.began_at_ms))
}

/// Whether a pass must give up its snapshot, because that would delay a storage move.
pub fn must_release(state: &ClusterState, vm: &Vm) -> bool {
    let migration = state.open_migration(vm.id);
    migration.is_some_and(|it| it.options.storage.is_some()) || state.sending_wait(vm).is_some()
}

/// Announces a pass. `bases` are those of [`Vm::pass_bases`] that have missed no write.
///
/// # Errors
/// If the VM cannot be described now.
pub fn announcement(
    state: &ClusterState,
    vm: &Vm,
    (id, bases): (PassId, Vec<PassId>),
    now_ms: u64,
) -> Result<PassOffer, Rejection> {
    let replica = state.replica_of(vm.id)?.1;
    let capture = vm.replica_snapshot(ReplicaSnapshot::Capture(id));
    Ok(PassOffer {
        replica: replica.id,
        term: replica.role.term,
        is_new: !protocol::is_established(replica),
        id,
        bases,
        age_ms: now_ms.saturating_sub(capture.map_or(replica.sending.began_at_ms, |it| it.at_ms)),
        quiesced: capture.and_then(|it| it.quiesced),
        offer: protocol::offer(state, vm, &replica.target)?,
    })
}
