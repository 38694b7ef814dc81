//! Locates the files in a tar archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};

/// The header bytes that may be read, enough for a thousand files. The tar parser reads a long name completely,
/// whatever length it claims.
const HEADERS_BYTES_MAX: u64 = 2 << 20;

/// The location of a file in the archive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub offset: u64,
    pub size_bytes: u64,
}

/// Limits the total bytes read, across seeks.
struct LimitedReader(Take<File>);

impl Read for LimitedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.limit() {
            0 => Err(io::Error::other("the archive's headers are too large")),
            _ => self.0.read(buffer),
        }
    }
}

impl Seek for LimitedReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.get_mut().seek(to)
    }
}

/// Lists the regular files by name. Links and other entries are ignored.
pub(super) fn members(file: File) -> io::Result<BTreeMap<String, Member>> {
    let archive_bytes = file.metadata()?.len();
    let mut archive = tar::Archive::new(LimitedReader(file.take(HEADERS_BYTES_MAX)));
    let mut members = BTreeMap::new();
    for entry in archive.entries_with_seek()? {
        let entry = entry.map_err(|error| {
            io::Error::other(format!("not a tar archive, or truncated: {error}"))
        })?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let name = String::from_utf8_lossy(&entry.path_bytes())
            .trim_start_matches("./")
            .to_owned();
        let member = Member {
            offset: entry.raw_file_position(),
            size_bytes: entry.size(),
        };
        if member.offset.saturating_add(member.size_bytes) > archive_bytes {
            return Err(io::Error::other(format!(
                "the archive is truncated within {name}; copy it again"
            )));
        }
        if members.insert(name.clone(), member).is_some() {
            return Err(io::Error::other(format!(
                "the archive contains {name} twice"
            )));
        }
    }
    Ok(members)
}
