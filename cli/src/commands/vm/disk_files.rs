//! Groups the unowned files of a volume by the VM that they belonged to, going by their names.

use std::collections::BTreeMap;

use cluster_model::replicated::state::split_map_path;
use proto::admin::{FileState, VolumeFile};

/// The size of every NVRAM file. A data disk may have it too, so callers show their guess before acting on it.
const NVRAM_BYTES: u64 = 4 << 20;

/// The files of one former VM.
#[derive(Debug, Default)]
pub struct FormerVm {
    /// The disks, in the VM's order.
    pub disks: Vec<VolumeFile>,
    /// The file that looks like its UEFI variables and TPM state.
    pub nvram: Option<VolumeFile>,
}

/// Splits `STEM<mark>NUMBER`.
fn numbered<'a>(text: &'a str, mark: &str) -> Option<(&'a str, u64)> {
    let (stem, number) = text.rsplit_once(mark)?;
    Some((stem, number.parse().ok()?))
}

/// Returns the VM's name, a number that grows with the time of creation, and the disk's position.
///
/// New disks are called `VM-ENTRY-DISK.raw`; cloned, restored and imported ones `image-VM-diskDISK-RANDOM-TOKEN.raw`.
/// An operation calls its copies `VM-opENTRY-DISK-tTOKEN.raw`. A storage move adds `.dID` and `.mMIGRATION`.
fn origin(path: &str) -> (String, (bool, u64), u64) {
    let mut stem = path.strip_suffix(".raw").unwrap_or(path);
    for mark in [".m", ".d"] {
        stem = numbered(stem, mark).map_or(stem, |(stem, _)| stem);
    }
    let copied = || {
        let (rest, token) = stem.strip_prefix("image-")?.rsplit_once('-')?;
        let token = token
            .trim_start_matches(|c: char| !c.is_ascii_digit())
            .parse()
            .ok()?;
        let (vm, disk) = numbered(rest.rsplit_once('-')?.0, "-disk")?;
        // Tokens and entries do not compare. Copies come first, since disks can be added to them later.
        Some((vm, (false, token), disk))
    };
    let by_operation = || {
        let (rest, _token) = numbered(stem, "-t")?;
        let (rest, disk) = numbered(rest, "-")?;
        let (vm, entry) = numbered(rest, "-op")?;
        Some((vm.strip_prefix("image-").unwrap_or(vm), (true, entry), disk))
    };
    let created = || {
        let (rest, disk) = numbered(stem, "-")?;
        let (vm, entry) = numbered(rest, "-")?;
        Some((vm, (true, entry), disk))
    };
    let (vm, age, disk) =
        by_operation()
            .or_else(copied)
            .or_else(created)
            .unwrap_or((stem, (false, 0), 0));
    (vm.to_owned(), age, disk)
}

/// Whether the file is named like an image, and not like a disk that was uploaded.
pub(crate) fn is_image(path: &str) -> bool {
    cluster_model::replicated::state::image_name_of(path).is_some()
        && path.strip_suffix(".raw") == Some(&origin(path).0)
}

/// Groups files by VM name. If several VMs had one name, the later ones get a suffix.
pub fn group(mut files: Vec<VolumeFile>) -> BTreeMap<String, FormerVm> {
    files.retain(|file| {
        matches!(file.state(), FileState::Unknown | FileState::Kept)
            && !file.path.ends_with(".snap")
            && split_map_path(&file.path).is_none()
    });
    files.sort_by_cached_key(|file| origin(&file.path));
    let mut vms: BTreeMap<String, FormerVm> = BTreeMap::new();
    let (mut previous, mut key) = (String::new(), String::new());
    for file in files {
        let (name, _, position) = origin(&file.path);
        if name != previous || position == 0 {
            key.clone_from(&name);
            for suffix in 2.. {
                if !vms.contains_key(&key) {
                    break;
                }
                key = format!("{name}-{suffix}");
            }
        }
        previous = name;
        vms.entry(key.clone()).or_default().disks.push(file);
    }
    for vm in vms.values_mut() {
        let last = vm
            .disks
            .iter()
            .rposition(|file| file.size_bytes == NVRAM_BYTES);
        vm.nvram = last.filter(|at| *at > 0).map(|at| vm.disks.remove(at));
    }
    vms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_grouped_by_vm_and_no_disk_is_dropped() {
        let file = |path: &str, mib: u64, state: FileState| VolumeFile {
            path: path.into(),
            size_bytes: mib << 20,
            state: state.into(),
            ..VolumeFile::default()
        };
        let found = group(vec![
            file("db-1-30-1.raw", 8, FileState::Unknown),
            file("db-1-17-1.raw", 4, FileState::Unknown),
            file("db-1-17-0.m25.raw", 8, FileState::Unknown),
            file("db-1-17-0.s26-t3.snap", 8, FileState::Unknown),
            file("web-9-0.raw", 4, FileState::Kept),
            file("web-40-0.raw", 8, FileState::Kept),
            file("image-copy-disk1-00ff-t8.raw", 8, FileState::Unknown),
            file("image-copy-disk0-1234-t7.d64.m9.raw", 8, FileState::Unknown),
            file("old.raw", 8, FileState::Unknown),
            file("live-3-0.raw", 8, FileState::Disk),
            file("image-debian-t2.raw", 8, FileState::Image),
        ]);
        let shapes: Vec<_> = found
            .iter()
            .map(|(name, vm)| (name.as_str(), vm.disks.len(), vm.nvram.is_some()))
            .collect();
        assert_eq!(
            shapes,
            [
                ("copy", 2, false),
                ("db-1", 2, true),
                ("old", 1, false),
                ("web", 1, false),
                ("web-2", 1, false)
            ]
        );
        assert_eq!(found["db-1"].disks[0].path, "db-1-17-0.m25.raw");
    }
}
