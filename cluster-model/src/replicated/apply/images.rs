//! Applies the commands that import and delete images.
//!
//! ```text
//!  Begin ─► importing ─► complete ─► deleted, if no VM still needs the image
//!               ├ cancelled, or the importing node is lost ─► file awaits deletion
//!               └ imported as a disk ─► file kept until a VM attaches it
//! ```

mod replacement;
mod retired;

use super::{Applied, Entry, name_taken};
use crate::feature_levels::FILE_RECORDS;
use crate::feature_levels::OPTIONAL_CDS;
use crate::ids::{Name, NodeId, Token, VolumeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::limits::{DISK_BYTES, FIRMWARE_BYTES_MAX, SECTOR_BYTES};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::ImageFault;
use crate::replicated::state::{Backing, TrashOrigin, Trashed};
use crate::replicated::state::{
    Bus, ClusterState, Image, ImageChange, ImageKind, LEFTOVERS_MAX, Leftover, Liveness,
    QemuConfig, Vm, Volume,
};
use crate::replicated::trust::Sha256;
use crate::text::text;

const IMAGES_MAX: usize = 1_000;

fn bad<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::BadSpec {
        field: "image".into(),
        problem: problem.into(),
    })
}

fn unknown(kind: &str, what: impl ToString) -> Rejection {
    Rejection::Unknown {
        kind: kind.into(),
        what: what.to_string(),
    }
}

/// Returns an image's unique file name.
pub(super) fn file_of(name: &Name, token: Token) -> String {
    format!("image-{name}-{token}.raw")
}

impl ClusterState {
    pub(super) fn change_image(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        change: &ImageChange,
    ) -> Applied {
        match change {
            ImageChange::Begin {
                volume,
                size_bytes,
                through,
                kind,
            } => self.begin_image(entry, (name, *kind), *volume, *size_bytes, *through),
            ImageChange::Whole { token, content } => {
                let image = self.importing_image(name, *token)?.clone();
                if self.level >= FILE_RECORDS && image.is_retired(name) {
                    self.complete_repair(
                        entry,
                        name,
                        Image {
                            content: Some(*content),
                            ..image
                        },
                    )
                } else {
                    self.complete_image(entry, name, *token, *content)
                }
            }
            ImageChange::Leave { token, keep } => {
                self.importing_image(name, *token)?;
                self.leave_image(entry, name, *keep)
            }
            ImageChange::Delete => self.delete_image(entry, name),
            ImageChange::Retire => self.retire_image(entry, name),
        }
    }

    fn begin_image(
        &mut self,
        entry: &Entry<'_>,
        (name, kind): (&Name, ImageKind),
        volume: VolumeId,
        size_bytes: u64,
        through: NodeId,
    ) -> Applied {
        self.check_upload((name, kind), volume, size_bytes, through)?;
        let token = self.take_token()?;
        let image = Image {
            kind,
            volume,
            path: file_of(name, token),
            size_bytes,
            token,
            through,
            at_ms: entry.at_ms,
            content: None,
            fault: None,
        };
        // A repair has a hidden record until its contents are known.
        let key = if self.images.contains_key(name) {
            self.hidden_name(&image)
                .ok_or_else(|| name_taken("image", name))?
        } else {
            name.clone()
        };
        self.images.insert(key, image);
        Ok(Outcome::Token(token))
    }

    pub(super) fn check_new_image(
        &self,
        (name, kind): (&Name, ImageKind),
        volume: VolumeId,
        size_bytes: u64,
        through: Option<NodeId>,
    ) -> Result<(), Rejection> {
        if self.images.contains_key(name) || (self.level >= FILE_RECORDS && Backing::reserves(name))
        {
            return Err(name_taken("image", name));
        }
        if self.images.len() >= IMAGES_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitImages).into(),
                max: IMAGES_MAX as u64,
            });
        }
        self.check_image_file(kind, volume, size_bytes, through)
    }

    fn check_image_file(
        &self,
        kind: ImageKind,
        volume: VolumeId,
        size_bytes: u64,
        through: Option<NodeId>,
    ) -> Result<(), Rejection> {
        through.map(|node| self.node(node)).transpose()?;
        self.check_not_borrowed(volume)?;
        let there = self.volumes.get(&volume);
        let there = there.ok_or_else(|| unknown("volume", volume))?;
        if there.is_device() {
            return bad(text!(ImageOnDevice, volume = there.name));
        }
        if let Some(node) = through.filter(|node| !there.reaches(*node)) {
            return Err(Rejection::VolumeUnreachable { node, volume });
        }
        if !DISK_BYTES.contains(&size_bytes) || !size_bytes.is_multiple_of(SECTOR_BYTES) {
            return bad(text!(
                InvalidImageSize,
                size_bytes,
                min = DISK_BYTES.start(),
                max = DISK_BYTES.end(),
                sector_bytes = SECTOR_BYTES
            ));
        }
        if kind == ImageKind::Firmware && size_bytes > FIRMWARE_BYTES_MAX {
            return bad(text!(
                FirmwareTooLarge,
                size_bytes,
                firmware_bytes_max = FIRMWARE_BYTES_MAX
            ));
        }
        Ok(())
    }

    /// Finds the image that is being imported with this token.
    fn importing_image(&mut self, name: &Name, token: Token) -> Result<&mut Image, Rejection> {
        let known = self.images.get_mut(name);
        let known = known.filter(|known| known.token == token && known.content.is_none());
        known.ok_or_else(|| unknown("image", name))
    }

    pub(super) fn complete_image(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        token: Token,
        content: Sha256,
    ) -> Applied {
        let at_ms = entry.at_ms;
        let known = self.importing_image(name, token)?;
        known.content = Some(content);
        known.at_ms = at_ms;
        let volume = known.volume;
        let detail = text!(ImageOnVolume, name, volume = self.volume_label(volume));
        let objects = vec![Object::Volume(volume)];
        self.note(entry, Severity::Info, objects, "image.added", detail, None);
        self.replace_lost_images(entry, name);
        Ok(Outcome::Nothing)
    }

    fn leave_image(&mut self, entry: &Entry<'_>, name: &Name, keep: bool) -> Applied {
        if self.leftovers.len() >= LEFTOVERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitUnusedFiles).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        let gone = self.images.remove(name);
        let gone = gone.ok_or_else(|| unknown("image", name))?;
        let origin = TrashOrigin::DeletedImage {
            name: gone.original_name(name),
            image: gone.clone(),
        };
        let is_restorable = self.level >= FILE_RECORDS
            && gone.content.is_some()
            && gone.fault != Some(ImageFault::Missing);
        let mut left = Leftover {
            volume: gone.volume,
            path: gone.path,
            size_bytes: gone.size_bytes,
            of: name.to_string(),
            since: gone.token,
            token: gone.token,
            at_ms: entry.at_ms,
            keep,
            trash: None,
            retained: None,
            tags: Default::default(),
            backing: None,
        };
        left.retained =
            (keep && is_restorable).then(|| Box::new(Trashed::new(entry.index, origin.clone())));
        left.move_to_trash(self.trash_record(entry, origin).filter(|_| is_restorable));
        self.leftovers
            .insert(Leftover::key(left.volume, &left.path), left);
        Ok(Outcome::Nothing)
    }

    fn delete_image(&mut self, entry: &mut Entry<'_>, name: &Name) -> Applied {
        if let Some(why) = self.image_backs_disks(name, |_| true) {
            return bad(why);
        }
        self.check_no_vm_names_image(name)?;
        let volume = match self.images.get(name) {
            Some(known) => known.volume,
            None => return self.give_up_disk(name),
        };
        self.leave_image(entry, name, false)?;
        self.note_image_deleted(entry, name, volume);
        Ok(Outcome::Nothing)
    }

    /// Refuses an image that a VM has yet to create a disk from, or uses as a CD or as firmware.
    fn check_no_vm_names_image(&self, name: &Name) -> Result<(), Rejection> {
        if let Some(vm) = self.to_be_filled_from(name) {
            return bad(text!(ImageNeededByDisk, vm = vm.name, name));
        }
        let reads_it = |vm: &&Vm| {
            let pcs = vm.specs().filter_map(|spec| spec.boot.pc());
            pcs.flat_map(QemuConfig::images).any(|image| image == name)
        };
        if let Some(vm) = self.vms.records().find(reads_it) {
            return bad(text!(ImageInUse, vm = vm.name, name));
        }
        Ok(())
    }

    fn note_image_deleted(&mut self, entry: &mut Entry<'_>, name: &Name, volume: VolumeId) {
        let detail = text!(ImageOnVolume, name, volume = self.volume_label(volume));
        let objects = vec![Object::Volume(volume)];
        let kind = "image.deleted";
        self.note(entry, Severity::Info, objects, kind, detail, None);
    }

    /// Schedules an imported disk that no VM took for deletion.
    fn give_up_disk(&mut self, name: &Name) -> Applied {
        let is_it = |left: &&mut Leftover| {
            left.keep
                && left.of == name.as_str()
                && left.deleted_image().is_none()
                && left.path == file_of(name, left.token)
        };
        let known = self.leftovers.values_mut().find(is_it);
        let known = known.ok_or_else(|| unknown("image", name))?;
        (known.keep, known.trash) = (false, None);
        Ok(Outcome::Nothing)
    }

    fn to_be_filled_from(&self, name: &Name) -> Option<&Vm> {
        let mut vms = self.vms.records();
        vms.find(|vm| {
            let mut unmade = vm.reserved_disks().filter(|disk| !disk.made);
            unmade.any(|disk| disk.image.as_deref() == Some(name.as_str()))
        })
    }

    /// Checks that the image can fill a disk of this size.
    pub(super) fn image_for(&self, name: &str, disk_bytes: u64) -> Result<(), String> {
        let known = Name::new(name).ok();
        let known =
            known.and_then(|name| self.images.get(&name).filter(|it| !it.is_retired(&name)));
        match known {
            None => Err(text!(UnknownDiskImage, name)),
            Some(known) if known.content.is_none() => Err(text!(ImageBeingImported, name)),
            Some(known) if known.size_bytes > disk_bytes => Err(text!(
                ImageLargerThanDisk,
                name,
                size_bytes = known.size_bytes,
                disk_bytes
            )),
            Some(known) => known.repair_advice(name).map_or(Ok(()), Err),
        }
    }

    pub fn image_at(&self, volume: VolumeId, path: &str) -> Option<&Name> {
        let mut images = self.images.iter();
        let found = images.find(|(_, image)| image.volume == volume && image.path == path);
        found.map(|(name, _)| name)
    }

    /// Lists the abandoned imports that `me` should report: its own inactive ones and, on the leader, those of lost or
    /// removed nodes.
    pub fn stranded_images<'s>(
        &'s self,
        me: NodeId,
        leads: bool,
        brings: impl Fn(&Name) -> bool + 's,
    ) -> impl Iterator<Item = (&'s Name, Token)> {
        let is_gone = move |node: NodeId| {
            let known = self.nodes.get(&node);
            known.is_none_or(|node| matches!(node.liveness, Liveness::Lost | Liveness::Quarantined))
        };
        let coming = self.images.iter();
        let coming = coming.filter(|(_, image)| image.content.is_none());
        let stranded = coming.filter(move |(name, image)| {
            if image.through == me {
                !brings(&image.original_name(name))
            } else {
                leads && is_gone(image.through)
            }
        });
        stranded.map(|(name, image)| (name, image.token))
    }

    /// Lists the volumes of the images that a VM needs to create its disks or to run.
    pub fn filled_from<'s>(&'s self, vm: &'s Vm) -> impl Iterator<Item = &'s Volume> {
        self.images_of(vm)
            .filter_map(|image| self.volumes.get(&image.volume))
    }

    fn images_of<'s>(&'s self, vm: &'s Vm) -> impl Iterator<Item = &'s Image> {
        let unmade = vm.disks.iter().filter(|disk| !disk.made);
        let images = unmade.filter_map(|disk| Name::new(disk.image.as_deref()?).ok());
        let backings = vm.disks.iter().filter_map(|disk| disk.backing.as_deref());
        let images = images.chain(backings.map(|backing| backing.image.clone()));
        let images = images.chain(vm.pc().into_iter().flat_map(QemuConfig::images).cloned());
        images.filter_map(|name| self.images.get(&name))
    }

    /// Whether a VM can start while a volume is down, because it boots from a disk and has only CDs there. A confined
    /// monitor cannot open a file in a directory later.
    pub(crate) fn runs_without(&self, vm: &Vm, volume: &Volume) -> bool {
        self.level >= OPTIONAL_CDS
            && volume.kind().is_served()
            && vm.disks.iter().any(|disk| disk.bus != Bus::Nvram)
            && vm.disks.iter().all(|disk| disk.volume != volume.id)
            && self
                .images_of(vm)
                .all(|image| image.volume != volume.id || image.kind == ImageKind::Iso)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::VmId;
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, DiskSource, DiskSpec};
    use crate::testing::{World, disk, hash, name, spec};

    const BYTES: u64 = 1 << 20;
    const THROUGH: NodeId = NodeId(2);

    fn change(change: ImageChange) -> Command {
        Command::Image {
            name: name("debian-12"),
            change,
        }
    }

    fn begin(world: &World) -> Command {
        let volumes = world.state.volumes.keys();
        change(ImageChange::Begin {
            volume: volumes.copied().next().unwrap(),
            size_bytes: BYTES,
            through: THROUGH,
            kind: Default::default(),
        })
    }

    fn comes(world: &mut World) -> Token {
        match world.done(begin(world)) {
            Outcome::Token(token) => token,
            other => panic!("{other:?}"),
        }
    }

    fn whole(token: Token) -> Command {
        change(ImageChange::Whole {
            token,
            content: hash("content"),
        })
    }

    fn create(size_bytes: u64) -> Command {
        Command::CreateVm {
            name: name("web"),
            spec: spec(64),
            disks: vec![DiskSpec {
                source: DiskSource::Image("debian-12".into()),
                size_bytes,
                ..disk("web")
            }],
            desired: Desired::Stopped,
        }
    }

    #[test]
    fn image_stays_until_disks_are_filled() {
        let mut world = World::new(3, 1_024);
        let nowhere = world.refused(create(BYTES));
        assert!(nowhere.to_string().contains("no image"), "{nowhere}");
        let token = comes(&mut world);
        let early = world.refused(create(BYTES));
        assert!(early.to_string().contains("still being"), "{early}");
        world.refused(begin(&world));
        world.refused(whole(Token(token.0 + 1)));
        world.done(whole(token));
        let small = world.refused(create(BYTES / 2));
        assert!(
            small.to_string().contains("more than the disk's"),
            "{small}"
        );
        let vm: VmId = match world.done(create(BYTES)) {
            Outcome::Vm(vm) => vm,
            other => panic!("{other:?}"),
        };
        assert_eq!(world.state.filled_from(world.vm(vm)).count(), 1);
        let needed = world.refused(change(ImageChange::Delete));
        assert!(needed.to_string().contains("web have not been"), "{needed}");
        world.done(Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        });
        world.start(vm, THROUGH);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        world.done(change(ImageChange::Delete));
        let mut left = world.state.leftovers.values();
        assert!(left.all(|left| !left.keep) && world.state.images.is_empty());
    }

    #[test]
    fn abandoned_import_is_deleted() {
        let mut world = World::new(3, 1_024);
        let token = comes(&mut world);
        let stranded = |world: &World, me, leads, brings| {
            let stranded = world.state.stranded_images(me, leads, move |_| brings);
            stranded.count()
        };
        assert_eq!(stranded(&world, THROUGH, false, true), 0);
        assert_eq!(stranded(&world, THROUGH, false, false), 1);
        assert_eq!(stranded(&world, NodeId(1), true, false), 0);
        world.lose(THROUGH);
        assert_eq!(stranded(&world, NodeId(1), true, false), 1);
        assert_eq!(stranded(&world, NodeId(3), false, false), 0);
        world.done(change(ImageChange::Leave { token, keep: false }));
        world.refused(whole(token));
        let token = comes(&mut world);
        world.done(change(ImageChange::Leave { token, keep: true }));
        let mut left: Vec<bool> = world.state.leftovers.values().map(|it| it.keep).collect();
        left.sort_unstable();
        assert_eq!(left, [false, true]);
        world.done(change(ImageChange::Delete));
        assert!(world.state.leftovers.values().all(|left| !left.keep));
        world.refused(change(ImageChange::Delete));
    }
}
