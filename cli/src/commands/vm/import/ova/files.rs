//! Looks up the files of an OVF package by name, without leaving the package.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};

use disk_image::Compression;
use percent_encoding::percent_decode_str;

use super::archive::{self, Member};
use crate::upload::{Scratch, decompress};

/// The largest expansion ratio of a compressed archive. Its disks are usually compressed already, and otherwise sparse.
const EXPANSION_MAX: u64 = 100;
/// The expanded size that is allowed regardless of the ratio.
const EXPANDED_BYTES_MIN: u64 = 256 << 20;
/// The name of the decompressed archive in its temporary directory.
const DECOMPRESSED: &str = "archive";

#[derive(Debug)]
pub(super) enum Files {
    Archive {
        path: PathBuf,
        /// By their paths from the descriptor's directory.
        members: BTreeMap<String, Member>,
        /// The decompressed archive, which is deleted with this.
        _temporary: Option<Scratch>,
    },
    Directory(PathBuf),
}

impl Files {
    /// Returns the files of the package at `path`, and the name of its descriptor.
    pub fn at(path: &Path) -> io::Result<(Files, String)> {
        let is_ovf = |name: &str| name.to_ascii_lowercase().ends_with(".ovf");
        let path = path.canonicalize()?;
        let name = path.file_name().unwrap_or_default().display().to_string();
        if is_ovf(&name) {
            return Ok((Files::Directory(path.with_file_name("")), name));
        }
        let temporary = decompressed(&path)?;
        let path = temporary
            .as_ref()
            .map_or(path, |it| it.path().join(DECOMPRESSED));
        let members = archive::members(open_regular(&path)?)?;
        let split = |path: &str| {
            let (directory, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
            (directory.to_owned(), name.to_owned())
        };
        // An archive from macOS has a hidden file next to each file.
        let descriptors = members
            .keys()
            .map(|path| split(path))
            .filter(|(_, name)| is_ovf(name) && !name.starts_with("._"));
        let Ok([(directory, name)]) = <[_; 1]>::try_from(descriptors.collect::<Vec<_>>()) else {
            return Err(io::Error::other(
                "not an OVA: the archive must contain exactly one .ovf file",
            ));
        };
        let members = members.iter().filter_map(|(path, member)| {
            Some((path.strip_prefix(&directory)?.to_owned(), *member))
        });
        Ok((
            Files::Archive {
                path,
                members: members.collect(),
                _temporary: temporary,
            },
            name,
        ))
    }

    pub fn has(&self, name: &str) -> bool {
        !self
            .open(name)
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Opens a file. The standard requires percent-encoded names, but not every exporter encodes them.
    pub fn open(&self, name: &str) -> io::Result<Take<File>> {
        match self.open_exactly(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.open_exactly(&percent_decode_str(name).decode_utf8_lossy())
            }
            opened => opened,
        }
    }

    /// Links a file of a directory to `to`, which saves a copy, and returns whether that was possible.
    pub fn link(&self, name: &str, to: &Path) -> bool {
        let Files::Directory(directory) = self else {
            return false;
        };
        self.open_exactly(name).is_ok() && std::fs::hard_link(directory.join(name), to).is_ok()
    }

    fn open_exactly(&self, name: &str) -> io::Result<Take<File>> {
        let name = name.trim_start_matches("./");
        if name.contains('\\') || name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(io::Error::other(
                "a package may refer only to its own files; other paths and URLs are not followed",
            ));
        }
        match self {
            Files::Archive { path, members, .. } => {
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
            Files::Directory(directory) => {
                for (end, _) in name.match_indices('/') {
                    if !directory.join(&name[..end]).symlink_metadata()?.is_dir() {
                        return Err(io::Error::other(
                            "not in a directory of the package; links are not followed",
                        ));
                    }
                }
                let file = open_regular(&directory.join(name))?;
                let size_bytes = file.metadata()?.len();
                Ok(file.take(size_bytes))
            }
        }
    }
}

fn open_regular(path: &Path) -> io::Result<File> {
    if path.symlink_metadata()?.is_file() {
        File::open(path)
    } else {
        Err(io::Error::other(
            "not a regular file; links are not followed",
        ))
    }
}

/// Decompresses an archive into a temporary directory; `None` if it is not compressed.
fn decompressed(path: &Path) -> io::Result<Option<Scratch>> {
    let mut file = open_regular(path)?;
    let mut head = Vec::new();
    file.by_ref().take(512).read_to_end(&mut head)?;
    if matches!(Compression::of(&head), None | Some(Compression::Zip)) {
        return Ok(None);
    }
    file.rewind()?;
    let bytes_max = file
        .metadata()?
        .len()
        .saturating_mul(EXPANSION_MAX)
        .max(EXPANDED_BYTES_MIN);
    let scratch = Scratch::create()?;
    let mut copy = File::create_new(scratch.path().join(DECOMPRESSED))?;
    if io::copy(&mut decompress::reader(file)?.take(bytes_max), &mut copy)? == bytes_max {
        return Err(io::Error::other(format!(
            "the archive expands more than {EXPANSION_MAX} times; if you trust it, decompress it first"
        )));
    }
    Ok(Some(scratch))
}
