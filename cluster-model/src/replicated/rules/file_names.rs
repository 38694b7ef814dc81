//! Keeps the file names that are derived from a disk's name, for storage moves and snapshots, distinct.
//!
//! Disk names are unique only within a volume, and deriving a name drops the extension and shortens the rest.
//! Without the disk's id, `fast:db.raw` and `slow:db.raw`, or `a` and `a.raw`, would end up in one file.

use std::collections::BTreeSet;

use crate::feature_levels::{MOVED_SNAPSHOT_NAMES, UNIQUE_FILE_NAMES};
use crate::ids::{MigrationId, Name, OperationId, SnapshotId, Token};
use crate::replicated::command::Command;
use crate::replicated::rules::snapshots::snapshot_file;
use crate::replicated::state::{
    ClusterState, Disk, MigrationCause, SnapshotChange, Vm, first_path, moved_file, own_ending,
};

/// The part of a name that every derived name keeps.
const STEM_BYTES_MAX: usize = 80;

/// Returns a disk whose file is also the file of an earlier one.
pub fn shared_file(disks: &[Disk]) -> Option<&Disk> {
    let mut seen = BTreeSet::new();
    disks
        .iter()
        .find(|disk| !seen.insert((disk.volume, &disk.path)))
}

/// The token and the entry under which a snapshot's file was requested, which order such files even across recoveries.
pub(crate) fn snapshot_file_age(file: &str) -> Option<(u32, u64)> {
    let (_, suffix) = file.strip_suffix(".snap")?.rsplit_once(".s")?;
    let (entry, token) = suffix.split_once("-t")?;
    Some((token.parse().ok()?, entry.parse().ok()?))
}

/// Whether `file` is named like a snapshot file of the disk at `disk` on the same volume. For tools that have no log.
pub fn is_snapshot_file_of(file: &str, disk: &str) -> bool {
    let Some((stem, _)) = file
        .strip_suffix(".snap")
        .and_then(|it| it.rsplit_once(".s"))
    else {
        return false;
    };
    let shortened = |path: &str, bytes: usize| {
        let stem = path.strip_suffix(".raw").unwrap_or(path);
        stem.chars().take(bytes).collect::<String>()
    };
    let with_id = |(name, id): (&str, &str)| {
        let room = STEM_BYTES_MAX.saturating_sub(".d".len() + id.len());
        id.parse::<u64>().is_ok() && name == shortened(&first_path(disk), room)
    };
    // Below level 4, a stopped VM's storage move named these files after the VM, as the cluster names its disks.
    let is_named_after_vm = first_path(disk) != disk
        && disk.strip_prefix(stem).is_some_and(|rest| {
            let ids = rest.strip_prefix('-').and_then(|it| it.split_once('.'));
            let ids = ids.and_then(|(ids, _)| ids.split_once('-'));
            ids.is_some_and(|(vm, number)| {
                vm.parse::<u64>().is_ok() && number.parse::<u8>().is_ok()
            })
        });
    stem == shortened(disk, STEM_BYTES_MAX)
        || stem == shortened(&first_path(disk), STEM_BYTES_MAX)
        || stem.rsplit_once(".d").is_some_and(with_id)
        || is_named_after_vm
}

/// The file of a disk that a clone or a restore creates.
pub(crate) fn copy_file(vm: &Name, operation: OperationId, number: usize, token: Token) -> String {
    format!("{vm}-op{}-{number}-{token}.raw", operation.0)
}

/// Whether the cluster named this disk's file, so that no other file can have had the name. Applies from level 3.
pub(crate) fn has_generated_name(disk: &Disk) -> bool {
    let first = first_path(&disk.path);
    let Some(stem) = first.strip_suffix(".raw") else {
        return false;
    };
    let mut parts = stem.rsplit('-');
    let is_copy = ["t", "", "op"].iter().all(|prefix| {
        let number = parts.next().and_then(|part| part.strip_prefix(prefix));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    });
    is_copy || first.ends_with(&own_ending(disk.id)) || stem.ends_with(&format!(".d{}", disk.id.0))
}

impl ClusterState {
    /// The name from which the names of this disk's copies and snapshot files are derived.
    pub(crate) fn base_name(&self, disk: &Disk) -> String {
        let first = first_path(&disk.path);
        let stem = first.strip_suffix(".raw").unwrap_or(&first);
        let id = format!(".d{}", disk.id.0);
        let has_id = first.ends_with(&own_ending(disk.id)) || stem.ends_with(&id);
        if self.level < UNIQUE_FILE_NAMES || (has_id && stem.len() <= STEM_BYTES_MAX) {
            return disk.path.clone();
        }
        let kept: String = stem.chars().take(STEM_BYTES_MAX - id.len()).collect();
        format!("{kept}{id}.raw")
    }

    /// The name of a disk or snapshot file of a stopped VM after a storage move.
    pub(crate) fn moved_file_name(
        &self,
        vm: &Vm,
        file: &Disk,
        migration: MigrationId,
        token: Token,
    ) -> String {
        let moved = |disk| moved_file(&self.base_name(disk), migration);
        if vm.disks.iter().any(|disk| disk.id == file.id) {
            return moved(file);
        }
        let mut pairs = vm.snapshots.iter().flat_map(|snapshot| {
            let disks = vm.disks.iter().enumerate();
            disks.filter_map(move |(number, disk)| Some((snapshot.file_of(number)?.0, disk)))
        });
        let stem = match pairs.find(|(known, _)| known.id == file.id) {
            Some((_, disk)) if self.level >= MOVED_SNAPSHOT_NAMES => self.base_name(&Disk {
                path: moved(disk),
                ..disk.clone()
            }),
            // Saved memory belongs to no disk.
            _ => vm.name.to_string(),
        };
        snapshot_file(&stem, SnapshotId(file.id.0), token)
    }

    /// Whether a user's command would give two disks one file. A drain's moves are stopped by their source node instead,
    /// which records the reason.
    pub(crate) fn would_share_a_file(&self, command: &Command) -> bool {
        match command {
            Command::QueueMigration {
                vm,
                to,
                options,
                cause: MigrationCause::Asked,
                ..
            } => self
                .vms
                .get(vm)
                .zip(self.nodes.get(to))
                .is_some_and(|(vm, node)| {
                    let moved = self.along(vm, node, options.storage.as_ref(), MigrationId(0));
                    options.storage.is_some() && shared_file(&moved.disks).is_some()
                }),
            Command::Snapshot {
                vm,
                change: SnapshotChange::Take { .. } | SnapshotChange::TakeWithMemory { .. },
            } => {
                let mut seen = BTreeSet::new();
                let mut disks = self.vms.get(vm).into_iter().flat_map(|vm| &vm.disks);
                disks.any(|disk| {
                    let file = snapshot_file(&self.base_name(disk), SnapshotId(0), Token::NONE);
                    !seen.insert((disk.volume, file))
                })
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_snapshot_file_of;

    #[test]
    fn snapshot_files_are_recognized_by_the_name_of_their_disk() {
        for (file, disk, expected) in [
            ("db-8-0.s12-3.snap", "db-8-0.raw", true),
            ("db-8-0.m20.s22-7.snap", "db-8-0.m20.raw", true),
            ("db.d512.s12-3.snap", "db.raw", true),
            ("db.d512.s12-3.snap", "db.m20.raw", true),
            ("db.s1024-t6.snap", "db-8-0.m20.raw", true),
            ("db.s1024-t6.snap", "db-2-8-0.m20.raw", false),
            ("db.s1024-t6.snap", "db-8-0.raw", false),
            ("db-8-1.s12-3.snap", "db-8-0.raw", false),
            ("db.data.s12-3.snap", "db.raw", false),
            ("db.s1.raw", "db.raw", false),
        ] {
            assert_eq!(is_snapshot_file_of(file, disk), expected, "{file} {disk}");
        }
    }
}
