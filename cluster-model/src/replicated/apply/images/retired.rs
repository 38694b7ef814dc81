//! Keeps a deleted image for as long as unfilled disks read it.
//!
//! Such an image is *retired*: its record and its disks get a new name, which lists omit. The old name is then free, while
//! everything that protects or opens an image's file still finds the record. An upload that repairs an image has such a
//! name too, but no checksum.

use super::{bad, unknown};
use crate::feature_levels::BACKED_DISKS;
use crate::feature_levels::FILE_RECORDS;
use crate::ids::Name;
use crate::ids::VolumeId;
use crate::replicated::apply::{Applied, Entry};
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Backing, image_name_of};
use crate::replicated::state::{ClusterState, Image, ImageChange, ImageKind};

const PREFIX: &str = "deleted-";

impl Image {
    /// The name that the image had before it was retired.
    pub(crate) fn original_name(&self, name: &Name) -> Name {
        image_name_of(&self.path)
            .filter(|_| self.is_retired(name))
            .unwrap_or_else(|| name.clone())
    }

    /// Whether the image was deleted, and remains only for unfilled disks. Every other image's file has the image's name.
    pub fn is_retired(&self, name: &Name) -> bool {
        name.as_str().starts_with(PREFIX) && !self.path.starts_with(&format!("image-{name}-"))
    }
}

impl ClusterState {
    /// Returns the change that deletes an image at the cluster's format level.
    pub fn image_deletion(&self) -> ImageChange {
        if self.level >= BACKED_DISKS {
            ImageChange::Retire
        } else {
            ImageChange::Delete
        }
    }

    pub(super) fn retire_image(&mut self, entry: &mut Entry<'_>, name: &Name) -> Applied {
        let is_read = self.image_backs_disks(name, |_| true).is_some();
        let Some(mut image) = self.images.get(name).filter(|_| is_read).cloned() else {
            return self.delete_image(entry, name);
        };
        if let Some(why) = self.image_backs_disks(name, |backing| backing.linked) {
            return bad(why);
        }
        self.check_no_vm_names_image(name)?;
        let hidden = self.hidden_name(&image);
        let Some(hidden) = hidden.filter(|_| !image.is_retired(name)) else {
            return Err(unknown("image", name));
        };
        self.rename_backings(name, &hidden);
        self.note_image_deleted(entry, name, image.volume);
        // No VM can then take it as a CD or as firmware.
        image.kind = ImageKind::Disk;
        self.images.remove(name);
        self.images.insert(hidden, image);
        Ok(Outcome::Nothing)
    }

    /// Finds a free name under which lists omit the image.
    pub(super) fn hidden_name(&self, image: &Image) -> Option<Name> {
        let numbers = u64::from(image.token.0)..u64::MAX;
        let mut names = numbers.filter_map(|number| Name::new(format!("{PREFIX}{number}")).ok());
        names.find(|it| !self.images.contains_key(it) && image.is_retired(it))
    }

    fn rename_backings(&mut self, old: &Name, new: &Name) {
        self.change_backings(|backing| {
            if backing.image == *old {
                backing.image = new.clone();
            }
        });
    }

    pub(super) fn change_backings(&mut self, change: impl Fn(&mut Backing)) {
        let of_vms = self.vms.values_mut().flat_map(|vm| {
            let pending = vm.pending.iter_mut().flat_map(|it| &mut it.disks);
            let disks = vm.disks.iter_mut().chain(pending);
            let moved = vm.left_behind.iter_mut().map(|file| &mut file.backing);
            disks.map(|disk| &mut disk.backing).chain(moved)
        });
        let of_files = self.leftovers.values_mut().map(|file| &mut file.backing);
        of_vms.chain(of_files).flatten().for_each(|it| change(it));
    }

    /// Whether an image is retired, and only files in the trash read it.
    pub(in crate::replicated::apply) fn serves_only_trash(&self, name: &Name) -> bool {
        let image = &self.images[name];
        if self.level < FILE_RECORDS || !image.is_retired(name) || image.content.is_none() {
            return false;
        }
        let mut emptied = self.clone();
        emptied.leftovers.retain(|_, file| file.trash.is_none());
        emptied.image_users(name, |_| true).is_none()
    }

    /// Forgets the images on a removed volume. The disks that read them wait for an image with the same contents.
    pub(in crate::replicated::apply) fn forget_images_on(&mut self, volume: VolumeId) {
        for (name, image) in self
            .images
            .clone()
            .iter()
            .filter(|(_, it)| it.volume == volume)
        {
            self.images.remove(name);
            if let Some(unknown) =
                Backing::of(name, image, false).and_then(|it| Backing::unknown(&it.digest, 0))
            {
                self.rename_backings(name, &unknown.image);
            }
        }
    }

    /// Schedules the files of the retired images that no disk reads for deletion.
    ///
    /// A disk stops reading its image before its block map is deleted, so checking after each deleted file is enough.
    pub(in crate::replicated::apply) fn release_retired_images(&mut self, entry: &Entry<'_>) {
        let retired = self
            .images
            .iter()
            .filter(|(name, it)| it.is_retired(name) && it.content.is_some());
        let unread = retired.filter(|(name, _)| self.image_backs_disks(name, |_| true).is_none());
        let unread: Vec<Name> = unread.map(|(name, _)| name.clone()).collect();
        for name in unread {
            // If too many files await deletion, the next deleted one repeats this.
            let _ = self.leave_image(entry, &name, false);
        }
    }
}
