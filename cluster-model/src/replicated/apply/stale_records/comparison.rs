//! Compares the listing of a volume with the records that wait for it.

use crate::feature_levels::COMPARED_RECORDS;
use crate::ids::VolumeId;
use crate::replicated::command::Command;
use crate::replicated::state::{
    ClusterState, Comparison, DefinedDisk, Disk, DiskChanges, Vm, VolumeListing,
};

impl ClusterState {
    /// The command that reports an unmeasured volume's listing, which must have been read after this state.
    pub fn compare_volume(&self, volume: VolumeId, listing: &VolumeListing) -> Command {
        let sizes = listing.files.iter();
        let sizes = sizes.map(|(path, (size_bytes, _))| (path.clone(), *size_bytes));
        let mut command = self.measurement(volume, sizes.collect());
        if self.level >= COMPARED_RECORDS
            && let Command::VolumeMeasured { comparison, .. } = &mut command
        {
            *comparison = Some(self.comparison(volume, listing));
        }
        command
    }

    fn comparison(&self, volume: VolumeId, listing: &VolumeListing) -> Comparison {
        let waits = |vm: &&Vm| vm.unchecked_volumes().any(|other| other == volume);
        let vms = self.vms.values().filter(waits);
        // The files of an unfinished import exist before they are complete.
        let arrived = (vms.clone()).filter(|vm| self.remotes.import_of(vm.id).is_none());
        let created = arrived
            .flat_map(|vm| &vm.disks)
            .filter(|disk| !disk.made || disk.backing.is_some())
            .filter(|disk| is_listed(disk, volume, listing));
        let created = created.flat_map(|disk| {
            let map = disk.map_file().map(|map| map.path);
            let map = map.filter(|path| listing.files.contains_key(path));
            std::iter::once(disk.path.clone()).chain(map)
        });
        let kept = self.leftovers.values().filter(|file| file.volume == volume);
        let kept = kept.filter_map(|file| {
            let map = file.backing.as_ref()?.map_path(&file.path);
            Some([file.path.clone(), map])
        });
        let kept = kept.flatten().filter(|it| listing.files.contains_key(it));
        let unclaimed = vms.clone().filter(|vm| is_unclaimed(vm, volume, listing));
        let changed = vms.map(|vm| (vm.id, self.disk_changes(vm, volume, listing)));
        Comparison {
            as_of: self.applied,
            created: created.chain(kept).collect(),
            changed: changed.filter(|(_, it)| !it.is_empty()).collect(),
            unclaimed: unclaimed.map(|vm| vm.id).collect(),
        }
    }

    /// Compares a VM's disks with its stored definition. A disk that has no file holds no data, and is ignored.
    fn disk_changes(&self, vm: &Vm, volume: VolumeId, listing: &VolumeListing) -> DiskChanges {
        let Some(defined) = listing.definitions.get(&vm.uuid()) else {
            return DiskChanges::default();
        };
        let volume_of = |disk: &DefinedDisk| {
            let mut volumes = self.volumes.values();
            volumes.find(|it| it.uuid == disk.volume_uuid)
        };
        let is_on = |disk: &DefinedDisk, id| volume_of(disk).is_some_and(|it| it.id == id);
        let is_same =
            |one: &DefinedDisk, other: &Disk| one.path == other.path && is_on(one, other.volume);
        let wanted = vm.wanted().disks;
        let is_defined = |known: &Disk| defined.iter().any(|disk| is_same(disk, known));
        // Another cluster may have written the definition. It lists its own copy of a disk in that disk's place.
        let is_copy = |at: usize| {
            self.is_shared(volume)
                && defined.get(at).is_some_and(|it| volume_of(it).is_none())
                && (wanted.get(at)).is_some_and(|it| it.volume != volume && !is_defined(it))
        };
        let added = defined.iter().enumerate().filter(|&(at, disk)| {
            let has_file = if is_on(disk, volume) {
                listing.files.contains_key(&disk.path)
            } else {
                disk.made
            };
            has_file && !is_copy(at) && !vm.reserved_disks().any(|known| is_same(disk, known))
        });
        let added = added.map(|(_, disk)| {
            let name = volume_of(disk).map_or(disk.volume_name.as_str(), |it| it.name.as_str());
            format!("{name}:{}", disk.path)
        });
        let removed = wanted.iter().enumerate().filter(|&(at, known)| {
            (known.made || is_listed(known, volume, listing)) && !is_defined(known) && !is_copy(at)
        });
        let removed =
            removed.map(|(_, it)| format!("{}:{}", self.volume_label(it.volume), it.path));
        DiskChanges {
            added: added.collect(),
            removed: removed.collect(),
        }
    }
}

/// Whether the VM has unknown tokens, and its files on this volume are as its record left them.
fn is_unclaimed(vm: &Vm, volume: VolumeId, listing: &VolumeListing) -> bool {
    let mut disks = vm.disks.iter().filter(|disk| disk.volume == volume);
    vm.unheard.is_some_and(|unknown| {
        disks.all(|disk| match listing.files.get(&disk.path) {
            Some((_, token)) => (disk.since..=unknown.above).contains(token),
            None => !disk.made,
        })
    })
}

/// Whether the volume has this disk's file. A file with an older token is another disk of the same name.
fn is_listed(disk: &Disk, volume: VolumeId, listing: &VolumeListing) -> bool {
    let file = listing.files.get(&disk.path);
    disk.volume == volume && file.is_some_and(|(_, token)| *token >= disk.since)
}
