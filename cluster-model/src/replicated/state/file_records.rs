//! Defines the records that a volume stores about its files, so that they can be read without the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Backing, ImageKind, Snapshot};
use crate::ids::{Name, SnapshotId, Token, VolumeId};
use crate::replicated::trust::Sha256;

/// The records on a volume, by the name of the file that each describes.
pub type FileRecords = BTreeMap<String, FileRecord>;
/// The files on a volume, with their sizes in bytes and their fencing tokens.
pub type ListedFiles = BTreeMap<String, (u64, Token)>;

/// The description of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    /// The oldest token that the file can have. It distinguishes files that had the same name.
    pub since: Token,
    pub contents: Contents,
}

/// The kind of data in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Contents {
    /// A disk that needs no other file.
    Complete,
    /// The target of a copy that has not ended.
    Partial,
    /// A disk that needs an image and a block map.
    Backed(Backing),
    Image {
        name: Name,
        kind: ImageKind,
        size_bytes: u64,
        checksum: Sha256,
        /// Whether the file is in the trash, or remains only for unfilled disks.
        #[serde(default)]
        deleted: bool,
    },
}

/// A VM's snapshots, as its definition stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHistory {
    /// The VM's disks. The volume IDs are those of the cluster that wrote the definition.
    pub(crate) disks: Vec<(VolumeId, String)>,
    /// The snapshots with contents. Those that are being taken, or serve one copy, count as deleted.
    pub(crate) snapshots: Vec<Snapshot>,
    /// The number of snapshots that are not deleted. Release 0.3.0 listed only the newest of them.
    pub(crate) count: usize,
    /// The files of its other snapshots and of its change trackers.
    pub(crate) other_files: BTreeSet<String>,
    /// The token of a stopped VM. A disk with a newer one may have been written since.
    pub(crate) token: Option<Token>,
    pub(crate) reverts_to: Option<SnapshotId>,
    pub(crate) revert_begun: bool,
    pub(crate) resumes_from: Option<SnapshotId>,
}
