//! Turns a replica into an ordinary VM. Its contents are those of a point, because a pass may have written half of its disks.

use super::super::Entry;
use super::super::vms::Disposal;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{SnapshotId, VmId};
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Boot, ClusterState};
use crate::text::text;

impl ClusterState {
    /// Gives a replica the hardware of a point, by default the newest. Its next start returns the disks to that point.
    pub(super) fn restore_point(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        point: Option<SnapshotId>,
    ) -> Result<(), Rejection> {
        self.renew_stopped_token(entry, vm)?;
        self.forget_passes(entry, vm);
        let (known, is_exact) = (self.vm(vm)?, self.level >= SAFE_DEFAULTS);
        let point = point.map_or(known.newest_point(), |id| known.snapshot(id));
        let mut then = point.map_or_else(|| known.clone(), |it| known.defined_at(it));
        if let Boot::Disk(pc) = &mut then.spec.boot {
            pc.cdroms.retain(|name| self.images.contains_key(name));
        }
        let point = point.map(|it| it.id);
        let known = self.vm_mut(vm)?;
        known.pin_definition();
        (known.spec, known.disks, known.defined) = (then.spec, then.disks, entry.index);
        if let Some(id) = point.filter(|_| is_exact) {
            known.pending = None;
            self.restore_disks(entry, vm, id)?;
        }
        let known = self.vm_mut(vm)?;
        known.reverts_to = point.filter(|id| known.differs_from(*id));
        // The disks have no state to which a cancellation could return.
        if is_exact {
            known.revert_begun = known.reverts_to.is_some();
        }
        Ok(())
    }

    pub(super) fn delete_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let (known, replica) = self.replica_of(vm)?;
        let (name, cluster) = self.replica_labels(vm);
        let disposal = if self.level >= SAFE_DEFAULTS {
            // The trash would return disks that no guest ever had.
            known.is_unfinished_replica().then_some(Disposal::Delete)
        } else {
            // Until a recovered cluster has read the role, the VM may be the only copy, so it stays.
            (known.is_replica() && !replica.must_read_role).then_some(Disposal::Trash)
        };
        if let Some(disposal) = disposal {
            // Protection is a copy of the primary's setting.
            self.vm_mut(vm)?.spec.protected = false;
            self.renew_stopped_token(entry, vm)?;
            self.delete_vm(entry, vm, disposal)?;
        } else {
            self.keep_without_replica(entry, vm)?;
        }
        let detail = text!(ReplicaDeleted, name, cluster);
        self.note_replica(entry, vm, (Severity::Info, "replica.deleted"), detail);
        Ok(())
    }

    fn keep_without_replica(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let is_copy = known.is_replica() && self.level >= SAFE_DEFAULTS;
        if known.has_received_disks() {
            self.restore_point(entry, vm, None)?;
        }
        self.cancel_switch_of(entry, vm, text!(SwitchWithdrawn));
        self.forget_passes(entry, vm);
        let known = self.vm_mut(vm)?;
        known.replica = None;
        for point in known.snapshots.iter_mut().filter(|it| !it.deleted) {
            point.replica = None;
        }
        // The primary may still run with the same addresses, even if its cluster has ended the replication.
        if is_copy {
            known.spec.disconnect_nics(|_| true);
            if let Some(pending) = &mut known.pending {
                pending.spec.disconnect_nics(|_| true);
            }
            known.defined = entry.index;
        }
        Ok(())
    }
}
