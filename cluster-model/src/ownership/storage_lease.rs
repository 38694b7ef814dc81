//! Defines the timing of *storage leases*, on which a VM runs while its node has no lease from the leader.
//!
//! ```text
//!  former owner   probe sent ─────────── PERIOD_MS ───────────► guest pauses
//!                           ╲
//!  storage                   accepted ── claimed
//!                                               ╲
//!  next owner                                    acknowledged ─────────── WAIT_MS ───────────► guest starts
//! ```
//!
//! A *probe* asks the storage to accept the VM's fencing token, and changes no data. An accepted probe precedes every
//! claim, so the lease that it grants ends before the wait of any next owner.
//!
//! The times are constants, and a next owner waits whatever its settings are. It may belong to another cluster, or to
//! one that was restored from a time before storage leases were turned on.

use crate::ids::{NodeId, Token};
use crate::replicated::settings::MARGIN_MS_MIN;
use crate::replicated::state::{ClusterState, Desired, Disk, Vm};

/// How long a guest may run after a probe was sent that all its disks accepted.
pub const PERIOD_MS: u32 = 1_500;
/// How long a next owner waits after its claim.
pub const WAIT_MS: u32 = 2_000;
/// A monitor probes while less than this is left of its deadline. A healthy node lease stays above it.
pub(super) const PROBE_BELOW_MS: u32 = 1_200;

// The margin leaves time to pause the guest, and tolerates the same clock rates as the default node lease.
const _: () = assert!(WAIT_MS >= PERIOD_MS + MARGIN_MS_MIN && WAIT_MS * 10 >= PERIOD_MS * 13);

/// A failover gets this long to claim the disks itself.
const FAILOVER_HEAD_START_MS: u64 = 5_000;
/// The time that each node has for a revocation. Concurrent claims on a LUN would evict each other.
const TURN_MS: u64 = 15_000;

/// Whether node `me` should now *revoke* the storage lease of a VM's former owner, by claiming its disks under a token
/// that nobody holds. Otherwise a VM that is not restarted would run on there. `waited_ms` is the time since this node
/// first saw the former owner's record.
pub fn is_turn_to_revoke(state: &ClusterState, vm: &Vm, me: NodeId, waited_ms: u64) -> bool {
    let head_start_ms = if vm.desired == Desired::Running && !vm.is_held() {
        FAILOVER_HEAD_START_MS
    } else {
        0
    };
    let able = state.revokers(vm);
    let turn = waited_ms.checked_sub(head_start_ms).map(|ms| ms / TURN_MS);
    let place = turn.and_then(|turn| turn.checked_rem(able.len() as u64));
    state.former_owner(vm).is_some() && place.is_some_and(|place| able[place as usize] == me)
}

/// Whether a revocation of token `former` must claim a disk whose lookup shows token `found`.
///
/// A newer token may be another cluster's, and already fails the probes of that disk. It proves nothing about other
/// files, because a claim can succeed for only some. On a LUN it proves nothing at all: a lookup shows the token in the
/// log, which a claim raises first, while probes succeed until the claim has reached the LUN.
pub fn must_claim_to_revoke(
    state: &ClusterState,
    disk: &Disk,
    former: Token,
    found: Token,
) -> bool {
    let volume = state.volumes.get(&disk.volume);
    found <= former || volume.is_some_and(|volume| volume.kind().has_lun_server())
}

impl ClusterState {
    /// Explains why a VM has no storage lease although the cluster uses them.
    pub fn storage_lease_obstacle(&self, vm: &Vm) -> Option<String> {
        if self.has_only_fenced_disks(vm) {
            return None;
        }
        let mut volumes = (vm.disks.iter()).filter_map(|disk| self.volumes.get(&disk.volume));
        Some(match volumes.find(|volume| !volume.fence.is_enforced()) {
            Some(volume) => format!("volume {} does not fence a former owner", volume.name),
            None if vm.has_passed_luns() => "it has pass-through storage".to_owned(),
            None => "it has no disk".to_owned(),
        })
    }
}
