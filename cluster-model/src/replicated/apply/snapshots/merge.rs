//! Applies the stages of snapshot merges; see [`crate::storage::snapshots::merge`].

use crate::feature_levels::SNAPSHOT_MERGES;
use crate::ids::{SnapshotId, Token, VmId};
use crate::replicated::apply::ownership::stale;
use crate::replicated::apply::{Applied, Entry};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, MergeChange, MergeStage, OwnershipCause, Vm};
use crate::text::text;

impl Vm {
    fn set_merge_stage(&mut self, ids: &[SnapshotId], stage: &MergeStage) {
        for snapshot in &mut self.snapshots {
            if ids.contains(&snapshot.id) {
                snapshot.merge = Some(stage.clone());
            }
        }
    }

    /// Records that the files which the monitor may have open are claimed under `token`.
    pub(super) fn record_claims(&mut self, token: Token) {
        let claimed: Vec<SnapshotId> = self.written_snapshots().map(|known| known.id).collect();
        for snapshot in &mut self.snapshots {
            if claimed.contains(&snapshot.id) {
                snapshot.claimed_under = Some(token);
            }
        }
    }

    /// Starts the next copy. With only one at a time, a target is never merged away while it still receives blocks.
    fn start_next_merge(&mut self) {
        if self.merge().is_some() {
            return;
        }
        let next = self.snapshots.iter().position(|known| {
            known.merge == Some(MergeStage::Sealed) && self.predecessor(known).is_some()
        });
        if let Some(next) = next.and_then(|index| self.snapshots.get_mut(index)) {
            let remaining = next.disk_bytes.clone();
            next.merge = Some(MergeStage::Copying { remaining });
        }
    }
}

impl ClusterState {
    pub(super) fn change_merge(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        change: &MergeChange,
    ) -> Applied {
        match change {
            MergeChange::Retire { token, snapshots } => {
                self.retire(entry, vm, *token, snapshots)?
            }
            MergeChange::Release {
                token,
                sealed,
                closed,
            } => self.release_snapshots(entry.at_ms, vm, *token, sealed, closed)?,
            MergeChange::Copied {
                snapshot,
                remaining,
            } => self.record_copy(vm, *snapshot, remaining)?,
        }
        self.advance_merges(entry.at_ms, vm);
        Ok(Outcome::Nothing)
    }

    fn retire(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        token: Token,
        snapshots: &[SnapshotId],
    ) -> Result<(), Rejection> {
        self.under(vm, token)?;
        self.tokens_left(1)?;
        // The destination may have claimed the files already, without those of the predecessor.
        if self.active_migration(vm).is_some() {
            return Ok(());
        }
        let known = self.vm_mut(vm)?;
        let mut retired = known.retirable(true);
        retired.retain(|id| snapshots.contains(id));
        known.record_claims(token);
        known.set_merge_stage(&retired, &MergeStage::Retired);
        // A token is claimed only once, so files that missed its claim need a new one.
        let known = self.vm(vm)?;
        let written = known.written_snapshots();
        let unclaimed = written.filter(|known| known.claimed_under != Some(token));
        let mut files = unclaimed.flat_map(|known| &known.files);
        if files.any(|file| self.checks_tokens(file)) {
            let owner = known.ownership.owner;
            drop(files);
            let new = self.change_owner(entry, vm, owner, OwnershipCause::Rekey, true)?;
            let name = self.vm_label(vm);
            let detail = text!(RekeyedForMerge, name, new);
            let objects = vec![Object::Vm(vm)];
            self.note(
                entry,
                Severity::Info,
                objects,
                "lease.rekeyed",
                detail,
                None,
            );
        }
        Ok(())
    }

    fn release_snapshots(
        &mut self,
        at_ms: u64,
        vm: VmId,
        token: Token,
        sealed: &[SnapshotId],
        closed: &[SnapshotId],
    ) -> Result<(), Rejection> {
        // A migration's destination has opened the files that existed when it started.
        let is_moving = self.active_migration(vm).is_some();
        let known = self.vm_mut(vm)?;
        if known.ownership.token != token {
            return Err(stale(known, text!(TokenLabel, token)));
        }
        let mut unsealed = known.unsealed();
        unsealed.retain(|id| sealed.contains(id));
        known.set_merge_stage(&unsealed, &MergeStage::Sealed);
        let mut gone = [known.unneeded(), known.deleted_without_files()].concat();
        gone.retain(|id| closed.contains(id) && !is_moving);
        self.remove_snapshots(at_ms, vm, &gone);
        Ok(())
    }

    /// Reports can repeat or arrive late; progress never goes back.
    fn record_copy(&mut self, vm: VmId, id: SnapshotId, reported: &[u64]) -> Result<(), Rejection> {
        let mut snapshots = self.vm_mut(vm)?.snapshots.iter_mut();
        if let Some(snapshot) = snapshots.find(|known| known.id == id)
            && let Some(MergeStage::Copying { remaining }) = &mut snapshot.merge
        {
            for (remaining, reported) in remaining.iter_mut().zip(reported) {
                *remaining = (*remaining).min(*reported);
            }
            if remaining.iter().all(|bytes| *bytes == 0) {
                snapshot.merge = Some(MergeStage::Merged);
            }
        }
        Ok(())
    }

    /// Takes every step that needs no node.
    pub(in crate::replicated::apply) fn advance_merges(&mut self, at_ms: u64, vm: VmId) {
        let Some(known) = self.vms.get(&vm).filter(|_| self.level >= SNAPSHOT_MERGES) else {
            return;
        };
        let (is_off, is_settled) = (known.ownership.owner.is_none(), !known.ownership.settle);
        if is_off {
            self.retire_at_rest(at_ms, vm);
        }
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        if is_off && is_settled {
            known.set_merge_stage(&known.unsealed(), &MergeStage::Sealed);
        }
        known.start_next_merge();
    }

    /// Retires or removes the deleted snapshots of a VM that has no monitor.
    pub(super) fn retire_at_rest(&mut self, at_ms: u64, vm: VmId) {
        let Some(known) = self
            .vms
            .get_mut(&vm)
            .filter(|_| self.level >= SNAPSHOT_MERGES)
        else {
            return;
        };
        known.set_merge_stage(&known.retirable(true), &MergeStage::Retired);
        known.start_next_merge();
        let gone = [known.unneeded(), known.deleted_without_files()].concat();
        self.remove_snapshots(at_ms, vm, &gone);
    }
}

#[cfg(test)]
mod tests;
