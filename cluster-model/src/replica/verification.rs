//! Decides which slice of a VM's disks the two clusters compare next, and what the result means.
//!
//! ```text
//!  primary                                                 replica
//!  a slice is due ─────────────────── Slice ─────────────► names its base and its position
//!  reads the slice, then the base's tracker ── checksum ─► reads the slice, without the tracker's blocks
//!  compares the two checksums ─────── Compared ──────────► advances, or distrusts its base
//! ```
//!
//! A *round* compares all disks. It checks the promise on which every pass relies: the disks differ only in blocks that the
//! base's tracker lists. The replica's log has the progress, and its reports copy that to the primary.

use std::ops::Range;

use super::{PassPosition, Replica, ReplicaCommand, SliceOutcome, Verification};
use crate::remote::{PassOffer, ReplicaResponse, Response, SlicePlan, SliceResult};
use crate::replicated::rules::snapshots::BLOCK_BYTES;
use crate::replicated::state::{ClusterState, Vm};
use crate::text::{text, worded};

/// The shortest time between two slices that are on schedule.
const SLICE_INTERVAL_MS: u128 = 300_000;
/// A slice costs several log entries and a brief snapshot, so small disks get few of them.
const SLICE_BYTES_MIN: u64 = 256 << 20;
/// A round is spread over this many sevenths of its period, which leaves time for interruptions.
const SCHEDULED_SEVENTHS: u128 = 6;

/// A part of one of the primary's disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    pub disk: u32,
    pub range: Range<u64>,
}

impl Slice {
    /// Returns the slice that is due, if any. `now_ms` is wall-clock time.
    pub fn due(vm: &Vm, verification: &Verification, now_ms: u64) -> Option<Slice> {
        let every_s = vm.replica.as_ref()?.options.verify_period_s();
        let round_ms = (u128::from(every_s) * 1_000 * SCHEDULED_SEVENTHS / 7).max(1);
        let disk_bytes = |at: &PassPosition| Some(vm.disks.get(at.disk as usize)?.size_bytes);
        let is_valid = |at: &PassPosition| {
            at.offset.is_multiple_of(BLOCK_BYTES) && disk_bytes(at).is_some_and(|it| at.offset < it)
        };
        let from = Some(verification.position).filter(is_valid);
        let from = from.unwrap_or_default();
        let (disk, start, size_bytes) = (from.disk, from.offset, disk_bytes(&from)?);
        if verification.is_requested() {
            let range = start..size_bytes;
            return Some(Slice { disk, range });
        }
        let sizes = vm.disks.iter().map(|it| u128::from(it.size_bytes));
        let total_bytes: u128 = sizes.clone().sum();
        let share_bytes = (total_bytes * SLICE_INTERVAL_MS / round_ms).min(size_bytes.into());
        let length = (share_bytes as u64).max(SLICE_BYTES_MIN);
        let end = size_bytes.min(start + length.next_multiple_of(BLOCK_BYTES));
        let done_bytes = sizes.take(disk as usize).sum::<u128>() + u128::from(end);
        // A wrong clock at either site must not suspend the verification.
        let elapsed_ms = u128::from(now_ms.abs_diff(verification.began_at_ms));
        let range = start..end;
        (elapsed_ms * total_bytes >= round_ms * done_bytes).then_some(Slice { disk, range })
    }

    /// The outcome if both disks are equal up to `end`.
    pub fn equal_until(&self, vm: &Vm, end: u64) -> SliceOutcome {
        let (disk, next) = (vm.disks.get(self.disk as usize), self.disk + 1);
        if disk.is_some_and(|it| end < it.size_bytes) {
            SliceOutcome::Equal(PassPosition {
                disk: self.disk,
                offset: end,
            })
        } else if (next as usize) < vm.disks.len() {
            SliceOutcome::Equal(PassPosition {
                disk: next,
                offset: 0,
            })
        } else {
            SliceOutcome::Complete
        }
    }
}

/// Whether the primary should compare a slice now, unless a pass is due.
pub fn is_due(state: &ClusterState, vm: &Vm, now_ms: u64) -> bool {
    let is_wanted = |replica: &Replica| {
        replica.peer_verifies
            && replica.switch.is_none()
            && replica.sending.pass.is_none()
            && !replica.sending.is_behind
            && !replica.verification.is_repairing()
            && Slice::due(vm, &replica.verification, now_ms).is_some()
    };
    vm.replica.as_deref().is_some_and(is_wanted)
        && state.sending_wait(vm).is_none()
        && state.pass_wait(vm).is_none()
}

/// Answers the primary's request for a slice.
pub(super) fn plan(
    state: &ClusterState,
    cluster: &str,
    offer: &PassOffer,
) -> Result<ReplicaResponse, Response> {
    let busy = |why: &str| Response::Busy(worded(why));
    let found = state.replica_with(cluster, offer.replica);
    let found = found.filter(|(_, it)| !it.is_primary() && it.role.term == offer.term);
    let (vm, replica) = found.ok_or_else(|| busy(text!(ReplicaStale)))?;
    if let Some(why) = state.receiving_wait(vm) {
        return Err(busy(&why));
    }
    let (receiving, verification) = (&replica.receiving, replica.verification);
    let is_comparable =
        receiving.digest == offer.offer.digest(state.level) && !verification.is_repairing();
    let base = receiving.base.filter(|it| offer.bases.contains(it));
    let Some(base) = base.filter(|_| is_comparable) else {
        return Ok(ReplicaResponse::NeedsPass);
    };
    let node = state.replica_node(vm).and_then(|it| state.nodes.get(&it));
    let node = node.ok_or_else(|| busy(&text!(NoOnlineNodeReachesDisks, name = vm.name)))?;
    Ok(ReplicaResponse::Slice(Box::new(SlicePlan {
        address: node.address.clone(),
        since: state.applied,
        base,
        verification,
        sources: offer.offer.sources(vm),
    })))
}

/// Returns the command that records a slice's result, unless that is outdated.
pub(super) fn record(
    state: &ClusterState,
    cluster: &str,
    result: &SliceResult,
) -> Option<ReplicaCommand> {
    let (vm, replica) = state.replica_with(cluster, result.replica)?;
    let is_current = replica.accepts_slice(result.base, result.began_at_ms);
    is_current.then_some(ReplicaCommand::Compared {
        vm: vm.id,
        base: result.base,
        began_at_ms: result.began_at_ms,
        outcome: result.outcome,
    })
}
