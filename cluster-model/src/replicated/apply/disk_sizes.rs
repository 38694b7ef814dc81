//! Rules for disks that grew after the point to which the cluster was recovered.
//!
//! ```text
//!  recovered ─► every volume is unmeasured ─► a node lists its files ─► larger sizes are adopted
//! ```
//! Until then a monitor refuses a file that is larger than recorded, and a VM that has not run cannot be copied.
//! From level 4 this is one part of the comparison in [`super::stale_records`].
//! Below level 3 the state cannot record a measurement, so the restriction lasts until the VM has run.

use std::collections::BTreeMap;

use super::specs::bad;
use super::{Applied, Entry};
use crate::feature_levels::{COMPARED_RECORDS, LOSSLESS_RECOVERY};
use crate::ids::{LogIndex, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::remotes::Export;
use crate::replicated::state::{ClusterState, Comparison, Disk, Leftover, SnapshotChange, Vm};
use crate::text::text;

impl ClusterState {
    pub(super) fn distrust_disk_sizes(&mut self) {
        let with_files = self.volumes.values().filter(|volume| !volume.is_device());
        self.unmeasured_volumes = with_files.map(|volume| volume.id).collect();
    }

    /// The latest recovery that is still in the event history.
    pub(super) fn last_recovery(&self) -> Option<LogIndex> {
        let mut events = self.events.iter();
        let recovery = events.rfind(|event| event.kind == "cluster.recovered");
        recovery.map(|event| event.index)
    }

    /// Whether the disk's file may hold data beyond the recorded size.
    pub fn may_be_larger(&self, vm: &Vm, disk: &Disk) -> bool {
        if vm.ownership.activated || !disk.made {
            return false;
        }
        if self.level >= COMPARED_RECORDS {
            return vm.unchecked_volumes().any(|volume| volume == disk.volume);
        }
        if self.level >= LOSSLESS_RECOVERY {
            return self.unmeasured_volumes.contains(&disk.volume);
        }
        let is_file = self
            .volumes
            .get(&disk.volume)
            .is_some_and(|volume| !volume.is_device());
        let Some(recovery) = self
            .last_recovery()
            .filter(|index| is_file && vm.id.0 < index.0)
        else {
            return false;
        };
        !self.events.iter().any(|event| {
            event.index > recovery
                && event.kind == "vm.running"
                && event.objects.contains(&Object::Vm(vm.id))
        })
    }

    /// Refuses to snapshot or copy a VM whose recorded disk sizes may be too small.
    pub(super) fn check_sizes(&self, vm: &Vm) -> Result<(), Rejection> {
        let Some(disk) = vm.disks.iter().find(|disk| self.may_be_larger(vm, disk)) else {
            return Ok(());
        };
        let next_step = if self.level >= LOSSLESS_RECOVERY {
            text!(HintReachVolume)
        } else {
            text!(HintStartOrFinalize)
        };
        bad(
            "disks",
            text!(
                SizeUnchecked,
                path = disk.path,
                volume = self.volume_label(disk.volume),
                next_step
            ),
        )
    }

    pub(crate) fn check_sizes_for(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Snapshot {
                vm,
                change: SnapshotChange::Take { .. } | SnapshotChange::TakeTemporary { .. },
            } => self.vms.get(vm).map_or(Ok(()), |vm| self.check_record(vm)),
            _ => Ok(()),
        }
    }

    /// The command that reports a listing of an unmeasured volume: file names and their sizes in bytes.
    pub fn measurement(&self, volume: VolumeId, mut files: BTreeMap<String, u64>) -> Command {
        // The disks of an export may become kept files before this command is applied.
        let exported = self.remotes.exports.values().filter_map(Export::record);
        let disks = self
            .vms
            .records()
            .chain(exported)
            .flat_map(Vm::reserved_disks);
        let disks = disks.map(|disk| (disk.volume, &disk.path, disk.size_bytes));
        let kept = self.leftovers.values();
        let kept = kept.map(|file| (file.volume, &file.path, file.size_bytes));
        let recorded = disks.chain(kept).filter(|(on, ..)| *on == volume);
        let larger = recorded.filter_map(|(_, path, size_bytes)| {
            files
                .remove_entry(path)
                .filter(|(_, real)| *real > size_bytes)
        });
        Command::VolumeMeasured {
            volume,
            larger: larger.collect(),
            comparison: None,
        }
    }

    pub(super) fn volume_measured(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        larger: &BTreeMap<String, u64>,
        comparison: Option<&Comparison>,
    ) -> Applied {
        if !self.unmeasured_volumes.remove(&volume) {
            return Ok(Outcome::Nothing);
        }
        for (path, size_bytes) in larger {
            if let Some(kept) = self.leftovers.get_mut(&Leftover::key(volume, path)) {
                kept.size_bytes = kept.size_bytes.max(*size_bytes);
            }
        }
        if let Some(comparison) = comparison {
            self.adopt_backings(volume, &comparison.backings);
            self.forget_completed_backings(volume, &comparison.created);
            for map in &comparison.deleted_maps {
                self.leftovers.remove(&Leftover::key(volume, map));
            }
        }
        let compared = (self.level >= COMPARED_RECORDS)
            .then(|| self.compare_records(entry, volume, comparison));
        // A lost log may have completed the last fill from a deleted image.
        self.release_retired_images(entry);
        let crashes_max = usize::from(self.settings.crashes_max);
        let mut adopted = Vec::new();
        // A running VM has opened its files at their recorded sizes, and snapshot files are made for one size.
        let can_adopt = |vm: &&mut Vm| {
            !vm.ownership.activated
                && vm.snapshots.iter().all(|snapshot| snapshot.deleted)
                && compared.as_ref().is_none_or(|vms| vms.contains(&vm.id))
        };
        for vm in self.vms.values_mut().filter(can_adopt) {
            let count = adopted.len();
            let pending = vm.pending.iter_mut().flat_map(|pending| &mut pending.disks);
            for disk in vm.disks.iter_mut().chain(pending) {
                let real = larger.get(&disk.path).filter(|_| disk.volume == volume);
                let Some(&real) = real.filter(|real| **real > disk.size_bytes) else {
                    continue;
                };
                let detail = text!(
                    GrewAfterRecovery,
                    path = disk.path,
                    vm = vm.name,
                    size_bytes = disk.size_bytes,
                    real
                );
                adopted.push((vm.id, detail));
                disk.size_bytes = real;
                disk.grows_to = disk.grows_to.filter(|target| *target >= real);
            }
            // Starts that came before the measurement failed because of the size.
            if adopted.len() > count {
                if vm.crashes.len() >= crashes_max && vm.unfenced.is_none() {
                    vm.held = None;
                }
                vm.crashes.clear();
                vm.failed_on.clear();
            }
        }
        for (vm, detail) in adopted {
            let objects = vec![Object::Vm(vm)];
            self.note(
                entry,
                Severity::Warn,
                objects,
                "vm.disk-size-adopted",
                detail,
                None,
            );
        }
        for vm in compared.into_iter().flatten() {
            self.conclude_comparison(entry, vm)?;
        }
        Ok(Outcome::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, VmId};
    use crate::replicated::state::SnapshotKind;
    use crate::testing::{World, name};

    /// A recovered cluster with the VM `db`, whose disk is recorded with 1 MiB.
    fn recovered(level: u32) -> (World, VmId) {
        let mut world = World::new(1, 1_024);
        world.state.level = level;
        let vm = world.running("db", 64, NodeId(1));
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        world.done(Command::Recover {
            gone: Default::default(),
            heir: None,
            leaves_out: 0,
            says: String::new(),
        });
        (world, vm)
    }

    fn snapshot(vm: VmId) -> Command {
        let (name, keeps) = (name("s"), SnapshotKind::Contents);
        let change = SnapshotChange::Take { name, keeps };
        Command::Snapshot { vm, change }
    }

    fn measure(world: &mut World, size_bytes: u64) {
        let files = [("db.raw".to_owned(), size_bytes)].into();
        world.done(world.state.measurement(world.volume(), files));
    }

    #[test]
    fn snapshot_waits_for_measured_size() {
        let (mut world, vm) = recovered(3);
        world.refused(snapshot(vm));
        measure(&mut world, 4 << 20);
        measure(&mut world, 8 << 20);
        assert_eq!(world.vm(vm).disks[0].size_bytes, 4 << 20, "measured once");
        world.done(snapshot(vm));
    }

    #[test]
    fn a_kept_file_gets_its_real_size_too() {
        let (mut world, vm) = recovered(3);
        let keep_disks = true;
        world.done(Command::DeleteVm { vm, keep_disks });
        measure(&mut world, 4 << 20);
        let kept = world.state.leftovers.values().next().unwrap();
        assert_eq!(kept.size_bytes, 4 << 20);
    }

    #[test]
    fn level_2_distrusts_sizes_until_a_run() {
        let (mut world, vm) = recovered(2);
        assert!(world.state.unmeasured_volumes.is_empty());
        assert!(world.state.may_write(&snapshot(vm)).is_err());
        let mut raised = world.clone();
        world.start(vm, NodeId(1));
        world.activate(vm);
        world.lose(NodeId(1));
        assert_eq!(world.state.may_write(&snapshot(vm)), Ok(()));

        raised.done(Command::RaiseLevel { to: 3 });
        measure(&mut raised, 4 << 20);
        assert_eq!(raised.vm(vm).disks[0].size_bytes, 4 << 20);
    }
}
