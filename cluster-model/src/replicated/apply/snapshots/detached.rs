//! Changes a VM's disks in ways that its snapshots would forbid, by leaving the former disks to those snapshots.
//!
//! ```text
//!  a disk of the VM ─► detached: only read, through its snapshots ─► deleted with the last of them
//!                          └─► a revert copies it into a new disk
//! ```
//! A detached disk never returns and no file shrinks, so the snapshots that include a disk always follow each other.

use super::bad;
use crate::ids::{DiskId, SnapshotId, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    Bus, ClusterState, DetachedDisk, Disk, QemuConfig, Snapshot, SnapshotKind, Vm, own_file,
};
use crate::text::text;

impl Vm {
    /// Whether a revert to the snapshot has anything to write. Without snapshot files, the disks have not changed since.
    pub(in crate::replicated::apply) fn differs_from(&self, id: SnapshotId) -> bool {
        self.read_through(id).is_some_and(|it| !it.is_empty())
            || self.snapshot(id).is_some_and(|it| !it.detached.is_empty())
    }

    /// Gives the disk with this number to the snapshots that include it. Returns whether there are any.
    fn detach(&mut self, number: usize, disk: &Disk) -> bool {
        let taken = self.snapshots.iter().flat_map(|it| &it.detached);
        let free = taken.map(|it| it.number + 1).max();
        let detached = DetachedDisk {
            number: free.unwrap_or(DetachedDisk::NUMBER_MIN),
            disk: Disk {
                grows_to: None,
                ..disk.clone()
            },
        };
        let mut is_included = false;
        for snapshot in &mut self.snapshots {
            if snapshot.keeps == SnapshotKind::Contents
                && let Some(index) = snapshot.disk_index(number)
            {
                if snapshot.disk_numbers.is_empty() {
                    snapshot.disk_numbers = (0..snapshot.disk_bytes.len() as u32).collect();
                }
                snapshot.disk_numbers[index] = detached.number;
                snapshot.detached.push(detached.clone());
                is_included = true;
            }
        }
        is_included
    }
}

impl ClusterState {
    /// Gives a stopped VM these disks, and detaches the others.
    pub(in crate::replicated::apply) fn set_disks(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        disks: Vec<Disk>,
    ) -> Result<(), Rejection> {
        let known = self.vm_mut(vm)?;
        // Outside its snapshots, a replica has only parts of a pass, and an unfinished revert only parts of a copy.
        let has_own_data = !known.is_replica() && !known.revert_copies_disks();
        let before = std::mem::replace(&mut known.disks, disks);
        if (before.iter().map(|it| it.id)).eq(known.disks.iter().map(|it| it.id)) {
            return Ok(());
        }
        let mut left = Vec::new();
        for (number, disk) in before.iter().enumerate() {
            if known.disks.iter().all(|it| it.id != disk.id) && !known.detach(number, disk) {
                left.push(disk.clone());
            }
        }
        known.renumber_snapshots(&before);
        known.delete_trackers();
        known.request_preparation();
        known.defined = entry.index;
        let known = known.clone();
        self.leave_files_of(entry, &known, &left, has_own_data);
        self.take_snapshots_at_rest(entry.at_ms, vm);
        Ok(())
    }

    /// Gives a stopped VM the disks of a snapshot, in their order and with their sizes. The caller requests the revert.
    pub(in crate::replicated::apply) fn restore_disks(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        id: SnapshotId,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let since = self.token_last.next().ok_or(Rejection::TokensUsedUp)?;
        let snapshot = self.wanted_snapshot(vm, id)?;
        let mut disks = known.at_snapshot(snapshot).disks;
        for (index, disk) in disks.iter_mut().enumerate() {
            let present = snapshot
                .disk_number(index)
                .and_then(|it| known.disks.get(it));
            if present.is_none_or(|it| it.size_bytes != disk.size_bytes) {
                let id = DiskId::of(entry.index, index);
                *disk = Disk {
                    id,
                    path: self.file_name(disk.volume, own_file(&known.name, id)),
                    made: false,
                    image: None,
                    grown_under: None,
                    backing: None,
                    since,
                    ..disk.clone()
                };
            }
        }
        // A user's revert keeps the firmware, which may have changed since.
        let is_nvram = |it: &&Disk| it.bus == Bus::Nvram;
        if known.spec.boot.pc().is_some_and(QemuConfig::has_nvram)
            && !disks.iter().any(|it| it.bus == Bus::Nvram)
        {
            disks.extend(known.disks.iter().find(is_nvram).cloned());
        }
        let is_same = (disks.iter().map(|it| it.id)).eq(known.disks.iter().map(|it| it.id));
        self.set_disks(entry, vm, disks)?;
        // A cancellation could not bring the detached disks back.
        self.vm_mut(vm)?.revert_begun |= !is_same;
        Ok(())
    }

    /// Refuses a user's revert that would replace disks on which something else relies.
    pub(super) fn check_disks_can_return(
        &self,
        vm: &Vm,
        snapshot: &Snapshot,
    ) -> Result<(), Rejection> {
        let name = &vm.name;
        if vm.at_snapshot(snapshot).disks == vm.disks {
            return Ok(());
        }
        let mut operations = self.open_operations();
        if let Some(why) = self.disk_doubt(vm).or_else(|| self.record_doubt(vm)) {
            bad(why)
        } else if let Some(other) = operations.find(|it| it.task.vm() == Some(vm.id)) {
            bad(text!(OperationBusy, other = other.id, subject = name))
        } else if vm.is_being_copied() {
            bad(text!(DisksBeingCopied, vm = name))
        } else if self.preparation_runner(vm).is_some() {
            bad(text!(VmBusy, vm = name, doing = text!(BusyPreparing)))
        } else if vm.pending.is_some() {
            bad(text!(DeviceChangesPending, name))
        } else {
            Ok(())
        }
    }
}
