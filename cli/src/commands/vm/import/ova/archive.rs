//! Locates the files in a tar archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};

/// What is read of an archive to list it: enough for a thousand files. A long name is read whole, however long it says that it is.
const HEADERS_BYTES_MAX: u64 = 2 << 20;

/// One file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub offset: u64,
    pub size_bytes: u64,
}

/// A file of which only so much is read, wherever.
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

/// Its regular files by their names; links and whatever else it has are as if they were not there.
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
