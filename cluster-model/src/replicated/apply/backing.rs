//! Decides which disks are [backed](crate::replicated::state::Backing) by an image, and tracks their block maps.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::Applied;
use super::Entry;
use super::specs::{bad, file_name_is_plain};
use crate::feature_levels::BACKED_DISKS;
use crate::feature_levels::FILE_RECORDS;
use crate::ids::{DiskId, Name, Token, VmId, VolumeId};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    Backing, Bus, ClusterState, DiskSource, DiskSpec, ImageKind, Leftover, Vm, VmSpec, Volume,
    split_map_path,
};
use crate::text::text;

/// The users of an image that a refusal names. It counts the others.
const NAMED_MAX: usize = 8;

impl ClusterState {
    /// Returns the backing of a disk that joins a VM. Without one, a disk from an image is copied before the VM runs.
    pub(super) fn backing_for(
        &self,
        spec: &VmSpec,
        (disk, volume): (&DiskSpec, &Volume),
        field: &str,
    ) -> Result<Option<Box<Backing>>, Rejection> {
        if self.level < BACKED_DISKS || volume.is_device() {
            return Ok(None);
        }
        if split_map_path(&disk.path).is_some() {
            return bad(field, text!(PathIsBlockMap, path = disk.path));
        }
        let backing = match &disk.source {
            DiskSource::Blank | DiskSource::Copied(_) => None,
            DiskSource::Existing => match self.kept_backing(disk, volume) {
                Ok(backing) => backing,
                Err(problem) => return bad(field, problem),
            },
            DiskSource::Image(_) if self.settings.full_copies => None,
            DiskSource::Image(image) => self.new_backing(spec, disk, volume, image).ok(),
            DiskSource::Linked(image) => match self.new_backing(spec, disk, volume, image) {
                Ok(backing) => Some(Backing {
                    linked: true,
                    ..backing
                }),
                Err(problem) => return bad(field, text!(CannotLink, image, problem)),
            },
        };
        Ok(backing.map(Box::new))
    }

    /// Requests full copies for those new disks of a stopped VM that could not be filled before its start.
    ///
    /// The command carries this choice. A later decision could mistake the empty file of an interrupted start for
    /// the copy.
    pub fn copy_unfillable_disks(&self, disks: &mut [DiskSpec]) {
        for disk in disks {
            let volume = self.volume_named(&disk.volume);
            if self.level >= BACKED_DISKS
                && volume.is_some_and(|it| !it.is_device() && !it.allows_stopped_fill())
                && let DiskSource::Image(image) = &disk.source
                && Name::new(image).is_ok_and(|name| self.images.contains_key(&name))
            {
                disk.source = DiskSource::Copied(image.clone());
            }
        }
    }

    /// Returns the backing of a new disk, or the reason that the image must be copied.
    fn new_backing(
        &self,
        spec: &VmSpec,
        disk: &DiskSpec,
        volume: &Volume,
        image: &str,
    ) -> Result<Backing, String> {
        let known = Name::new(image).ok();
        let known = known.and_then(|name| self.images.get_key_value(&name));
        let found = known.and_then(|(name, image)| {
            let backing = Backing::of(name, image, false)?;
            Some((backing, self.volumes.get(&image.volume)?))
        });
        let Some((backing, source)) = found else {
            return Err(text!(LinkNeedsImage).into());
        };
        // The image must not keep the VM from any node that could otherwise run it.
        let is_as_reachable = source.nodes.is_empty()
            || (!volume.nodes.is_empty() && volume.nodes.is_subset(&source.nodes));
        let map = backing.map_path(&disk.path);
        if spec.boot.pc().is_none() || disk.bus == Bus::Nvram {
            Err(text!(LinkNeedsQemu).into())
        } else if !is_as_reachable {
            Err(text!(
                LinkNeedsReach,
                source = source.name,
                volume = volume.name
            ))
        } else if !file_name_is_plain(&map)
            || self.leftovers.contains_key(&Leftover::key(volume.id, &map))
        {
            Err(text!(LinkNeedsMapName, map))
        } else {
            Ok(backing)
        }
    }

    /// Returns the backing of a kept file. An adopted file has none on record, but its map's name identifies the image.
    fn kept_backing(&self, disk: &DiskSpec, volume: &Volume) -> Result<Option<Backing>, String> {
        let kept = self.leftovers.get(&Leftover::key(volume.id, &disk.path));
        if let Some(backing) = kept.and_then(|file| file.backing.as_deref()) {
            return self
                .lost_image(&disk.path, backing)
                .map_or(Ok(Some(backing.clone())), Err);
        }
        let Some((map, digest)) = self.adopted_map(volume.id, &disk.path) else {
            return Ok(None);
        };
        let images = (self.images.iter())
            .filter(|(_, image)| image.kind == ImageKind::Disk && image.fault.is_none());
        // A link would keep a deleted image forever.
        let mut images =
            images.filter_map(|(name, image)| Backing::of(name, image, !image.is_retired(name)));
        let found = images.find(|it| {
            it.digest == digest
                && it.image_bytes <= disk.size_bytes
                && it.map_bytes() == map.size_bytes
        });
        match found {
            Some(backing) => Ok(Some(backing)),
            None => Err(text!(AdoptedDiskNeedsImage, path = disk.path, digest)),
        }
    }

    /// Explains that the cluster lacks the image of the disk file `path`, if it does.
    pub(super) fn lost_image(&self, path: &str, backing: &Backing) -> Option<String> {
        let is_lost = self.level >= FILE_RECORDS && !self.images.contains_key(&backing.image);
        is_lost.then(|| text!(AdoptedDiskNeedsImage, path, digest = backing.digest))
    }

    /// Treats a backed file as complete, on an administrator's word.
    pub(super) fn forget_map(
        &mut self,
        entry: &Entry<'_>,
        volume: VolumeId,
        path: &str,
    ) -> Applied {
        if let Some(vm) = self.disk_user(volume, path) {
            if vm.ownership.owner.is_some() {
                return bad("file", text!(VmNotStopped, name = vm.name));
            }
            let mut disks = vm.disks.iter();
            if let Some(disk) = disks.find(|it| it.made && it.volume == volume && it.path == path) {
                self.forget_backing(entry, vm.id, disk.id)?;
            }
        } else if let Some(file) = self.leftovers.get_mut(&Leftover::key(volume, path)) {
            let backed = file.clone();
            if file.backing.take().is_some() {
                self.leave_map_of(&backed, entry.at_ms);
            }
        }
        Ok(Outcome::Nothing)
    }

    /// Gives stale disks and kept files the backings that a comparison has found.
    pub(super) fn adopt_backings(&mut self, volume: VolumeId, found: &BTreeMap<String, Backing>) {
        for (path, backing) in found {
            let images = self
                .images
                .iter()
                .filter(|(_, it)| it.kind == ImageKind::Disk);
            let mut images =
                images.filter_map(|(name, it)| Backing::of(name, it, !it.is_retired(name)));
            let backing = Box::new(
                images
                    .find(|it| backing.accepts(it))
                    .unwrap_or_else(|| backing.clone()),
            );
            let user = self
                .disk_user(volume, path)
                .filter(|vm| vm.stale.is_some())
                .map(|vm| vm.id);
            let disks = user
                .and_then(|vm| self.vms.get_mut(&vm))
                .into_iter()
                .flat_map(|vm| &mut vm.disks);
            for disk in disks.filter(|it| it.volume == volume && it.path == *path) {
                disk.backing = Some(backing.clone());
            }
            self.leftovers
                .remove(&Leftover::key(volume, &backing.map_path(path)));
            self.leftovers
                .entry(Leftover::key(volume, path))
                .and_modify(|it| it.backing = Some(backing));
        }
    }

    /// Makes a filled disk independent of its image, and schedules its map for deletion.
    pub(super) fn forget_backing(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        disk: DiskId,
    ) -> Result<(), Rejection> {
        let known = self.vm_mut(vm)?;
        let of = known.name.to_string();
        let filled = known.disks.iter_mut().find(|it| it.id == disk);
        let filled = filled.and_then(|it| Some((it.backing.take()?, it.clone())));
        if let Some((backing, disk)) = filled {
            let file = (disk.volume, disk.path.as_str(), disk.since);
            self.leave_map(file, &backing, (of, entry.at_ms));
        }
        Ok(())
    }

    /// Schedules the map of the disk file `path` for deletion.
    fn leave_map(
        &mut self,
        (volume, path, since): (VolumeId, &str, Token),
        backing: &Backing,
        (of, at_ms): (String, u64),
    ) {
        let map = Leftover {
            volume,
            path: backing.map_path(path),
            size_bytes: backing.map_bytes(),
            of,
            since,
            token: self.token_last,
            at_ms,
            keep: false,
            trash: None,
            retained: None,
            tags: Default::default(),
            backing: None,
        };
        self.leftovers.insert(Leftover::key(volume, &map.path), map);
    }

    /// Schedules the map of a deleted file for deletion. Until now, a restore or an adoption could have needed it.
    pub(super) fn leave_map_of(&mut self, gone: &Leftover, at_ms: u64) {
        if let Some(backing) = &gone.backing {
            let file = (gone.volume, gone.path.as_str(), gone.since);
            self.leave_map(file, backing, (gone.of.clone(), at_ms));
        } else if self.level >= BACKED_DISKS
            && let Some((map, _)) = self.adopted_map(gone.volume, &gone.path)
        {
            let key = Leftover::key(map.volume, &map.path);
            (self.leftovers.entry(key)).and_modify(|it| (it.keep, it.trash) = (false, None));
        }
    }

    /// Records the kept files that a lost log has attached and filled. `listed` has them, but not their maps.
    pub(super) fn forget_completed_backings(
        &mut self,
        volume: VolumeId,
        listed: &BTreeSet<String>,
    ) {
        for file in self.leftovers.values_mut() {
            if file.volume == volume && file.trash.is_none() && listed.contains(&file.path) {
                (file.backing).take_if(|it| !listed.contains(&it.map_path(&file.path)));
            }
        }
    }

    /// Refuses to keep or delete a map apart from its disk, which would then count as complete.
    pub(super) fn check_not_a_map(&self, volume: VolumeId, path: &str) -> Result<(), Rejection> {
        let Some((disk, _)) = split_map_path(path).filter(|_| self.level >= BACKED_DISKS) else {
            return Ok(());
        };
        let owner = self.leftovers.get(&Leftover::key(volume, disk));
        let needs_it = self.adopted_map(volume, disk).is_some()
            || self.leftover_with_map(volume, path).is_some();
        if needs_it && owner.is_some_and(|it| it.keep) {
            bad("file", text!(FileIsBlockMap, path, disk))
        } else {
            Ok(())
        }
    }

    /// Explains why an image cannot be deleted, if adopted disks, or others that `counts` selects, need its blocks.
    pub(super) fn image_backs_disks(
        &self,
        name: &Name,
        counts: fn(&Backing) -> bool,
    ) -> Option<String> {
        let users = self.image_users(name, counts)?;
        Some(text!(ImageBacksDisks, name, users))
    }

    /// Lists the remedy for each VM and file that [`ClusterState::image_backs_disks`] counts; `None` if there are none.
    pub(super) fn image_users(&self, name: &Name, counts: fn(&Backing) -> bool) -> Option<String> {
        let own = Backing::of(name, self.images.get(name)?, false)?;
        let is_it =
            |backing: Option<&Backing>| backing.is_some_and(|it| it.image == *name && counts(it));
        let mut users = Vec::new();
        for vm in self.vms.records() {
            let mut moved = vm.left_behind.iter().filter(|file| file.keep);
            let current = vm.disks.iter().filter_map(|disk| disk.backing.as_deref());
            let current: Vec<&Backing> = current.filter(|it| is_it(Some(*it))).collect();
            if current.iter().any(|it| it.linked) || moved.any(|it| is_it(it.backing.as_deref())) {
                users.push(text!(BackedVm, vm = vm.name));
            } else if !current.is_empty() {
                users.push(self.fill_remedy(vm));
            } else if (vm.reserved_disks()).any(|disk| is_it(disk.backing.as_deref())) {
                users.push(text!(BackedPendingDisk, vm = vm.name));
            } else if (vm.detached_disks()).any(|disk| is_it(disk.backing.as_deref())) {
                users.push(text!(BackedDetachedDisk, vm = vm.name));
            }
        }
        for file in self.leftovers.values().filter(|file| file.keep) {
            let adopted = split_map_path(&file.path).filter(|(_, digest)| *digest == own.digest);
            let path = match adopted.filter(|_| self.level >= BACKED_DISKS) {
                Some((disk, _)) => disk,
                None if is_it(file.backing.as_deref()) => file.path.as_str(),
                None => continue,
            };
            let volume = self.volume_label(file.volume);
            users.push(match self.trashed(file.volume, path) {
                Some(_) => text!(BackedTrashedFile, path, volume),
                None => text!(BackedKeptFile, path, volume),
            });
        }
        if users.len() > NAMED_MAX {
            let count = users.split_off(NAMED_MAX).len();
            users.push(text!(BackedOthers, count));
        }
        (!users.is_empty()).then(|| users.join("; "))
    }

    /// Explains how a VM's unfilled disks stop reading their image.
    fn fill_remedy(&self, vm: &Vm) -> String {
        if vm.ownership.owner.is_some() || self.preparing_node(vm).is_some() {
            text!(BackedFillingVm, vm = vm.name)
        } else {
            text!(BackedStoppedVm, vm = vm.name)
        }
    }
}
