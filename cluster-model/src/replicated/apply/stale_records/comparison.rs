//! Compares the listing of a volume with the records that wait for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::COMPARED_RECORDS;
use crate::feature_levels::{FILE_RECORDS, SAFE_DEFAULTS};
use crate::ids::Token;
use crate::ids::VolumeId;
use crate::replicated::command::Command;
use crate::replicated::state::{
    Backing, Contents, FileRecord, FileRecords, Leftover, ListedFiles, split_map_path,
};
use crate::replicated::state::{
    ClusterState, Comparison, DefinedDisk, Disk, DiskChanges, Vm, VolumeListing,
};

impl ClusterState {
    /// The command that reports an unmeasured volume's listing, which must have been read after this state.
    pub fn compare_volume(
        &self,
        volume: VolumeId,
        listing: &VolumeListing,
        records: &FileRecords,
    ) -> Command {
        let sizes = listing.files.iter();
        let sizes = sizes.map(|(path, (size_bytes, _))| (path.clone(), *size_bytes));
        let mut command = self.measurement(volume, sizes.collect());
        if self.level >= COMPARED_RECORDS
            && let Command::VolumeMeasured { comparison, .. } = &mut command
        {
            *comparison = Some(self.comparison(volume, listing, records));
        }
        command
    }

    fn comparison(
        &self,
        volume: VolumeId,
        listing: &VolumeListing,
        records: &FileRecords,
    ) -> Comparison {
        let waits = |vm: &&Vm| vm.unchecked_volumes().any(|other| other == volume);
        let vms = self.vms.records().filter(waits);
        // The files of an unfinished import exist before they are complete.
        let arrived = (vms.clone()).filter(|vm| self.remotes.import_of(vm.id).is_none());
        let disks = arrived
            .flat_map(|vm| &vm.disks)
            .filter(|disk| is_listed(disk, volume, listing));
        let unmade = disks.clone().filter(|disk| !disk.made);
        let mut created: BTreeSet<String> = unmade.map(|disk| disk.path.clone()).collect();
        let kept = self
            .leftovers
            .values()
            .filter(|file| file.volume == volume && listing.files.contains_key(&file.path));
        let kept = kept.map(|it| (&it.path, it.since, it.backing.as_deref()));
        let mut backings = BTreeMap::new();
        for (path, since, known) in disks
            .map(|it| (&it.path, it.since, it.backing.as_deref()))
            .chain(kept)
        {
            let record = records.get(path).filter(|it| it.since >= since);
            let mut found =
                self.found_backing((volume, &listing.files), (path, since, known), record);
            match &found {
                Some(_) if self.level < FILE_RECORDS => found = known.cloned(),
                Some(other) if Some(other) != known => {
                    drop(backings.insert(path.clone(), other.clone()))
                }
                _ => {}
            }
            created.extend(known.or(found.as_ref()).map(|_| path.clone()));
            created.extend(found.map(|it| it.map_path(path)));
        }
        let unclaimed = vms.clone().filter(|vm| is_unclaimed(vm, volume, listing));
        // A scan has taken the disks from the definition, whose volumes may have other UUIDs by now.
        let restored = vms.filter(|vm| !vm.is_recreated());
        let changed = restored.map(|vm| (vm.id, self.disk_changes(vm, volume, listing)));
        Comparison {
            as_of: self.applied,
            created,
            backings,
            deleted_maps: self.deleted_maps(volume, &listing.files, records),
            changed: changed.filter(|(_, it)| !it.is_empty()).collect(),
            unclaimed: unclaimed.map(|vm| vm.id).collect(),
        }
    }

    /// Lists the kept maps that are gone because their disks are complete. Attaching such a disk would adopt its map.
    fn deleted_maps(
        &self,
        volume: VolumeId,
        files: &ListedFiles,
        records: &FileRecords,
    ) -> BTreeSet<String> {
        let is_complete = |map: &Leftover, disk: &str| {
            let record = records.get(disk).filter(|it| it.since >= map.since);
            record.is_some_and(|it| it.contents == Contents::Complete)
        };
        let kept = self.leftovers.values();
        kept.filter(|it| self.level >= FILE_RECORDS && it.volume == volume && it.keep)
            .filter(|it| !files.contains_key(&it.path))
            .filter(|it| split_map_path(&it.path).is_some_and(|(disk, _)| is_complete(it, disk)))
            .map(|it| it.path.clone())
            .collect()
    }

    /// Returns the backing that a file needs according to its volume. `known` is the one in the log.
    fn found_backing(
        &self,
        (volume, files): (VolumeId, &ListedFiles),
        (path, since, known): (&str, Token, Option<&Backing>),
        record: Option<&FileRecord>,
    ) -> Option<Backing> {
        let with_digest = |digest: &str| {
            known
                .filter(|it| it.digest == digest)
                .cloned()
                .or_else(|| Backing::unknown(digest, 0))
        };
        let prefix = format!("{path}.");
        let beside = files
            .range(prefix.clone()..)
            .take_while(|(name, _)| name.starts_with(&prefix));
        let maps = beside.filter_map(|(name, (_, token))| {
            let (_, digest) = split_map_path(name).filter(|(disk, _)| *disk == path)?;
            // The log accounts for the map of a completed fill, and for an adopted one.
            let is_left = self
                .leftovers
                .get(&Leftover::key(volume, name))
                .is_some_and(|it| *token <= it.token);
            let is_current = *token >= since || known.is_some_and(|it| it.digest == digest);
            is_current.then_some((*token, digest, is_left))
        });
        match (maps.max(), record.map(|it| (&it.contents, it.since))) {
            (Some((_, _, true)), _) => known.cloned(),
            // A map that is older than a complete disk was left by another disk of that name.
            (Some((token, ..)), Some((Contents::Complete, created))) if token < created => None,
            (Some((_, digest, _)), _) => with_digest(digest),
            (None, Some((Contents::Complete, _))) => None,
            (None, Some((Contents::Backed(backing), created)))
                if known.is_some() || created > since =>
            {
                with_digest(&backing.digest)
            }
            // Before there were records, a fill ended only by deleting its map.
            (None, _) => known.filter(|_| self.level >= FILE_RECORDS).cloned(),
        }
    }

    /// Compares a VM's disks with its stored definition. A disk that has no file holds no data, and is ignored.
    fn disk_changes(&self, vm: &Vm, volume: VolumeId, listing: &VolumeListing) -> DiskChanges {
        let Some(defined) = listing.definitions.get(&vm.uuid()) else {
            // Nobody may correct a replica's disks, so one whose files have all left must not keep its record. A primary
            // may have become the replica.
            let disks = vm.disks.iter().filter(|it| it.made && it.volume == volume);
            let has_left = self.level >= SAFE_DEFAULTS
                && vm.replica.is_some()
                && !disks.clone().any(|it| is_listed(it, volume, listing));
            let removed = disks.filter(|_| has_left);
            let label = self.volume_label(volume);
            return DiskChanges {
                added: BTreeSet::new(),
                removed: removed.map(|it| format!("{label}:{}", it.path)).collect(),
            };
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
        // A definition on a volume that the record does not use shows that the disks were created.
        let has_moved = vm.disks.iter().all(|disk| disk.volume != volume);
        let removed = wanted.iter().enumerate().filter(|&(at, known)| {
            let has_file = known.made || has_moved || is_listed(known, volume, listing);
            has_file && !is_defined(known) && !is_copy(at)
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
