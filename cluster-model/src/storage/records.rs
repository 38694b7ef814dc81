//! Decides which [records](FileRecord) a volume stores about its files.
//!
//! A backed disk has two witnesses, its block map and its record. Either shows that the disk is incomplete, and only the
//! record can show that it has become complete. A record that the log cannot vouch for stays as long as its file does.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::FILE_RECORDS;
use crate::ids::{Token, VolumeId};
use crate::replicated::command::{Command, VolumeChange};
use crate::replicated::rules::file_names::has_generated_name;
use crate::replicated::state::{
    Backing, ClusterState, Contents, FileRecord, FileRecords, ImageFault, Leftover, ListedFiles,
    split_map_path,
};

/// The files of one volume, as the log records them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KnownFiles(BTreeMap<String, Known>);

#[derive(Debug, PartialEq, Eq)]
enum Known {
    Recorded(FileRecord),
    /// A complete disk with a unique name. It needs a record only if an older log could take it for backed.
    Plain(Token),
    /// A file whose record may know more than the log.
    Unverified,
}

impl KnownFiles {
    /// Returns `None` while the log must not change the volume's records.
    pub fn of(state: &ClusterState, volume: VolumeId) -> Option<KnownFiles> {
        if state.level < FILE_RECORDS || state.unmeasured_volumes.contains(&volume) {
            return None;
        }
        let mut known = BTreeMap::new();
        let mut add = |on: VolumeId, path: &String, file: Known| {
            if on == volume {
                known.insert(path.clone(), file);
            }
        };
        let record = |since, contents| Known::Recorded(FileRecord { since, contents });
        let backed = |since, backing: &Backing| record(since, Contents::Backed(backing.clone()));
        for file in state.leftovers.values() {
            let backing = file.backing.as_deref().filter(|_| file.keep);
            add(
                file.volume,
                &file.path,
                backing.map_or(Known::Unverified, |it| backed(file.since, it)),
            );
        }
        for file in state
            .open_operations()
            .flat_map(|it| &it.files)
            .filter(|it| !it.path.ends_with(".snap"))
        {
            add(
                file.volume,
                &file.path,
                record(file.token, Contents::Partial),
            );
        }
        for vm in state.vms.records() {
            let copies = state
                .active_migration(vm.id)
                .into_iter()
                .flat_map(|it| &it.disks);
            for disk in copies.filter(|it| !it.path.ends_with(".snap")) {
                add(
                    disk.volume,
                    &disk.path,
                    record(disk.since, Contents::Partial),
                );
            }
            let disks = vm.disks.iter().chain(vm.detached_disks());
            for disk in disks.filter(|it| it.volume == volume) {
                let file = match &disk.backing {
                    _ if vm.stale.is_some() || vm.unheard.is_some() => Known::Unverified,
                    _ if !disk.made && state.remotes.import_of(vm.id).is_some() => {
                        record(disk.since, Contents::Partial)
                    }
                    // Until it is created, the name may belong to a file that the log does not know.
                    _ if !disk.made => Known::Unverified,
                    Some(backing) => backed(disk.since, backing),
                    None if has_generated_name(disk) => Known::Plain(disk.since),
                    None => record(disk.since, Contents::Complete),
                };
                add(volume, &disk.path, file);
            }
        }
        let trashed = state.trash().filter_map(|(file, _)| file.deleted_image());
        let images = state.images.iter().map(|it| (it, false));
        for ((name, image), is_trashed) in trashed.map(|it| (it, true)).chain(images) {
            let contents = image
                .content
                .map_or(Contents::Partial, |checksum| Contents::Image {
                    name: image.original_name(name),
                    kind: image.kind,
                    size_bytes: image.size_bytes,
                    checksum,
                    deleted: is_trashed || image.is_retired(name),
                });
            add(image.volume, &image.path, record(image.token, contents));
        }
        Some(KnownFiles(known))
    }

    /// Lists the records to remove (`None`), and then those to write, because only removals succeed on a full volume.
    pub fn changes(
        &self,
        files: &ListedFiles,
        stored: &FileRecords,
    ) -> Vec<(String, Option<FileRecord>)> {
        let paths: BTreeSet<&String> = self.0.keys().chain(stored.keys()).collect();
        let changes = paths.into_iter().filter_map(|path| {
            let old = stored.get(path);
            let new = match self.0.get(path) {
                Some(Known::Recorded(record)) => Some(record.clone()),
                Some(&Known::Plain(since)) => old
                    .filter(|it| it.contents != Contents::Partial)
                    .map(|_| FileRecord {
                        since,
                        contents: Contents::Complete,
                    }),
                Some(Known::Unverified) => return None,
                None => old.filter(|_| files.contains_key(path)).cloned(),
            };
            (new.as_ref() != old).then(|| (path.clone(), new))
        });
        let mut changes: Vec<_> = changes.collect();
        changes.sort_by_key(|(_, new)| new.is_some());
        changes
    }
}

/// Returns the disk and the record that must be stored before `file` is deleted, if that is the map of a completed fill.
pub fn completion<'f>(state: &ClusterState, file: &'f Leftover) -> Option<(&'f str, FileRecord)> {
    let (path, _) = split_map_path(&file.path).filter(|_| state.level >= FILE_RECORDS)?;
    let mut disks = state
        .disk_user(file.volume, path)
        .into_iter()
        .flat_map(|vm| &vm.disks);
    let disk = disks.find(|it| it.made && it.volume == file.volume && it.path == path);
    let kept = state
        .leftovers
        .get(&Leftover::key(file.volume, path))
        .filter(|it| it.keep);
    let (since, backing) = disk
        .map(|it| (it.since, &it.backing))
        .or(kept.map(|it| (it.since, &it.backing)))?;
    backing.is_none().then_some((
        path,
        FileRecord {
            since,
            contents: Contents::Complete,
        },
    ))
}

/// Reports the images that a volume has lost or regained. The volume must have been listed after `state` was read.
pub fn image_reports(
    state: &ClusterState,
    volume: VolumeId,
    is_listed: impl Fn(&str) -> bool,
) -> Vec<Command> {
    let images = state
        .images
        .values()
        .filter(|it| state.level >= FILE_RECORDS && it.volume == volume && it.content.is_some());
    let changed =
        images.filter(|it| is_listed(&it.path) == (it.fault == Some(ImageFault::Missing)));
    changed
        .map(|image| {
            let fault = (!is_listed(&image.path)).then_some(ImageFault::Missing);
            Command::Volume {
                volume,
                change: VolumeChange::ImageChecked {
                    token: image.token,
                    fault,
                },
            }
        })
        .collect()
}
