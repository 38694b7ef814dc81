//! Finds the file of each imported disk, and checks it before anything is copied.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_model::replicated::limits::{DISK_BYTES, SECTOR_BYTES};

use super::error::ImportError;
use super::source_vm::{Content, Disk, SourceVm};
use crate::output;
use crate::upload::{self, ImageFormat};

/// Endings that people add when they copy a device or a network volume to a file.
const COPY_ENDINGS: [&str; 4] = ["", ".qcow2", ".raw", ".img"];
/// The number of directories of a disk's original path that are tried below `--disks`.
const DIRECTORIES_MAX: usize = 4;

/// The options that locate or skip disks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Choices<'a> {
    /// The directory to search; `None`: the paths in the definition.
    pub directory: Option<&'a Path>,
    /// `--disk`.
    pub files: &'a [(String, String)],
    /// `--skip-disk`.
    pub skipped: &'a [String],
}

impl Disk {
    fn is_named(&self, name: &str) -> bool {
        self.id == name || self.location == name
    }

    pub(super) fn problem(&self, problem: impl Into<String>) -> ImportError {
        ImportError::Disk {
            disk: self.id.clone(),
            problem: problem.into(),
        }
    }

    /// Replaces the original with a copy. The stated format holds only for a copy that was evidently not converted.
    /// Any other copy is identified by its contents, unless its name ends in `.raw`.
    fn use_copy(&mut self, copy: PathBuf) {
        let ending = copy.extension().unwrap_or_default();
        if self.is_device || ending != Path::new(&self.location).extension().unwrap_or_default() {
            self.format = (ending == "raw").then_some(ImageFormat::Raw);
        }
        self.content = Content::File(copy);
    }
}

/// Applies `--skip-disk`, `--disk` and `--disks`.
pub(super) fn resolve(vm: &mut SourceVm, choices: Choices<'_>) -> Result<(), ImportError> {
    let mapped = choices.files.iter().map(|(name, _)| ("--disk", name));
    for (option, name) in mapped.chain(choices.skipped.iter().map(|name| ("--skip-disk", name))) {
        if !vm.disks.iter().any(|disk| disk.is_named(name)) {
            return Err(ImportError::unmatched(
                option,
                name,
                vm.disks.iter().map(|disk| &disk.id),
            ));
        }
    }
    let is_skipped = |disk: &mut Disk| choices.skipped.iter().any(|name| disk.is_named(name));
    let skipped = vm.disks.extract_if(.., is_skipped);
    vm.dropped
        .extend(skipped.map(|disk| format!("disk {}: {} (--skip-disk)", disk.id, disk.content)));
    for disk in &mut vm.disks {
        if let Some((_, file)) = choices.files.iter().rfind(|(name, _)| disk.is_named(name)) {
            if let Some(obstacle) = disk.obstacle {
                let cause = obstacle.split(';').next().unwrap_or_default();
                vm.changed.push(format!(
                    "disk {} {cause}, and is replaced by {file}",
                    disk.id
                ));
            }
            disk.use_copy(file.into());
        } else if let Some(obstacle) = disk.obstacle {
            return Err(disk.problem(obstacle));
        } else if let (Content::File(_), Some(directory)) = (&disk.content, choices.directory) {
            disk.use_copy(search(directory, disk));
        }
    }
    check_distinct(&vm.disks)
}

/// Looks for a disk below a directory, under as much of its original path as possible: `tank:vm-100-disk-0` is
/// `tank/vm-100-disk-0` or `vm-100-disk-0`. Returns the last of these if neither exists.
fn search(directory: &Path, disk: &Disk) -> PathBuf {
    let parts = disk.location.split(['/', '\\']);
    let mut parts: Vec<&str> = parts
        .filter(|part| !matches!(*part, "" | "." | ".."))
        .collect();
    if let Some((storage, volume)) = parts.first().and_then(|first| first.split_once(':')) {
        parts.splice(
            ..1,
            [storage, volume]
                .into_iter()
                .filter(|part| !matches!(*part, "" | "." | "..")),
        );
    }
    let endings = if disk.is_device {
        &COPY_ENDINGS[..]
    } else {
        &COPY_ENDINGS[..1]
    };
    let starts = parts.len().saturating_sub(DIRECTORIES_MAX + 1)..parts.len();
    let mut candidates = starts.flat_map(|start| {
        let path = parts[start..].join("/");
        endings
            .iter()
            .map(move |ending| directory.join(format!("{path}{ending}")))
    });
    let name = parts.last().unwrap_or(&"");
    // Hyper-V exports its disks to this directory, wherever they were.
    let exported = Some(directory.join("Virtual Hard Disks").join(name)).filter(|it| it.exists());
    candidates
        .find(|path| path.exists())
        .or(exported)
        .unwrap_or_else(|| directory.join(name))
}

fn check_distinct(disks: &[Disk]) -> Result<(), ImportError> {
    let mut seen = BTreeMap::new();
    for disk in disks {
        let identity = match &disk.content {
            Content::Empty { .. } => continue,
            Content::Packed(packed) => Err(PathBuf::from(&packed.name)),
            Content::File(file) => file
                .metadata()
                .map(|it| (it.dev(), it.ino()))
                .map_err(|_| file.clone()),
        };
        if let Some(first) = seen.insert(identity, &disk.id) {
            return Err(ImportError::SameFile {
                first: first.clone(),
                second: disk.id.clone(),
                file: disk.content.to_string(),
            });
        }
    }
    Ok(())
}

/// Inspects the disks that are files of this host, and returns an error for each one that is not here.
pub(super) fn inspect(vm: &mut SourceVm) -> Result<Vec<ImportError>, ImportError> {
    let mut missing = Vec::new();
    for disk in &mut vm.disks {
        let Content::File(file) = &disk.content else {
            continue;
        };
        let shown = file.display();
        match file.metadata().map(|it| it.is_file()) {
            Ok(true) => {
                let found = upload::inspect(file, disk.format).map_err(|error| {
                    let cause = error.to_string();
                    disk.problem(format!("cannot be imported: {}", cause.trim_start_matches("error: ")))
                })?;
                if let Some((stated, actual)) = disk.size_bytes.zip(found.size_bytes) {
                    vm.changed.extend(size_change(disk, stated, actual));
                }
                disk.size_bytes = found.size_bytes.or(disk.size_bytes);
            }
            Ok(false) => missing.push(disk.problem(format!(
                "is {shown}, which is not a regular file: convert it with qemu-img convert -O qcow2, and give its directory with --disks"
            ))),
            Err(error) => missing.push(disk.problem(format!(
                "is not at {shown} on this host ({}): copy it here, and give its directory with --disks", error.kind()
            ))),
        }
    }
    for disk in &vm.disks {
        if let Some(size) = disk.size_bytes.filter(|it| rounded(*it) != *it) {
            vm.changed.push(format!(
                "disk {} is rounded up from {size} to {} bytes",
                disk.id,
                rounded(size)
            ));
        }
    }
    Ok(missing)
}

/// Describes a difference between a disk's stated size and its file's. Storage systems round sizes, so a small one is none.
fn size_change(disk: &Disk, stated: u64, actual: u64) -> Option<String> {
    (stated.abs_diff(actual) > stated / 100).then(|| {
        let (stated, actual) = (output::bytes(stated), output::bytes(actual));
        format!("disk {} has {actual}, but the definition says {stated}; check that {} is the right file", disk.id, disk.content)
    })
}

/// Rounds a size up to one that a disk can have.
pub(super) fn rounded(size_bytes: u64) -> u64 {
    let size_bytes = size_bytes.max(*DISK_BYTES.start());
    size_bytes
        .checked_next_multiple_of(SECTOR_BYTES)
        .unwrap_or(size_bytes)
}
