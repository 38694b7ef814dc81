//! Applies the requests and results of a replica's verification; see [`crate::replica::verification`].

use super::super::{Applied, Entry};
use super::{expect, refuse, wait_for};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::VmId;
use crate::replicated::command::replicas::SliceOutcome;
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::replicas::{
    IncomingPass, Mismatch, PassId, PassMethod, PassPosition, Replica, ReplicaSnapshot,
    Verification,
};
use crate::replicated::state::{ClusterState, Vm};
use crate::text::text;

impl Verification {
    fn restart(&mut self, at_ms: u64) {
        (self.began_at_ms, self.position) = (at_ms, PassPosition::default());
    }
}

impl Replica {
    /// Whether the result of a slice with this base, in the round that began at that time, still counts.
    pub(crate) fn accepts_slice(&self, base: PassId, began_at_ms: u64) -> bool {
        self.receiving.base == Some(base) && self.verification.began_at_ms == began_at_ms
    }

    /// Takes the other cluster's requests, and at the primary also its results.
    pub(super) fn share_verification(&mut self, reported: Option<Verification>) {
        self.peer_verifies = reported.is_some();
        if let Some(reported) = reported {
            let requested = self.verification.requested.max(reported.requested);
            if self.is_primary() {
                self.verification = reported;
            }
            self.verification.requested = requested;
        }
    }
}

impl Vm {
    /// A point reads each block that has not changed since from the disk, so one bad block can affect all of them.
    fn mark_points(&mut self) {
        for snapshot in &mut self.snapshots {
            snapshot.suspect |= !snapshot.deleted && snapshot.point().is_some();
        }
    }
}

impl ClusterState {
    /// Stops relying on the contents of a replica's disks: marks its points, and makes the next pass a comparison.
    pub(in crate::replicated::apply) fn distrust_base(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        if self.level < SAFE_DEFAULTS || !self.vm(vm)?.is_replica() {
            return Ok(());
        }
        // A write of an unfinished pass may be in flight.
        if self.replica_of(vm)?.1.receiving.pass.is_some() {
            self.renew_stopped_token(entry, vm)?;
        }
        self.vm_mut(vm)?.mark_points();
        let receiving = &mut self.replica_mut(vm)?.receiving;
        (receiving.base, receiving.pass) = (None, None);
        Ok(())
    }

    pub(super) fn request_verification(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        self.check_unlocked(vm)?;
        let ((known, replica), (name, cluster)) = (self.replica_of(vm)?, self.replica_labels(vm));
        if replica.is_primary() {
            self.check_not_replica(vm)?;
            wait_for(self.sending_wait(known).or_else(|| self.pass_wait(known)))?;
        }
        if known.newest_point_at_ms().is_none() {
            return refuse(text!(NoPoint, name));
        }
        if !replica.peer_verifies {
            return refuse(text!(PeerCannotVerify, cluster));
        }
        let verification = &mut self.replica_mut(vm)?.verification;
        verification.requested = verification.requested.saturating_add(1);
        verification.restart(entry.at_ms);
        Ok(())
    }

    /// Acts on what [`Replica::share_verification`] has changed.
    pub(super) fn verification_heard(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        before: &Verification,
    ) -> Result<(), Rejection> {
        let replica = self.replica_mut(vm)?;
        let found_at_ms = |it: &Verification| it.mismatch.map(|mismatch| mismatch.at_ms);
        let found = found_at_ms(&replica.verification);
        if !replica.is_primary() && replica.verification.requested > before.requested {
            replica.verification.restart(entry.at_ms);
        } else if found.is_some() && found != found_at_ms(before) {
            // The bad block may be the primary's.
            self.vm_mut(vm)?.mark_points();
            self.note_mismatch(entry, vm);
        }
        Ok(())
    }

    /// Trims a running guest's trackers, which list exactly the written blocks only while there is a newer snapshot.
    pub(super) fn capture_trackers(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        id: PassId,
    ) -> Result<(), Rejection> {
        let (known, replica) = self.replica_of(vm)?;
        wait_for(self.sending_wait(known).or_else(|| self.pass_wait(known)))?;
        expect(replica.sending.pass.is_none())?;
        self.take_pass_snapshot(entry, vm, ReplicaSnapshot::Capture(id))
    }

    pub(super) fn slice_compared(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        outcome: SliceOutcome,
    ) -> Applied {
        let verification = &mut self.replica_mut(vm)?.verification;
        match outcome {
            SliceOutcome::Equal(position) => verification.position = position,
            SliceOutcome::Complete => {
                (verification.served, verification.mismatch) = (verification.requested, None);
                verification.verified_at_ms = Some(entry.at_ms);
                verification.restart(entry.at_ms);
            }
            SliceOutcome::Differs => self.record_mismatch(entry, vm)?,
        }
        Ok(Outcome::Nothing)
    }

    /// Records that a replica's disks are not what the passes have made them.
    pub(super) fn record_mismatch(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        self.distrust_base(entry, vm)?;
        let verification = &mut self.replica_mut(vm)?.verification;
        verification.served = verification.requested;
        verification.mismatch = Some(Mismatch {
            at_ms: entry.at_ms,
            is_repaired: false,
        });
        verification.restart(entry.at_ms);
        self.note_mismatch(entry, vm);
        Ok(())
    }

    fn note_mismatch(&mut self, entry: &mut Entry<'_>, vm: VmId) {
        let (name, cluster) = self.replica_labels(vm);
        let detail = text!(ReplicaMismatch, name, cluster);
        self.note_replica(entry, vm, (Severity::Warn, "replica.mismatch"), detail);
    }

    /// Counts a complete pass: a comparison has covered the disks, and a point repairs a mismatch.
    pub(super) fn pass_verified(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        pass: &IncomingPass,
    ) -> Result<(), Rejection> {
        if self.level < SAFE_DEFAULTS {
            return Ok(());
        }
        let replica = self.replica_mut(vm)?;
        let verification = &mut replica.verification;
        match pass.method {
            PassMethod::Changes(_) => {}
            PassMethod::Data => verification.restart(entry.at_ms),
            PassMethod::Comparison => {
                verification.verified_at_ms = Some(entry.at_ms);
                verification.restart(entry.at_ms);
            }
        }
        if let Some(mismatch) = verification.mismatch.as_mut().filter(|_| pass.is_exact) {
            mismatch.is_repaired = true;
            // No round will confirm the repair.
            if !replica.peer_verifies {
                verification.mismatch = None;
            }
        }
        Ok(())
    }
}
