//! Maps the disk and snapshot files of a VM that another cluster offers to this cluster's volumes.
//!
//! A file either stays on a volume that both clusters share, or is copied under a new name. The offer is untrusted:
//! each file must be inside a volume that the sender may use, and must not already be in use here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::super::super::specs::file_name_is_plain;
use super::super::refuse;
use super::{Arrival, Importer};
use crate::ids::{DiskId, LogIndex, SnapshotId, VolumeId};
use crate::replicated::command::remote::OfferedVolume;
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::snapshots::{SNAPSHOTS_MAX, check_description, snapshot_file};
use crate::replicated::state::{
    Disk, Leftover, Node, Snapshot, SnapshotKind, Vm, Volume, own_file,
};
use crate::text::text;

/// The local volume for each offered one, and whether its files are copied.
type Volumes = BTreeMap<VolumeId, (VolumeId, bool)>;

impl Importer<'_> {
    /// Gives the VM its disks and snapshots, on volumes that `node` reaches.
    pub(super) fn with_files(&self, vm: Vm, node: &Node) -> Result<Arrival, Rejection> {
        let offer = self.offer;
        if offer.disks.len() >= DiskId::EACH as usize || !self.has_valid_snapshots() {
            return refuse(text!(InvalidOfferedDisks));
        }
        let mut arrival = Arrival {
            node: node.id,
            vm,
            copied: BTreeSet::new(),
            sources: BTreeMap::new(),
            mappings: Vec::new(),
            warnings: Vec::new(),
        };
        let mut volumes = Volumes::new();
        for (id, offered) in &offer.volumes {
            let (volume, is_copied) = self.map_volume(offered, node)?;
            let how = if is_copied {
                text!(VolumeCopied)
            } else {
                text!(VolumeShared)
            };
            let mapping = text!(
                VolumeMapped,
                offered = offered.name,
                volume = volume.name,
                how
            );
            arrival.mappings.push(mapping);
            arrival.copied.extend(is_copied.then_some(*id));
            volumes.insert(*id, (volume.id, is_copied));
        }
        for (number, disk) in offer.disks.iter().enumerate() {
            let id = DiskId::of(self.index, number);
            let name = own_file(&arrival.vm.name, id);
            let disk = self.map_file(&mut arrival, &volumes, disk, (id, name))?;
            arrival.vm.disks.push(disk);
        }
        for (offered, number) in offer.snapshots.iter().zip(1..) {
            let snapshot =
                self.map_snapshot(&mut arrival, &volumes, offered, SnapshotId(number))?;
            let vm = &mut arrival.vm;
            vm.reverts_to = vm
                .reverts_to
                .or((offer.reverts_to == Some(offered.id)).then_some(snapshot.id));
            vm.resumes_from = (vm.resumes_from)
                .or((offer.resumes_from == Some(offered.id)).then_some(snapshot.id));
            vm.snapshots.push(snapshot);
        }
        let vm = &mut arrival.vm;
        if let Some(pending) = &mut vm.pending {
            pending.disks.clone_from(&vm.disks);
        }
        let mut paths = BTreeSet::new();
        if !vm
            .files()
            .all(|file| paths.insert((file.volume, &file.path)))
        {
            return refuse(text!(OfferRepeatsFile));
        }
        Ok(arrival)
    }

    fn has_valid_snapshots(&self) -> bool {
        let (disks, snapshots) = (&self.offer.disks, &self.offer.snapshots);
        let is_valid = |snapshot: &Snapshot| {
            let numbered = disks.iter().enumerate();
            let mut files = numbered.filter_map(|(at, disk)| Some((snapshot.file_of(at)?, disk)));
            let count = snapshot.disk_bytes.len();
            let has_its_disks = match snapshot.disk_numbers.first() {
                None => count == disks.len(),
                Some(first) => *first == 0 && snapshot.disk_numbers.len() == count,
            };
            snapshot.keeps == SnapshotKind::Contents
                && has_its_disks
                && snapshot.detached.is_empty()
                && files.clone().count() == count
                && (count..=count + 1).contains(&snapshot.files.len())
                && check_description(&snapshot.description).is_ok()
                && (snapshot.memory.is_none() || snapshot.memory_file().is_some())
                && files.all(|((file, bytes), disk)| {
                    bytes <= disk.size_bytes.min(*limits::DISK_BYTES.end())
                        && file.volume == disk.volume
                        && file.size_bytes >= SnapshotKind::Contents.file_bytes(bytes)
                })
        };
        let is_at_rest = self.offer.reverts_to.or(self.offer.resumes_from).is_none();
        snapshots.len() <= SNAPSHOTS_MAX
            && snapshots.iter().all(is_valid)
            && (is_at_rest || !self.offer.is_live)
    }

    /// Counts the offered volumes that `node` would copy, and those of them that it would copy to one of another name.
    pub(super) fn substitutes(&self, node: &Node) -> (usize, usize) {
        let (mut copied, mut renamed) = (0, 0);
        for offered in self.offer.volumes.values() {
            if let Ok((volume, true)) = self.map_volume(offered, node) {
                copied += 1;
                renamed += usize::from(volume.name != offered.name);
            }
        }
        (copied, renamed)
    }

    fn map_volume(
        &self,
        offered: &OfferedVolume,
        node: &Node,
    ) -> Result<(&Volume, bool), Rejection> {
        let (state, target, name) = (self.state, &self.offer.target, &offered.name);
        let is_same = |volume: &Volume| {
            offered.shared_uuid.as_ref() == Some(&volume.uuid) && state.is_shared(volume.id)
        };
        let allowed = self
            .allowance
            .volumes
            .iter()
            .filter_map(|it| state.volume_named(it));
        let mut allowed = allowed.filter(|volume| !volume.is_device());
        let names = || {
            let names: Vec<&str> = self
                .allowance
                .volumes
                .iter()
                .map(|it| it.as_str())
                .collect();
            names.join(", ")
        };
        if let Some(wanted) = target.volumes.get(name).or(target.default_volume.as_ref()) {
            return match allowed.find(|volume| volume.name == *wanted) {
                Some(volume) => Ok((volume, !is_same(volume))),
                None => refuse(text!(VolumeNotAllowed, wanted, allowed = names())),
            };
        }
        let best = allowed
            .filter(|volume| volume.reaches(node.id))
            .min_by_key(|volume| {
                (
                    !is_same(volume),
                    volume.name != *name,
                    volume.fence,
                    Reverse(volume.size_bytes),
                )
            });
        match best {
            Some(volume) if is_same(volume) => Ok((volume, false)),
            Some(volume) if target.with_storage => Ok((volume, true)),
            _ if !target.with_storage && state.volumes.values().any(is_same) => {
                refuse(text!(VolumeNotAllowedOnNode, name, node = node.name))
            }
            Some(_) => refuse(text!(VolumeNeedsCopy, name)),
            None => refuse(text!(NoAllowedVolume, node = node.name, allowed = names())),
        }
    }

    fn map_snapshot(
        &self,
        arrival: &mut Arrival,
        volumes: &Volumes,
        offered: &Snapshot,
        id: SnapshotId,
    ) -> Result<Snapshot, Rejection> {
        let mut files = Vec::new();
        for (number, file) in offered.files.iter().enumerate() {
            let stem = own_file(&arrival.vm.name, DiskId::of(self.index, number));
            let name = snapshot_file(&stem, id, arrival.vm.ownership.token);
            let new = (DiskId::of(LogIndex(id.0), number), name);
            files.push(self.map_file(arrival, volumes, file, new)?);
        }
        let snapshot = Snapshot {
            id,
            files,
            taken: true,
            deleted: false,
            merge: None,
            claimed_under: None,
            // Its schedule stays behind, and one of the same name here must not delete it.
            schedule: None,
            replica: None,
            ..offered.clone()
        };
        if self.offer.is_live && snapshot.memory_file().is_some_and(|file| !file.made) {
            return refuse(text!(CannotCopyMemorySnapshot, snapshot = snapshot.name));
        }
        Ok(snapshot)
    }

    /// Builds the record of one file. A copy, or a file that the source never created, gets the new name.
    fn map_file(
        &self,
        arrival: &mut Arrival,
        volumes: &Volumes,
        offered: &Disk,
        (id, name): (DiskId, String),
    ) -> Result<Disk, Rejection> {
        let state = self.state;
        let Some(&(volume, is_copied)) = volumes.get(&offered.volume) else {
            return refuse(text!(OfferLacksVolume));
        };
        let mut file = Disk {
            id,
            volume,
            image: None,
            origin: (offered.origin.clone())
                .filter(|_| state.level >= crate::feature_levels::DISK_ORIGINS),
            grows_to: offered.grows_to.filter(|bytes| *bytes > offered.size_bytes),
            ..offered.clone()
        };
        if is_copied || !offered.made {
            arrival
                .sources
                .extend(offered.made.then_some((id, offered.id)));
            file.path = state.file_name(volume, name);
            (file.made, file.grown_under) = (false, None);
            file.since = arrival.vm.ownership.token;
        }
        let is_taken = state.disk_user(volume, &file.path).is_some()
            || state.image_at(volume, &file.path).is_some()
            || state.operation_at(volume, &file.path).is_some()
            || state
                .leftovers
                .contains_key(&Leftover::key(volume, &file.path));
        if !file_name_is_plain(&file.path) {
            return refuse(text!(OfferedFileOutsideVolume));
        }
        if is_taken {
            let volume = state.volume_label(volume);
            return refuse(text!(RemoteFileInUse, path = file.path, volume));
        }
        Ok(file)
    }
}
