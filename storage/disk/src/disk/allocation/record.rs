//! The file of an allocation map.
//!
//! ```text
//!  XXH3 of the body (8 bytes) │ length of the body (4) │ body: the header as one line of JSON, then the ranges
//! ```
//! A record is overwritten in place, without a flush. One that is torn, lost or late is either invalid or still true.

use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::DataRanges;
use crate::fence::write_all;
use crate::nfs::client::Stamp;
use crate::nfs::{Credential, FileHandle, NfsClient, NfsError, Stable};
use crate::volume::{DiskPath, RESERVED_PREFIX};

/// Exceeds one step of a server's file times: at most 10 ms on Linux, and 16 ms on Windows.
pub(crate) const CLOCK_STEP: Duration = Duration::from_millis(20);
/// Smaller files are cheap to read, and have no map.
pub(crate) const MAPPED_BYTES_MIN: u64 = 64 << 20;
/// Exceeds the largest record.
const FILE_BYTES_MAX: usize = 256 << 10;
const SUFFIX: &str = ".allocated";

/// Identifies the contents of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The hash of its handle.
    pub(super) file: u64,
    pub(crate) size_bytes: u64,
    pub(super) modified_ns: u64,
}

impl Version {
    /// Returns `None` if the server seems to count whole seconds, which would hide writes.
    pub(crate) fn of(file: &FileHandle, stamp: Stamp) -> Option<Version> {
        let version = Version {
            file: xxh3_64(&file.0),
            size_bytes: stamp.size_bytes,
            modified_ns: stamp.modified_ns,
        };
        (!stamp.modified_ns.is_multiple_of(1_000_000_000)).then_some(version)
    }
}

/// Says who may rely on a record's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Validity {
    /// Anyone: the version has lasted for a [`CLOCK_STEP`], so every later write changes it.
    Settled,
    /// Only the destination of a migration from the holder of this token, because no other writer comes between them.
    Handover(Token),
    /// Nobody: the guest was writing.
    Changing,
}

/// A snapshot whose file lists every guest write that a record lacks, or leaves it to newer snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cover {
    pub(super) snapshot: String,
    /// Whether a fill may add blocks of an image, which no snapshot lists.
    pub(super) is_backed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    pub(super) version: Version,
    pub(super) validity: Validity,
    pub(super) cover: Option<Cover>,
}

/// States that one version of a file has no data outside these ranges.
#[derive(Debug)]
pub(crate) struct Record {
    pub(super) header: Header,
    pub(super) ranges: DataRanges,
}

impl Record {
    pub(crate) fn settled(version: Version, ranges: DataRanges) -> Record {
        let header = Header {
            version,
            validity: Validity::Settled,
            cover: None,
        };
        Record { header, ranges }
    }

    /// Returns the ranges if anyone may use them for this version.
    pub(crate) fn ranges_of(self, version: Version) -> Option<DataRanges> {
        let is_valid = self.header.version == version && self.header.validity == Validity::Settled;
        is_valid.then_some(self.ranges)
    }

    fn encode(&self) -> Bytes {
        let mut body = serde_json::to_vec(&self.header).unwrap_or_default();
        body.push(b'\n');
        body.extend(self.ranges.encode());
        let (checksum, length) = (
            xxh3_64(&body).to_be_bytes(),
            (body.len() as u32).to_be_bytes(),
        );
        [&checksum[..], &length[..], &body[..]].concat().into()
    }

    fn decode(file: &[u8]) -> Option<Record> {
        let (checksum, rest) = file.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_be_bytes(*length) as usize)?;
        if xxh3_64(body) != u64::from_be_bytes(*checksum) {
            return None;
        }
        let line_end = body.iter().position(|byte| *byte == b'\n')?;
        Some(Record {
            header: serde_json::from_slice(&body[..line_end]).ok()?,
            ranges: DataRanges::decode(&body[line_end + 1..])?,
        })
    }
}

/// A map's file. It always has the group of [`Token::NONE`], so a change of owner does not claim it.
#[derive(Debug)]
pub(crate) struct MapFile {
    file: FileHandle,
    credential: Credential,
    transfer_bytes: u32,
}

impl MapFile {
    /// Names the map of a disk file in the same directory.
    pub(crate) fn name_for(disk: &str) -> String {
        format!("{RESERVED_PREFIX}{disk}{SUFFIX}")
    }

    /// The inverse of [`MapFile::name_for`].
    pub(crate) fn disk_of(name: &str) -> Option<&str> {
        name.strip_prefix(RESERVED_PREFIX)?.strip_suffix(SUFFIX)
    }

    pub(crate) async fn directory(
        client: &NfsClient,
        credential: Credential,
        disk: &DiskPath,
    ) -> Result<FileHandle, NfsError> {
        let mut place = client.root().clone();
        for directory in disk.parts().0 {
            place = client.lookup(credential, &place, directory).await?;
        }
        Ok(place)
    }

    pub(crate) async fn open(
        client: &NfsClient,
        uid: u32,
        disk: &DiskPath,
    ) -> Result<MapFile, NfsError> {
        let (gid, name) = (Token::NONE.gid(), MapFile::name_for(disk.parts().1));
        let credential = Credential { uid, gid };
        let place = MapFile::directory(client, credential, disk).await?;
        let file = client.lookup(credential, &place, &name).await?;
        let limits = client.fsinfo(credential).await?;
        Ok(MapFile {
            file,
            credential,
            transfer_bytes: limits.read_bytes_max.min(limits.write_bytes_max),
        })
    }

    /// Returns `None` if the file holds no intact record.
    pub(crate) async fn read(&self, client: &NfsClient) -> Result<Option<Record>, NfsError> {
        let mut bytes = Vec::<u8>::new();
        while bytes.len() < FILE_BYTES_MAX {
            let offset = bytes.len() as u64;
            let reply = client
                .read(self.credential, &self.file, offset, self.transfer_bytes)
                .await?;
            bytes.extend_from_slice(&reply.data);
            if reply.eof || reply.data.is_empty() {
                break;
            }
        }
        Ok(Record::decode(&bytes))
    }

    pub(crate) async fn write(&self, client: &NfsClient, record: &Record) -> Result<(), NfsError> {
        let (bytes, step) = (record.encode(), self.transfer_bytes as usize);
        for start in (0..bytes.len()).step_by(step) {
            let (at, part) = (
                start as u64,
                bytes.slice(start..bytes.len().min(start + step)),
            );
            write_all(
                client,
                self.credential,
                &self.file,
                at,
                part,
                Stable::UNSTABLE,
            )
            .await?;
        }
        Ok(())
    }
}
