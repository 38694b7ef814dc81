//! Hands the files of a completed operation to their VM or image.

use super::refuse;
use crate::ids::{Name, SnapshotId, VmId, VolumeId};
use crate::replicated::apply::Entry;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::{
    NewVm, Operation, RestoreOptions, SourceFiles, TRACKERS_MAX, Task,
};
use crate::replicated::state::{
    ClusterState, Desired, Disk, DiskSource, DiskSpec, Image, Leftover, OwnershipCause,
    SnapshotKind, TrashOrigin,
};
use crate::replicated::trust::Sha256;
use crate::text::text;

impl ClusterState {
    /// Returns `false` if the copy must be repeated because its source has changed, or must wait for its VM.
    pub(super) fn finish(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &Operation,
        replaces: Option<&Name>,
        content: Option<Sha256>,
    ) -> Result<bool, Rejection> {
        if !operation.files.iter().all(|file| file.complete) {
            return refuse(text!(DiskIncomplete));
        }
        match &operation.task {
            Task::Restore {
                target,
                options:
                    RestoreOptions {
                        replaces: Some(vm), ..
                    },
                ..
            } => {
                // A failover may have made the VM a replica meanwhile.
                self.check_not_replica(*vm)?;
                if !self.can_replace_disks(self.vm(*vm)?, Some(operation.id)) {
                    return Ok(false);
                }
                let disks = self.keep_as_disks(entry, operation, target);
                self.replace_disks(entry, (*vm, Some(operation.id)), (&target.spec, &disks))?;
                if target.desired == Desired::Running {
                    // The files are the VM's disks by now, so the operation must not fail.
                    let _ = self.set_desired(entry, *vm, Desired::Running, false, None);
                }
            }
            Task::Restore {
                target, options, ..
            } => {
                self.create_from_files(entry, operation, target)?;
                if let Some(vm) = self.vms.get_mut(&VmId(entry.index.0)) {
                    vm.copy_of = options.copy_of;
                }
            }
            Task::Clone { target, .. } | Task::ImportVm { target } => {
                self.create_from_files(entry, operation, target)?;
            }
            Task::Backup { .. } => self.expire_trackers(entry, operation, replaces),
            Task::ImportImage {
                name, kind, volume, ..
            }
            | Task::CreateImage {
                name, kind, volume, ..
            } => {
                let (Some(file), Some(through), Some(content)) =
                    (operation.files.first(), operation.runner, content)
                else {
                    return refuse(text!(ImageLacksChecksum));
                };
                if operation.task.moved_image().is_some() {
                    self.check_image_move(name, *volume)?;
                } else {
                    self.check_import((name, *kind), *volume, file.size_bytes)?;
                }
                let image = Image {
                    kind: *kind,
                    volume: *volume,
                    path: file.path.clone(),
                    size_bytes: file.size_bytes,
                    token: file.token,
                    through,
                    at_ms: entry.at_ms,
                    content: Some(content),
                    fault: None,
                };
                self.install_image(entry, name, image)?;
            }
            Task::MoveDisks { vm, to } => {
                let known = self.vm(*vm)?;
                let is_stopped = known.desired == Desired::Stopped
                    && known.ownership.owner.is_none()
                    && self.former_owner(known).is_none();
                if !is_stopped || operation.source != Some(SourceFiles::of(known)) {
                    return Ok(false);
                }
                self.switch_to_copies(entry, operation, *vm, *to)?;
            }
            Task::Verify { .. }
            | Task::Prune { .. }
            | Task::DeleteBackup { .. }
            | Task::BackupTrash { .. }
            | Task::Validate { .. } => {}
            Task::Shutdown { .. } | Task::Apply { .. } | Task::Fill { .. } => {
                return refuse(text!(NoRunner));
            }
        }
        self.update_operation(operation.id, |it| it.files.clear());
        Ok(true)
    }

    /// If this fails, ending the operation marks the files for deletion again.
    pub(super) fn create_from_files(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &Operation,
        target: &NewVm,
    ) -> Result<(), Rejection> {
        let disks = self.keep_as_disks(entry, operation, target);
        let created = self.create_vm(entry, &target.name, (&target.spec, &disks), target.desired);
        created.map(drop)
    }

    /// Turns the operation's files into kept files, and returns the requests for disks that take them.
    fn keep_as_disks(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
        target: &NewVm,
    ) -> Vec<DiskSpec> {
        self.leave_targets(entry, operation, &operation.files, true);
        let mut disks = target.disks.clone();
        for (disk, file) in disks.iter_mut().zip(&operation.files) {
            (disk.path, disk.source) = (file.path.clone(), DiskSource::Existing);
        }
        disks
    }

    /// Deletes the tracker that a backup has replaced, and the oldest ones beyond the limit.
    fn expire_trackers(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &Operation,
        replaces: Option<&Name>,
    ) {
        let in_use = |id: SnapshotId| self.open_operations().any(|it| it.tracker == Some(id));
        let mut trackers = self.earlier_trackers(operation);
        trackers.retain(|tracker| !in_use(tracker.id));
        let replaced = trackers.iter().find(|it| Some(&it.name) == replaces);
        let replaced = replaced.map(|tracker| tracker.id);
        let others = trackers.iter().rev().map(|tracker| tracker.id);
        let excess = others
            .filter(|id| Some(*id) != replaced)
            .skip(TRACKERS_MAX - 1);
        for tracker in excess.chain(replaced).collect::<Vec<_>>() {
            self.delete_operation_snapshot(entry, operation, tracker);
        }
    }

    fn switch_to_copies(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &Operation,
        vm: VmId,
        to: VolumeId,
    ) -> Result<(), Rejection> {
        self.file_volume(to)?;
        self.tokens_left(1)?;
        let originals = operation
            .source
            .iter()
            .flat_map(|source| source.to_copy(to));
        let copies: Vec<_> = originals.map(|it| it.id).zip(&operation.files).collect();
        let (newest_token, at_ms) = (self.token_last, entry.at_ms);
        let trashed = self.trash_record(entry, TrashOrigin::MovedDisk { vm });
        let known = self.vm_mut(vm)?;
        let (of, mut left) = (known.name.to_string(), Vec::new());
        let disks = known.disks.clone();
        let mut leave = |file: &Disk| {
            let mut original = Leftover {
                volume: file.volume,
                path: file.path.clone(),
                size_bytes: file.size_bytes,
                of: of.clone(),
                since: file.since,
                token: newest_token,
                at_ms,
                keep: false,
                trash: None,
                retained: None,
                tags: Default::default(),
                backing: file.backing.clone(),
            };
            // The original of a disk that only became independent would keep its image from being deleted.
            original.move_to_trash(
                trashed
                    .clone()
                    .filter(|_| file.made && disks.contains(file) && file.volume != to),
            );
            left.push(original);
        };
        // A disk that has moved starts a new backup chain, so its trackers are useless.
        let trackers = known
            .snapshots
            .extract_if(.., |it| it.keeps == SnapshotKind::Changes);
        trackers.flat_map(|it| it.files).for_each(|it| leave(&it));
        let snapshot_files = known.snapshots.iter_mut().flat_map(|it| &mut it.files);
        for file in known.disks.iter_mut().chain(snapshot_files) {
            let copy = copies.iter().find(|(id, _)| *id == file.id);
            if file.volume == to && (copy.is_none() || file.backing.is_none()) {
                continue;
            }
            leave(file);
            file.volume = to;
            if let Some((_, copy)) = copy {
                (file.path, file.since, file.backing) = (copy.path.clone(), copy.token, None);
            }
        }
        for left in left {
            self.leftovers
                .insert(Leftover::key(left.volume, &left.path), left);
        }
        // The new token is above that of the copies, and the next start waits for a former runner's late writes.
        self.change_owner(entry, vm, None, OwnershipCause::Release, true)?;
        Ok(())
    }
}
