//! Restores a deleted VM, or a single file, from the trash.

use crate::feature_levels::FILE_RECORDS;
use crate::ids::{LogIndex, Name, VolumeId};
use crate::replicated::apply::specs::bad;
use crate::replicated::apply::{Applied, Entry};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    Boot, ClusterState, Desired, Disk, DiskSource, DiskSpec, Leftover, TrashOrigin,
};
use crate::text::text;

impl ClusterState {
    pub(in crate::replicated::apply) fn restore_file(
        &mut self,
        entry: &mut Entry<'_>,
        id: VolumeId,
        path: &str,
    ) -> Applied {
        let key = Leftover::key(id, path);
        let Some(file) = self.leftovers.get(&key).filter(|it| it.trash.is_some()) else {
            return self.not_in_trash(id, path);
        };
        if file.is_trashed_snapshot() {
            return bad("file", text!(SnapshotFileInTrash, path, vm = file.of));
        }
        self.check_no_writer(file)?;
        let retained = file.trash.clone().filter(|it| self.level >= FILE_RECORDS && matches!(it.origin, TrashOrigin::DeletedVm { vm, .. } if !self.vms.contains_key(&vm)));
        if let Some(restored) = self.restore_image(entry, &key) {
            return restored;
        }
        self.leftovers
            .entry(key)
            .and_modify(|it| (it.trash, it.retained) = (None, retained));
        let detail = text!(FileRestored, path, volume = self.volume_label(id));
        let objects = vec![Object::Volume(id)];
        self.note(
            entry,
            Severity::Info,
            objects,
            "trash.restored",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Makes a leftover an image again; `None` if it was none.
    pub(in crate::replicated::apply) fn restore_image(
        &mut self,
        entry: &mut Entry<'_>,
        key: &str,
    ) -> Option<Applied> {
        let (name, image) = self.leftovers.get(key)?.deleted_image()?;
        let (name, image) = (name.clone(), image.clone());
        Some(self.adopt_image(entry, &name, image))
    }

    /// Creates a VM from the kept files, so its first start claims them under a new token and settles. Disks that
    /// a restore in place has replaced return to their VM instead.
    pub(super) fn restore_vm(
        &mut self,
        entry: &mut Entry<'_>,
        deletion: LogIndex,
        name: &Name,
    ) -> Applied {
        let found = self
            .deletions()
            .find_map(|(_, trashed)| match &trashed.origin {
                TrashOrigin::DeletedVm { vm, definition } if trashed.deletion == deletion => {
                    Some((*vm, definition.clone()))
                }
                _ => None,
            });
        let Some((deleted, definition)) = found else {
            return bad(text!(FieldVm), text!(VmNotInTrash, name));
        };
        let disks = definition.disks.iter().map(|it| self.restored_disk(it));
        let disks = disks.collect::<Result<Vec<_>, _>>()?;
        let snapshots = self.trashed_snapshots(deletion, &definition);
        let lost = snapshots.as_ref().filter(|(_, are_intact)| !are_intact);
        if lost.is_some_and(|(it, _)| it.revert_begun) {
            return bad("disks", text!(TrashLacksRevert, name));
        }
        let mut spec = definition.spec.clone();
        if let Boot::Disk(pc) = &mut spec.boot {
            pc.cdroms.retain(|image| self.images.contains_key(image));
        }

        let mut records = Vec::new();
        for disk in definition.disks.iter().filter(|disk| disk.made) {
            let key = Leftover::key(disk.volume, &disk.path);
            let file = self.leftovers.get_mut(&key);
            records.extend(file.map(|it| (key, it.trash.take(), it.retained.take())));
        }
        let created = if self.vms.contains_key(&deleted) {
            (self.replace_disks(entry, (deleted, None), (&spec, &disks)))
                .map(|()| Outcome::Vm(deleted))
        } else {
            self.create_vm(entry, name, (&spec, &disks), Desired::Stopped)
        };
        if let Ok(Outcome::Vm(vm)) = &created {
            // A purge finds the originals of moved and replaced disks by the VM's ID, which is new.
            for trashed in self.leftovers.values_mut().flat_map(|it| &mut it.trash) {
                if let Some(of) = trashed.origin.vm_mut().filter(|of| **of == deleted) {
                    *of = *vm;
                }
            }
            self.replace_rule_member(deleted, *vm);
            if let Some((snapshots, true)) = &snapshots {
                self.restore_snapshots(entry, *vm, snapshots);
            }
            let (severity, detail) = match lost {
                None => (Severity::Info, text!(VmRestoredFromTrash, name)),
                Some(_) => (Severity::Warn, text!(VmRestoredWithoutSnapshots, name)),
            };
            let objects = vec![Object::Vm(*vm)];
            self.note(entry, severity, objects, "trash.restored", detail, None);
        } else {
            // A rejected command must change nothing.
            for (key, trash, retained) in records {
                let file = self.leftovers.entry(key);
                file.and_modify(|it| (it.trash, it.retained) = (trash, retained));
            }
        }
        created
    }

    /// Returns the request for one disk of a deleted VM.
    fn restored_disk(&self, disk: &Disk) -> Result<DiskSpec, Rejection> {
        let gone = || {
            let volume = self.volume_label(disk.volume);
            bad("disks", text!(TrashLacksDisk, path = disk.path, volume))
        };
        let Some(volume) = self.volumes.get(&disk.volume) else {
            return gone();
        };
        let mut request = DiskSpec {
            bus: disk.bus,
            slot: disk.slot,
            serial: disk.serial.clone(),
            read_only: disk.read_only,
            limits: disk.limits,
            source: match (disk.image.clone(), &disk.backing) {
                (Some(image), Some(backing)) if backing.linked => DiskSource::Linked(image),
                (image, _) => image.map_or(DiskSource::Blank, DiskSource::Image),
            },
            ..DiskSpec::new(volume.name.clone(), String::new(), disk.size_bytes)
        };
        if disk.made && !volume.is_device() {
            // A later file of the same name has another first token.
            let file = self.leftovers.get(&Leftover::key(disk.volume, &disk.path));
            let Some(file) = file.filter(|it| it.keep && it.since == disk.since) else {
                return gone();
            };
            self.check_no_writer(file)?;
            request.source = DiskSource::Existing;
            (request.path, request.size_bytes) = (file.path.clone(), file.size_bytes);
        }
        Ok(request)
    }

    /// Refuses a file that a lost host may still write, because the hold on its VM was deleted with the VM.
    fn check_no_writer(&self, file: &Leftover) -> Result<(), Rejection> {
        let mut hosts = file.trash.iter().flat_map(|trashed| &trashed.unfenced);
        let Some(host) = hosts.find(|host| self.is_lost(host)) else {
            return Ok(());
        };
        let (volume, node) = (self.volume_label(file.volume), self.node_label(host.node));
        bad("file", text!(TrashUnfenced, path = file.path, volume, node))
    }
}
