//! Applies the primary's steps of a pass. None of them creates an event.

use super::super::Entry;
use super::super::remotes::printable;
use super::{expect, refuse, wait_for};
use crate::ids::{Name, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::replicas::{OutgoingPass, PassId, ReplicaSnapshot};
use crate::replicated::state::{ClusterState, Desired, Vm};
use crate::text::text;

impl Vm {
    /// The pass in progress, unless a change of the disks has deleted its tracker.
    pub fn outgoing_pass(&self) -> Option<OutgoingPass> {
        let pass = self.replica.as_ref()?.sending.pass?;
        self.replica_snapshot(ReplicaSnapshot::Tracker(pass.id))?;
        Some(pass)
    }

    /// Whether the VM has stopped for a switch, and all of its writes have ended.
    pub(crate) fn is_ready_to_switch(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| it.switch.is_some())
            && self.desired == Desired::Stopped
            && self.ownership.owner.is_none()
            && !self.ownership.settle
    }
}

impl ClusterState {
    pub(super) fn track(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        id: PassId,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        wait_for(self.sending_wait(known).or_else(|| self.pass_wait(known)))?;
        expect(known.outgoing_pass().is_none())?;
        let is_final = known.is_ready_to_switch();
        self.take_pass_snapshot(entry, vm, ReplicaSnapshot::Tracker(id))?;
        let is_left = |it: &crate::Snapshot| it.is_capture();
        self.drop_snapshots(entry.at_ms, vm, is_left);
        let sending = &mut self.replica_mut(vm)?.sending;
        sending.began_at_ms = entry.at_ms;
        sending.pass = Some(OutgoingPass {
            id,
            is_captured: false,
            is_final,
            done_permille: 0,
        });
        Ok(())
    }

    /// The snapshot follows the tracker, which therefore misses no later write.
    pub(super) fn capture(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        id: PassId,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let pass = known.outgoing_pass();
        expect(pass.is_some_and(|it| it.id == id && !it.is_captured))?;
        wait_for(self.pass_wait(known))?;
        self.take_pass_snapshot(entry, vm, ReplicaSnapshot::Capture(id))?;
        self.replica_mut(vm)?.sending.pass = pass.map(|it| OutgoingPass {
            is_captured: true,
            ..it
        });
        Ok(())
    }

    pub(super) fn take_pass_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        purpose: ReplicaSnapshot,
    ) -> Result<(), Rejection> {
        match Name::new(format!("replica-{}", entry.index.0)) {
            Ok(name) => self.take_replica_snapshot(entry, vm, &name, purpose),
            Err(error) => refuse(error.to_string()),
        }
    }

    pub(super) fn release_capture(&mut self, entry: &Entry<'_>, vm: VmId, id: PassId) {
        let purpose = Some(ReplicaSnapshot::Capture(id));
        self.drop_snapshots(entry.at_ms, vm, |it| it.replica == purpose);
    }

    pub(super) fn pass_progressed(
        &mut self,
        vm: VmId,
        id: PassId,
        done_permille: u16,
    ) -> Result<(), Rejection> {
        let replica = self.replica_mut(vm)?;
        if let Some(pass) = replica.sending.pass.as_mut().filter(|it| it.id == id) {
            (pass.done_permille, replica.problem) = (done_permille.min(1_000), None);
        }
        Ok(())
    }

    /// Only the pass's own tracker is needed from now on.
    pub(super) fn pass_sent(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        id: PassId,
        point_at_ms: Option<u64>,
    ) -> Result<(), Rejection> {
        let replica = self.replica_mut(vm)?;
        let Some(pass) = replica.sending.pass.take_if(|it| it.id == id) else {
            return expect(false);
        };
        replica.sending.point_at_ms = point_at_ms.or(replica.sending.point_at_ms);
        (replica.sending.is_behind, replica.problem) = (point_at_ms.is_none(), None);
        if let Some(switch) = &mut replica.switch {
            switch.point = (pass.is_final && point_at_ms.is_some()).then_some(id);
        }
        let own = Some(ReplicaSnapshot::Tracker(id));
        self.drop_snapshots(entry.at_ms, vm, |it| {
            it.replica.is_some() && it.point().is_none() && it.replica != own
        });
        Ok(())
    }

    /// A switch does not keep its guests down while it cannot deliver.
    pub(super) fn sender_stalled(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        problem: &str,
    ) -> Result<(), Rejection> {
        self.check_side(vm, true)?;
        // The reason may describe the other cluster, so it stays out of the events that a team can read.
        self.cancel_switch_of(entry, vm, text!(SwitchStalled));
        self.replica_mut(vm)?.problem = Some(printable(problem));
        Ok(())
    }

    /// Ends the passes in both directions, and deletes their trackers. The next one is a comparison.
    pub(super) fn forget_passes(&mut self, entry: &Entry<'_>, vm: VmId) {
        self.drop_snapshots(entry.at_ms, vm, |it| {
            it.replica.is_some() && it.point().is_none()
        });
        if let Ok(replica) = self.replica_mut(vm) {
            (replica.sending, replica.problem) = (Default::default(), None);
            (replica.receiving.pass, replica.receiving.base) = (None, None);
            (replica.receiving.is_blank, replica.receiving.digest) = (false, 0);
        }
    }
}
