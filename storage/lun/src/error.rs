//! The errors of a LUN and its files.

use std::io;

use uuid::Uuid;

use crate::geometry::{FILE_BYTES_MAX, NAME_BYTES_MAX, Segment};

pub(crate) type Result<T> = std::result::Result<T, LunError>;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LunError {
    #[error("cannot access the LUN")]
    Io(#[from] io::Error),
    #[error(
        "the device has data at byte {offset}, such as a partition table or a file system; if nothing on it is needed, zero its first and last 64 MiB"
    )]
    NotBlank { offset: u64 },
    #[error("the device already holds volume {volume} of cluster {cluster}")]
    OtherVolume { volume: Uuid, cluster: Uuid },
    #[error("the device has no Baton label; check that this is the right LUN")]
    NoLabel,
    #[error("the copies of the LUN's label are damaged or contradict each other")]
    DamagedLabel,
    #[error("the LUN has format version {0}; upgrade Baton on this host")]
    Version(u32),
    #[error("the device has {0} bytes, but a LUN must have between 96 MiB and 512 TiB")]
    DeviceSize(u64),
    #[error(
        "the device is smaller than its label says; if the LUN has grown, rescan it on this host"
    )]
    Truncated,
    #[error("the LUN has no {0}")]
    NoSegment(Segment),
    #[error("{0} was granted as free, but a file uses it; scan the LUN")]
    InUse(Segment),
    #[error("this host has no free segment of the LUN")]
    Full,
    #[error("the file does not exist")]
    NotFound,
    #[error("a file name must have 1 to {NAME_BYTES_MAX} bytes")]
    Name,
    #[error("a file cannot be larger than {} TiB", FILE_BYTES_MAX >> 40)]
    FileSize,
    #[error("the file has the newer fencing token {0}")]
    NewerToken(u64),
    #[error("the request for {length} bytes at {offset} exceeds the file size ({size_bytes})")]
    OutOfRange {
        offset: u64,
        length: u64,
        size_bytes: u64,
    },
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// A record that cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("the record of {segment} is damaged: {defect}")]
pub struct Damage {
    pub segment: Segment,
    pub defect: Defect,
}

/// The kind of a [`Damage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum Defect {
    #[error("its checksum is wrong")]
    Checksum,
    #[error("a field has an invalid value")]
    Field,
    #[error("it does not match the record that links to it")]
    Link,
    #[error("it has a successor, but some of its blocks are missing")]
    MissingBlocks,
    #[error("it maps a block that is already mapped")]
    DuplicateBlock,
    #[error("it maps a block beyond the end of its file")]
    BeyondEnd,
}

impl Defect {
    pub(crate) fn at(self, segment: Segment) -> Damage {
        Damage {
            segment,
            defect: self,
        }
    }
}
