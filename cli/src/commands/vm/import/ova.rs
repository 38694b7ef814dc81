//! Reads the files of an OVF package, from a tar archive (OVA) or a directory.
//!
//! Packages are untrusted. Their file names are only looked up, never written to. Each extracted file gets its own directory
//! and a generated name, and its size is limited by that of its disk.

mod archive;
mod manifest;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use self::archive::Member;
use self::manifest::Manifest;
use super::source_vm::{Content, Packed, SourceVm};
use super::{ovf, text_of};

/// An image is larger than its disk by its tables: by an eighth and this much at most.
const TABLES_BYTES_MAX: u64 = 4 << 20;
/// A VMDK that has its content in itself begins so.
const VMDK_SIGN: [u8; 4] = *b"KDMV";

/// A package whose description was read.
#[derive(Debug)]
pub(super) struct Package {
    files: Files,
    manifest: Manifest,
    /// What was unpacked; it goes with this.
    unpacked: Vec<TempDir>,
}

#[derive(Debug)]
enum Files {
    Archive(PathBuf, BTreeMap<String, Member>),
    Folder(PathBuf),
}

impl Package {
    /// Reads an OVA, or an .ovf whose disks lie beside it or in `disks`. All disks are there then, and none was read yet.
    pub fn open(path: &Path, disks: Option<&Path>) -> Result<(SourceVm, Package), String> {
        let (mut files, name) = Files::at(path).map_err(|error| error.to_string())?;
        let beside = |ending| {
            Path::new(&name)
                .with_extension(ending)
                .display()
                .to_string()
        };
        let manifest = match files.has(&beside("mf")) {
            true => Manifest::parse(&files.text(&beside("mf"))?)?,
            false => Manifest::default(),
        };
        let description = files.text(&name)?;
        manifest
            .check(&name, description.as_bytes())
            .map_err(about(&name))?;
        let mut found = ovf::parse(&description)?;
        if files.has(&beside("cert")) {
            found
                .dropped
                .push("the package's signature, which is not verified".into());
        }
        match (&mut files, disks) {
            (_, None) => {}
            (Files::Folder(folder), Some(disks)) => *folder = disks.to_owned(),
            (Files::Archive(..), Some(_)) => {
                return Err("the archive contains its disks; omit --disks".into());
            }
        }
        for disk in &mut found.disks {
            if let Content::Packed(packed) = &mut disk.content {
                let there = files
                    .open(&packed.name)
                    .map_err(about(&packed.name))?
                    .limit();
                if let Some(said) = packed.file_bytes.filter(|said| there < *said) {
                    return Err(format!(
                        "{} is truncated: {there} of {said} bytes; copy it again",
                        packed.name
                    ));
                }
                packed.has_checksum = manifest.has(&packed.name);
            }
        }
        Ok((
            found,
            Package {
                files,
                manifest,
                unpacked: Vec::new(),
            },
        ))
    }

    /// Makes a file of a disk, and compares it with its checksum.
    ///
    /// One of a folder is copied too: an image may be based on what lies beside it, and beside the copy lies nothing.
    pub fn unpack(&mut self, disk: &Packed) -> Result<PathBuf, String> {
        let folder = TempDir::with_prefix("clusterctl-").map_err(about(&disk.name))?;
        let file = self
            .unpack_into(disk, folder.path())
            .map_err(about(&disk.name))?;
        self.unpacked.push(folder);
        Ok(file)
    }

    fn unpack_into(&self, disk: &Packed, folder: &Path) -> io::Result<PathBuf> {
        let file = folder.join(format!("disk{}", self.unpacked.len()));
        io::copy(
            &mut self.files.open(&disk.name)?,
            &mut File::create_new(&file)?,
        )?;
        self.manifest.check(&disk.name, File::open(&file)?)?;
        if disk.gzip {
            let tables = disk.size_bytes / 8 + TABLES_BYTES_MAX;
            gunzip(&file, disk.size_bytes.saturating_add(tables))?;
        }
        let mut sign = [0; VMDK_SIGN.len()];
        if disk.vmdk && (File::open(&file)?.read_exact(&mut sign).is_err() || sign != VMDK_SIGN) {
            return Err(io::Error::other(
                "not a self-contained VMDK; references to other files are not followed",
            ));
        }
        Ok(file)
    }
}

impl Files {
    /// The files of the package at `path`, and which of them describes it.
    fn at(path: &Path) -> io::Result<(Files, String)> {
        let is_ovf = |name: &str| name.to_ascii_lowercase().ends_with(".ovf");
        let path = path.canonicalize()?;
        let name = path.file_name().unwrap_or_default().display().to_string();
        if is_ovf(&name) {
            return Ok((Files::Folder(path.with_file_name("")), name));
        }
        let members = archive::members(open_regular(&path)?)?;
        // An archive that was made on a Mac has a hidden file beside each.
        let descriptions = members
            .keys()
            .filter(|name| is_ovf(name) && !name.starts_with("._"));
        let [name] = descriptions.collect::<Vec<_>>()[..] else {
            return Err(io::Error::other(
                "not an OVA: the archive must contain exactly one .ovf file",
            ));
        };
        let name = name.clone();
        Ok((Files::Archive(path, members), name))
    }

    fn has(&self, name: &str) -> bool {
        !self
            .open(name)
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    fn text(&self, name: &str) -> Result<String, String> {
        text_of(self.open(name).map_err(about(name))?)
    }

    fn open(&self, name: &str) -> io::Result<Take<File>> {
        if matches!(name, "" | "." | "..") || name.contains(['/', '\\']) {
            return Err(io::Error::other(
                "a package may refer only to its own files; paths and URLs are not followed",
            ));
        }
        match self {
            Files::Archive(path, members) => {
                let missing = || {
                    io::Error::new(
                        io::ErrorKind::NotFound,
                        "the archive has no such file; it may be truncated",
                    )
                };
                let member = members.get(name).ok_or_else(missing)?;
                let mut file = File::open(path)?;
                file.seek(SeekFrom::Start(member.offset))?;
                Ok(file.take(member.size_bytes))
            }
            Files::Folder(folder) => {
                let file = open_regular(&folder.join(name))?;
                let size_bytes = file.metadata()?.len();
                Ok(file.take(size_bytes))
            }
        }
    }
}

fn open_regular(path: &Path) -> io::Result<File> {
    match path.symlink_metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other(
            "not a regular file; links are not followed",
        )),
    }
}

/// Says what went wrong with one of its files.
fn about(name: &str) -> impl Fn(io::Error) -> String {
    move |error| match error.kind() {
        io::ErrorKind::StorageFull => {
            format!("{name}: not enough space to extract it; set TMPDIR to a larger directory")
        }
        _ => format!("{name}: {error}"),
    }
}

/// Puts what gzip makes of a file in its place, if that is less than `bytes_max`.
fn gunzip(file: &Path, bytes_max: u64) -> io::Result<()> {
    let packed = File::open(file)?;
    std::fs::remove_file(file)?;
    let mut to = File::create_new(file)?;
    let (from, pipe) = io::pipe()?;
    let gzip = Command::new("gzip")
        .arg("-dc")
        .stdin(packed)
        .stdout(pipe)
        .stderr(Stdio::piped())
        .spawn();
    let gzip = gzip
        .map_err(|error| io::Error::other(format!("cannot run gzip to decompress it: {error}")))?;
    // The pipe is closed with this, which ends a gzip that has more.
    let copied = io::copy(&mut from.take(bytes_max), &mut to);
    let ended = gzip.wait_with_output()?;
    if copied? == bytes_max {
        return Err(io::Error::other(
            "it decompresses to more than the size of its disk",
        ));
    }
    match ended.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(
            String::from_utf8_lossy(&ended.stderr).trim(),
        )),
    }
}

#[cfg(test)]
mod tests;
