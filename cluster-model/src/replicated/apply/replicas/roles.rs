//! Decides which cluster runs a replicated VM. `tests/model/src/replicas` checks these rules.
//!
//! ```text
//!  a new role in the log ─► the guest stops ─► the role is on the volume ─► report it, start the VM or accept data
//! ```

use super::super::remotes::printable;
use super::super::{Applied, Entry};
use super::points::NewPoint;
use super::{expect, wait_for};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{SnapshotId, VmId, VolumeId};
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::replicas::{
    PassId, PointKind, Replica, ReplicaId, ReplicaReport, ReplicaSnapshot, SiteRole,
};
use crate::replicated::state::{ClusterState, Desired, Vm};
use crate::text::text;

/// A peer cannot use up the terms, which would prevent a failover.
const TERMS_AHEAD_MAX: u64 = 1_000;
/// Nor can it use up the snapshots: a VM with this many unreplicated points is not stopped for its failover.
const UNREPLICATED_POINTS_MAX: usize = 8;

impl Replica {
    /// Returns the record after the other cluster's report.
    pub(crate) fn after(&self, report: &ReplicaReport) -> Replica {
        let mut after = self.clone();
        let known = self.peer.map_or(0, |it| it.term);
        let plausible = known..=self.role.term + TERMS_AHEAD_MAX;
        let role = report.role.filter(|it| plausible.contains(&it.term));
        (after.peer, after.is_abandoned) = (role.or(self.peer), false);
        let is_in_term = role.is_some_and(|it| it.term == self.role.term);
        if is_in_term {
            after.share_verification(report.verification);
        }
        if is_in_term && !self.is_primary() {
            after.problem = report.problem.as_deref().map(printable);
            if report.options.check().is_ok() {
                after.options = report.options;
            }
        }
        after
    }

    pub(super) fn enter(&mut self, term: u64) {
        (self.role.term, self.role.revision) = (term, self.role.revision + 1);
        (self.switch, self.handover) = (None, None);
    }
}

impl Vm {
    /// The latest time up to which the disks are known to have every write, at either site.
    fn last_shared_at_ms(&self) -> Option<u64> {
        let sent_at_ms = self.replica.as_ref()?.sending.point_at_ms;
        let created_at_ms = (self.created_at_ms > 0).then_some(self.created_at_ms);
        (sent_at_ms.or(self.newest_point().map(|it| it.at_ms))).or(created_at_ms)
    }

    /// Distrusts the record of a replica after a recovery, which has discarded the VM's change trackers.
    pub(in crate::replicated::apply) fn distrust_replica(&mut self) {
        let Some(replica) = &mut self.replica else {
            return;
        };
        let must_keep = replica.receiving.must_keep.map(|_| PointKind::Unverified);
        (replica.sending, replica.receiving) = Default::default();
        (replica.must_read_role, replica.receiving.must_keep) = (true, must_keep);
        (replica.takeover, replica.problem) = (None, None);
        if replica.switch.take().is_some_and(|it| it.starts) {
            self.desired = Desired::Running;
        }
    }
}

impl ClusterState {
    pub(super) fn hear(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        reports: &[ReplicaReport],
        missing: &[ReplicaId],
    ) -> Applied {
        for report in reports {
            if let Some((vm, replica)) = self.replica_with(cluster, report.id) {
                let is_first = replica.peer.is_none();
                let (vm, before, after) = (vm.id, replica.verification, replica.after(report));
                *self.replica_mut(vm)? = after;
                self.verification_heard(entry, vm, &before)?;
                self.follow_peer(entry, vm)?;
                if is_first {
                    self.hold_disputed(entry, vm);
                }
            }
        }
        for id in missing {
            if let Some(vm) = self.replica_with(cluster, *id).map(|(vm, _)| vm.id) {
                self.replica_mut(vm)?.is_abandoned = true;
            }
        }
        Ok(Outcome::Nothing)
    }

    /// Enters the other cluster's term if it is higher, and nothing forbids that.
    pub(super) fn follow_peer(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Result<(), Rejection> {
        let replica = self.replica_of(vm)?.1;
        let is_due = replica.is_superseded() && !replica.must_read_role && !replica.is_abandoned;
        let Some(peer) = replica.peer.filter(|_| is_due && !replica.is_disputed()) else {
            return Ok(());
        };
        let (name, cluster) = self.replica_labels(vm);
        match (replica.is_primary(), replica.is_primary_in(peer.term)) {
            (true, false) => {
                self.cancel_switch_of(
                    entry,
                    vm,
                    &text!(Superseded, name = &name, cluster = &cluster),
                );
                let sent_at_ms = self.replica_of(vm)?.1.sending.point_at_ms;
                let sent_at_ms = sent_at_ms.filter(|_| self.level >= SAFE_DEFAULTS);
                self.forget_passes(entry, vm);
                self.set_desired(entry, vm, Desired::Stopped, false, None)?;
                let replica = self.replica_mut(vm)?;
                replica.sending.point_at_ms = sent_at_ms;
                replica.enter(peer.term);
                replica.receiving.must_keep = Some(PointKind::Unreplicated);
                let detail = text!(Superseded, name, cluster);
                self.note_replica(entry, vm, (Severity::Warn, "replica.superseded"), detail);
            }
            (false, true) if replica.is_recorded() => {
                let point = self.vm(vm)?.newest_point();
                let is_here = |id: PassId| {
                    let own = point.and_then(|it| it.point()).map(|(own, _)| own);
                    replica.receiving.base == Some(id) && own == Some(id)
                };
                let handover = peer.handover.filter(|it| is_here(it.point));
                self.take_over_replica(entry, vm, peer.term, point.map(|it| it.id))?;
                let kinds = self.vm(vm)?.points().filter_map(|it| Some(it.point()?.1));
                let kept = kinds.filter(|it| *it == PointKind::Unreplicated).count();
                self.replica_mut(vm)?.role.consents &=
                    handover.is_some() && kept < UNREPLICATED_POINTS_MAX;
                let Some(handover) = handover else {
                    let detail = text!(TookOverUnverified, name, cluster);
                    self.note_replica(entry, vm, (Severity::Warn, "replica.switched"), detail);
                    return Ok(());
                };
                self.track_handover(entry, vm, handover.point);
                if handover.starts {
                    self.request_run(vm, None)?;
                }
                let detail = text!(TookOver, name, cluster);
                self.note_replica(entry, vm, (Severity::Info, "replica.switched"), detail);
            }
            // The guest is still stopping. The step that records the role continues here.
            (false, true) => {}
            // A restore has lost some terms.
            (true, true) | (false, false) => {
                self.forget_passes(entry, vm);
                self.replica_mut(vm)?.enter(peer.term);
            }
        }
        Ok(())
    }

    /// Both sites have this point, so the first pass in the new direction needs no comparison.
    fn track_handover(&mut self, entry: &mut Entry<'_>, vm: VmId, point: PassId) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        // Nothing was written after the point.
        if known.reverts_to.take().is_some() && self.level >= SAFE_DEFAULTS {
            known.revert_begun = false;
        }
        let point_at_ms = known.newest_point().map(|it| it.at_ms);
        if let Some(replica) = &mut known.replica {
            replica.sending.point_at_ms = point_at_ms;
        }
        let _ = self.take_pass_snapshot(entry, vm, ReplicaSnapshot::Tracker(point));
    }

    /// Needs no answer from any other cluster, not even after a recovery.
    pub(super) fn fail_over(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        point: Option<SnapshotId>,
    ) -> Result<(), Rejection> {
        self.check_side(vm, false)?;
        let (known, replica) = self.replica_of(vm)?;
        let is_ready = replica.is_recorded() && replica.receiving.must_keep.is_none();
        wait_for(self.record_doubt(known))?;
        wait_for((!is_ready).then(|| text!(ReplicaRolePending)))?;
        let (point, term) = (self.chosen_point(vm, point)?, replica.role.term + 1);
        let (id, point) = (point.id, point.name.clone());
        self.take_over_replica(entry, vm, term, Some(id))?;
        self.replica_mut(vm)?.role.consents = false;
        let known = self.vm_mut(vm)?;
        // The guest's clock and state have gone back.
        known.generation = Some(known.ownership.token);
        self.request_run(vm, None)?;
        let (name, cluster) = self.replica_labels(vm);
        let detail = text!(FailedOver, name, cluster, point);
        self.note_replica(entry, vm, (Severity::Warn, "replica.failed-over"), detail);
        Ok(())
    }

    /// Makes the replica the primary. Its next start returns the disks to the point.
    fn take_over_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        term: u64,
        point: Option<SnapshotId>,
    ) -> Result<(), Rejection> {
        self.restore_point(entry, vm, point)?;
        self.remotes.unconfirmed.remove(&vm);
        let known = self.vm_mut(vm)?;
        known.held = None;
        let token = known.ownership.token;
        let replica = self.replica_mut(vm)?;
        replica.enter(term);
        replica.takeover = Some(token);
        Ok(())
    }

    pub(super) fn role_recorded(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        (revision, volume): (u64, VolumeId),
    ) -> Result<(), Rejection> {
        let (known, replica) = self.replica_of(vm)?;
        let is_running = known.ownership.owner.is_some();
        expect(replica.role.revision == revision && !replica.must_read_role)?;
        expect(replica.is_primary() || !is_running)?;
        if let Some(kind) = replica.receiving.must_keep {
            self.atomically(|state| state.keep_own_disks(entry, vm, kind))?;
        }
        let is_current_level = self.level >= SAFE_DEFAULTS;
        let replica = self.replica_mut(vm)?;
        replica.recorded = Some((revision, volume));
        // No pass runs before the role is recorded, so the problem was with this step.
        if is_current_level && replica.is_primary() {
            replica.problem = None;
        }
        self.vm_mut(vm)?.review_claim();
        // An entry numbers only one snapshot, so a takeover with its tracker waits for the next report.
        match self.vm(vm)?.snapshot(SnapshotId::of(entry.index)) {
            Some(_) => Ok(()),
            None => self.follow_peer(entry, vm),
        }
    }

    fn keep_own_disks(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        kind: PointKind,
    ) -> Result<(), Rejection> {
        let shared_at_ms = self.vm(vm)?.last_shared_at_ms();
        let shared_at_ms = shared_at_ms.filter(|_| self.level >= SAFE_DEFAULTS);
        let known = self.vm_mut(vm)?;
        let is_partial = known.reverts_to.take().is_some();
        (known.revert_begun, known.resumes_from, known.held) = (false, None, None);
        let point = NewPoint {
            id: PassId(u64::from(known.ownership.token.0) << 32 | entry.index.0 & 0xffff_ffff),
            kind: Some(if is_partial {
                PointKind::Unverified
            } else {
                kind
            }),
            at_ms: shared_at_ms.unwrap_or(entry.at_ms).min(entry.at_ms),
            quiesced: None,
        };
        let point = self.add_point(entry, vm, point)?;
        self.replica_mut(vm)?.receiving.must_keep = None;
        let detail = text!(OwnWritesKept, name = self.vm_label(vm), point);
        self.note_replica(entry, vm, (Severity::Warn, "replica.disks-kept"), detail);
        Ok(())
    }

    /// Adopts the role that the volume has, unless the restored log's is newer.
    pub(super) fn role_restored(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        stored: Option<SiteRole>,
    ) -> Result<(), Rejection> {
        let (known, replica) = self.replica_of(vm)?;
        expect(replica.must_read_role)?;
        wait_for(self.comparison_wait(known))?;
        let (before, has_point) = (replica.clone(), known.newest_point().is_some());
        let has_files = known.disks_made();
        let replica = self.replica_mut(vm)?;
        replica.role =
            (stored.filter(|it| it.revision > before.role.revision)).unwrap_or(before.role);
        (replica.recorded, replica.must_read_role) = (None, false);
        let has_new_term = replica.role.term != before.role.term;
        replica.handover.take_if(|_| has_new_term);
        if replica.is_primary() {
            replica.receiving.must_keep = None;
        } else if has_files && (has_new_term || !has_point) {
            replica.receiving.must_keep = Some(PointKind::Unverified);
        }
        match (before.is_primary(), replica.is_primary()) {
            (true, false) => self.vm_mut(vm)?.desired = Desired::Stopped,
            (false, true) => {
                let detail = text!(RoleRestored, name = self.vm_label(vm));
                self.note_replica(entry, vm, (Severity::Warn, "replica.failed-over"), detail);
                self.remotes.unconfirmed.remove(&vm);
            }
            (true, true) | (false, false) => {}
        }
        self.follow_peer(entry, vm)
    }
}
