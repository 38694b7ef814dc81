//! Reads the files of an OVF package, from a tar archive (OVA) or a directory.
//!
//! Packages are untrusted. Their file names are only looked up, never written to. Each extracted file gets its own directory
//! and a generated name, and its size is limited by that of its disk.

mod archive;
mod files;
mod manifest;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use self::files::Files;
use self::manifest::Manifest;
use super::error::ImportError;
use super::source_vm::{Content, Packed, SourceVm};
use super::{bytes_of, decode, ovf};
use crate::upload::{Scratch, decompress};

/// An image is larger than its disk by its tables: by an eighth and this much at most.
const TABLES_BYTES_MAX: u64 = 4 << 20;
/// The signature of a VMDK that contains its data.
const VMDK_SIGNATURE: [u8; 4] = *b"KDMV";

/// A package whose descriptor was read.
#[derive(Debug)]
pub(super) struct Package {
    files: Files,
    manifest: Manifest,
    /// The extracted disks, which are deleted with the package.
    unpacked: Vec<Scratch>,
}

impl Package {
    /// Reads an OVA, or an .ovf whose disks are next to it or in `disks`.
    pub fn open(path: &Path, disks: Option<&Path>) -> Result<(SourceVm, Package), ImportError> {
        let (mut files, name) = Files::at(path)?;
        let read = |name: &str| bytes_of(files.open(name).map_err(ImportError::file(name))?);
        let beside = |ending| {
            Path::new(&name)
                .with_extension(ending)
                .display()
                .to_string()
        };
        let manifest = if files.has(&beside("mf")) {
            Manifest::parse(&decode(&read(&beside("mf"))?)?)?
        } else {
            Manifest::default()
        };
        let descriptor = read(&name)?;
        manifest
            .check(&name, &descriptor[..])
            .map_err(ImportError::file(&name))?;
        let mut vm = ovf::parse(&decode(&descriptor)?)?;
        if files.has(&beside("cert")) {
            vm.dropped
                .push("the package's signature, which is not verified".into());
        }
        match (&mut files, disks) {
            (_, None) => {}
            (Files::Directory(directory), Some(disks)) => *directory = disks.to_owned(),
            (Files::Archive { .. }, Some(_)) => {
                return Err(ImportError::Unsupported(
                    "the archive contains its disks; omit --disks",
                ));
            }
        }
        Ok((
            vm,
            Package {
                files,
                manifest,
                unpacked: Vec::new(),
            },
        ))
    }

    /// Checks the sizes of the disks' files, and returns an error for each one that its directory lacks.
    /// A CD that the package lacks is dropped.
    pub fn inspect(&self, vm: &mut SourceVm) -> Result<Vec<ImportError>, ImportError> {
        let mut missing = Vec::new();
        for disk in &mut vm.disks {
            let Content::Packed(packed) = &mut disk.content else {
                continue;
            };
            let name = packed.name.clone();
            let (parts, present) = match self.parts(packed) {
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && matches!(self.files, Files::Directory(_)) =>
                {
                    missing.push(disk.problem(format!("is {name}, which is not in the package: copy it there, or give its directory with --disks")));
                    continue;
                }
                found => found.map_err(ImportError::file(&name))?,
            };
            check_length(packed, present)?;
            packed.has_checksum =
                self.manifest.has(&name) || parts.iter().all(|part| self.manifest.has(part));
        }
        for file in std::mem::take(&mut vm.cd_files) {
            let cause = match self.parts(&file) {
                Ok((_, 0)) => "the file is empty".to_owned(),
                Ok((_, present)) => {
                    check_length(&file, present)?;
                    vm.cd_files.push(file);
                    continue;
                }
                Err(error) => error.to_string(),
            };
            vm.dropped.push(format!(
                "the medium in the CD drive: {} ({cause})",
                file.name
            ));
        }
        Ok(missing)
    }

    /// The names of the files that make up a disk's file, and their total size.
    fn parts(&self, disk: &Packed) -> io::Result<(Vec<String>, u64)> {
        let chunks = (0_u32..).map(|number| format!("{}.{number:09}", disk.name));
        // A name that cannot be opened has no chunks, and the error appears below.
        let mut parts: Vec<String> = chunks
            .take_while(|name| disk.chunked && self.files.open(name).is_ok())
            .collect();
        if parts.is_empty() {
            parts.push(disk.name.clone());
        }
        let sizes = parts.iter().map(|part| Ok(self.files.open(part)?.limit()));
        let size_bytes = sizes.sum::<io::Result<u64>>()?;
        Ok((parts, size_bytes))
    }

    /// Extracts a disk's file, and compares it with its checksum.
    ///
    /// The file of a directory is isolated too: an image may be based on a file next to it, and nothing is next to the copy.
    pub fn unpack(&mut self, disk: &Packed) -> Result<PathBuf, ImportError> {
        let directory = Scratch::create().map_err(ImportError::file(&disk.name))?;
        let file = self
            .unpack_into(disk, directory.path())
            .map_err(ImportError::file(&disk.name))?;
        self.unpacked.push(directory);
        Ok(file)
    }

    fn unpack_into(&self, disk: &Packed, directory: &Path) -> io::Result<PathBuf> {
        let file = directory.join(format!("disk{}", self.unpacked.len()));
        let (parts, _) = self.parts(disk)?;
        let is_whole = parts == [disk.name.as_str()];
        if !(is_whole && self.files.link(&disk.name, &file)) {
            let mut copy = File::create_new(&file)?;
            for part in &parts {
                if !is_whole {
                    self.manifest.check(part, self.files.open(part)?)?;
                }
                io::copy(&mut self.files.open(part)?, &mut copy)?;
            }
        }
        self.manifest.check(&disk.name, File::open(&file)?)?;
        if disk.gzip {
            let tables = disk.size_bytes / 8 + TABLES_BYTES_MAX;
            let compressed = File::open(&file)?;
            std::fs::remove_file(&file)?;
            let bytes_max = disk.size_bytes.saturating_add(tables);
            let mut content = decompress::reader(compressed)?.take(bytes_max);
            let copied = io::copy(&mut content, &mut File::create_new(&file)?);
            if copied.map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot decompress its gzip data: {error}"),
                )
            })? == bytes_max
            {
                return Err(io::Error::other(
                    "it decompresses to more than the size of its disk",
                ));
            }
        }
        let mut signature = [0; VMDK_SIGNATURE.len()];
        if disk.vmdk
            && (File::open(&file)?.read_exact(&mut signature).is_err()
                || signature != VMDK_SIGNATURE)
        {
            return Err(io::Error::other(
                "not a self-contained VMDK; references to other files are not followed. To use it anyway, name it with --disk",
            ));
        }
        Ok(file)
    }
}

fn check_length(file: &Packed, present: u64) -> Result<(), ImportError> {
    match file.file_bytes {
        Some(stated) if present < stated => Err(ImportError::File {
            name: file.name.clone(),
            cause: format!("truncated: {present} of {stated} bytes; copy it again"),
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
