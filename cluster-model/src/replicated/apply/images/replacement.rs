//! Gives an image another file with the same contents, and registers files that were images before.

use super::{bad, unknown};
use crate::feature_levels::FILE_RECORDS;
use crate::ids::{Name, NodeId, Token, VmId, VolumeId};
use crate::replicated::apply::{Applied, Entry};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    Backing, ClusterState, Disk, Image, ImageFault, ImageKind, Leftover, NodeRole, Vm,
};
use crate::text::text;

impl Image {
    /// Explains the image's fault, if it has one.
    pub(crate) fn repair_advice(&self, name: &str) -> Option<String> {
        let fault = self.fault?.as_str();
        Some(text!(ImageNeedsRepair, name, fault, path = self.path))
    }
}

impl ClusterState {
    /// Whether an import under the image's name may replace its file.
    fn needs_repair(&self, image: &Image) -> bool {
        self.level >= FILE_RECORDS
            && image.content.is_some()
            && (image.fault.is_some() || self.is_unreachable(image.volume))
    }

    /// Checks an import, which creates an image or repairs one.
    pub(in crate::replicated::apply) fn check_import(
        &self,
        (name, kind): (&Name, ImageKind),
        volume: VolumeId,
        size_bytes: u64,
    ) -> Result<(), Rejection> {
        if self
            .images
            .get(name)
            .is_some_and(|it| self.needs_repair(it))
        {
            self.check_destination(name, volume).map(drop)
        } else {
            self.check_new_image((name, kind), volume, size_bytes, None)
        }
    }

    /// Checks an import that a node receives without an operation.
    pub(super) fn check_upload(
        &self,
        (name, kind): (&Name, ImageKind),
        volume: VolumeId,
        size_bytes: u64,
        through: NodeId,
    ) -> Result<(), Rejection> {
        if self
            .images
            .get(name)
            .is_some_and(|it| self.needs_repair(it))
        {
            self.check_destination(name, volume)?;
            self.check_image_file(kind, volume, size_bytes, Some(through))
        } else {
            self.check_new_image((name, kind), volume, size_bytes, Some(through))
        }
    }

    /// Gives the file of a complete upload, whose record is `hidden`, to the image that it repairs.
    pub(super) fn complete_repair(
        &mut self,
        entry: &mut Entry<'_>,
        hidden: &Name,
        image: Image,
    ) -> Applied {
        let name = image.original_name(hidden);
        self.check_import((&name, image.kind), image.volume, image.size_bytes)?;
        let outcome = self.install_image(entry, &name, image)?;
        self.images.remove(hidden);
        Ok(outcome)
    }

    fn readers_of<'s>(&'s self, image: &'s Image) -> impl Iterator<Item = &'s Vm> {
        self.vms
            .records()
            .filter(move |vm| self.images_of(vm).any(|it| it == image))
    }

    /// A VM whose monitor or preparation may have the image's file open.
    fn active_reader<'s>(&'s self, image: &'s Image) -> Option<&'s Vm> {
        self.readers_of(image).find(|vm| {
            vm.ownership.owner.or(self.preparation_runner(vm)).is_some()
                || self.open_migration(vm.id).is_some()
        })
    }

    /// Checks that the image can be on that volume without taking a node away from a VM, and returns the image.
    fn check_destination(&self, name: &Name, volume: VolumeId) -> Result<&Image, Rejection> {
        let image = self.images.get(name).filter(|it| it.content.is_some());
        let image = image.ok_or_else(|| unknown("image", name))?;
        self.check_image_file(image.kind, volume, image.size_bytes, None)?;
        for node in self
            .nodes
            .values()
            .filter(|it| it.role != NodeRole::Witness)
        {
            let reaches =
                |id: VolumeId| self.volumes.get(&id).is_some_and(|it| it.reaches(node.id));
            if reaches(image.volume)
                && !reaches(volume)
                && let Some(vm) = self
                    .readers_of(image)
                    .find(|vm| vm.disks.iter().all(|it| reaches(it.volume)))
            {
                return bad(text!(
                    ImageOutOfReach,
                    name,
                    vm = vm.name,
                    node = node.name,
                    volume = self.volume_label(volume)
                ));
            }
        }
        Ok(image)
    }

    /// Checks that an image can move now, and returns its size.
    pub(in crate::replicated::apply) fn check_image_move(
        &self,
        name: &Name,
        volume: VolumeId,
    ) -> Result<u64, Rejection> {
        let image = self.check_destination(name, volume)?;
        if image.is_retired(name) {
            return Err(unknown("image", name));
        }
        if let Some(advice) = image.repair_advice(name.as_str()) {
            return bad(advice);
        }
        if image.volume == volume {
            return bad(text!(
                ImageAlreadyThere,
                name,
                volume = self.volume_label(volume)
            ));
        }
        match self.active_reader(image) {
            Some(vm) => bad(text!(ImageIsOpen, name, vm = vm.name)),
            None => Ok(image.size_bytes),
        }
    }

    /// Records a complete file as an image. It replaces the file of an existing one only if the contents are the same.
    pub(in crate::replicated::apply) fn install_image(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        mut image: Image,
    ) -> Applied {
        let Some(content) = image.content.take() else {
            return bad(text!(ImageLacksChecksum));
        };
        if let Some(old) = self.images.get(name).cloned() {
            if (old.content, old.size_bytes) != (Some(content), image.size_bytes) {
                return bad(text!(ImageDiffers, name));
            }
            let keep = old.fault != Some(ImageFault::Missing) && self.active_reader(&old).is_some();
            self.leave_image(entry, name, keep)?;
            image.kind = old.kind;
        }
        let token = image.token;
        self.images.insert(name.clone(), image);
        self.complete_image(entry, name, token, content)
    }

    /// Registers an unused file as an image. If another image has the name, the file's token is appended to it.
    pub(in crate::replicated::apply) fn adopt_image(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        image: Image,
    ) -> Applied {
        let (volume, token) = (image.volume, image.token);
        if !self.is_adoptable(volume, &image.path) {
            return bad(text!(
                FileMayBeGone,
                path = image.path,
                name = self.volume_label(volume)
            ));
        }
        if token.0 >= Token::LIMIT {
            return Err(Rejection::TokensUsedUp);
        }
        let name = match self.images.get(name) {
            Some(other) if other.content != image.content || !self.needs_repair(other) => {
                let numbered = Name::new(format!("{:.40}-{token}", name.as_str()));
                numbered.or_else(|error| bad(error.to_string()))?
            }
            _ => name.clone(),
        };
        self.check_import((&name, image.kind), volume, image.size_bytes)?;
        let key = Leftover::key(volume, &image.path);
        let outcome = self.install_image(entry, &name, image)?;
        self.leftovers.remove(&key);
        // No VM may ever receive the image's token.
        self.token_last = self.token_last.max(token);
        Ok(outcome)
    }

    /// Gives a new image to the disks that need its contents, and whose own image is unknown, missing, or retired and damaged.
    pub(in crate::replicated::apply) fn replace_lost_images(
        &mut self,
        entry: &Entry<'_>,
        name: &Name,
    ) {
        let image = self.images.get(name).filter(|it| {
            self.level >= FILE_RECORDS && it.kind == ImageKind::Disk && it.fault.is_none()
        });
        let Some(new) = image.and_then(|it| Backing::of(name, it, false)) else {
            return;
        };
        let (mut lost, mut retired) = (Vec::new(), Vec::new());
        for (name, old) in &self.images {
            let is_missing = old.fault == Some(ImageFault::Missing);
            let is_replaced = old.fault.is_some()
                && old.is_retired(name)
                && Backing::of(name, old, false).is_some_and(|it| it.accepts(&new));
            if is_replaced {
                retired.push((
                    name.clone(),
                    !is_missing && self.active_reader(old).is_some(),
                ));
            }
            if is_missing || is_replaced {
                lost.push(name.clone());
            }
        }
        self.change_backings(|backing| {
            if backing.accepts(&new)
                && (Backing::reserves(&backing.image) || lost.contains(&backing.image))
            {
                (backing.image, backing.image_bytes) = (name.clone(), new.image_bytes);
            }
        });
        for (name, keep) in retired {
            // If too many files await deletion, `release_retired_images` repeats this.
            let _ = self.leave_image(entry, &name, keep);
        }
    }

    /// Explains why a fill must not copy from the image of a VM's disk. Show the reason with [`crate::worded`].
    pub fn fill_source_fault(&self, vm: VmId, disk: &Disk) -> Option<String> {
        let (vm, name) = (self.vms.get(&vm)?, &disk.backing.as_ref()?.image);
        let image = self.images.get(name)?;
        let started = vm.pc().map_or(vm.ownership.since, |_| vm.started);
        // A repair does not change the file that a monitor has open.
        let reads_damaged = vm.ownership.owner.is_some()
            && self.deletions().any(|(file, trashed)| {
                trashed.deletion > started
                    && file
                        .deleted_image()
                        .is_some_and(|(_, old)| old.fault.is_some() && old.content == image.content)
            });
        let name = image.original_name(name);
        image
            .repair_advice(name.as_str())
            .or_else(|| reads_damaged.then(|| text!(DamagedImageIsOpen, name, vm = vm.name)))
    }
}
