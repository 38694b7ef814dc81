//! Defines what the log records about a shared LUN: its hosts, its free segments, and the one writer of each file.
//!
//! A host writes to the LUN under a *key*, which is also its SCSI reservation key. Everything that a host may write
//! belongs to its key: the files that it *holds*, and a *pool* of free segments. It passes these on either by draining
//! its writes and saying so, or by losing the key:
//!
//! ```text
//!  Join ─► Member ── node lost · host rebooted · broker restarted · Expel ─► Retired
//!                                                                               │ another host preempts the key and settles
//!          (forgotten) ◄── its pool is checked and freed ── Evicted ◄───────────┘ its files pass on
//! ```

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::SegmentSet;
use super::qemu_config::is_default;
use crate::ids::{LogIndex, NodeId, Token};

/// One host's membership of a LUN. Keys are random, so none is used twice, even after a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HostKey(pub u64);

impl fmt::Display for HostKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// The state of one LUN.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LunRecord {
    /// The entry that last changed this record.
    pub changed: LogIndex,
    /// Whether `files` and `free` match the LUN. A new or recovered volume is scanned first.
    pub is_scanned: bool,
    /// The formatted segments.
    pub segments: u32,
    /// The segments that neither a file nor a pool has.
    pub free: SegmentSet,
    pub hosts: BTreeMap<HostKey, LunHost>,
    /// The host that is scanning or growing the LUN.
    pub keeper: Option<HostKey>,
    /// The entry at which it became the keeper.
    pub kept_since: LogIndex,
    /// The files, by their first segment.
    pub files: BTreeMap<u32, LunFile>,
    /// Whether files may release segments, which the hosts of lower levels would not notice.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_trim: bool,
}

/// A host under one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LunHost {
    pub node: NodeId,
    pub standing: Standing,
    /// The segments that fit on the device, as this host sees it.
    pub capacity: u32,
    /// The granted segments that the host has not reported as used.
    pub pool: SegmentSet,
    /// The number of grants so far, and the segments of the last one.
    pub grants: u64,
    pub granted: SegmentSet,
    /// The segments that the host may have taken out of a file, and has not freed. Its eviction adds them to its pool.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trimming: SegmentSet,
    /// The number of its steps that announced or freed such segments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trims: u64,
}

/// The stage of a key's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    Member,
    /// The key gains nothing more, but its host may still write.
    Retired {
        /// Whether the host is known to have no write left, because it said so, rebooted or is off.
        is_drained: bool,
    },
    /// No write under the key can land any more.
    Evicted,
}

/// Identifies a file. `serial` and `nonce` are the two halves of its UUID on the LUN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LunFileId {
    /// The first segment.
    pub head: u32,
    /// Orders the files by age. It is at least the index of the entry that created the file.
    pub serial: u64,
    /// A random number, by which its creator finds it.
    pub nonce: u64,
}

/// A file on a LUN.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LunFile {
    pub id: LunFileId,
    pub stage: FileStage,
    /// Requests under any other fencing token are refused.
    pub token: Token,
    /// The only host that may write the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<HostKey>,
    /// The entry at which the holder last changed.
    pub held_since: LogIndex,
    /// The host that gets the file next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<HostKey>,
}

/// The stage of a file's life.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileStage {
    /// Its creator is still filling it.
    Draft,
    Named(String),
    /// Its holder is deleting it, and has reported these of its segments so far.
    Deleted(SegmentSet),
}

impl LunFile {
    /// The name, unless the file is a draft or deleted.
    pub fn name(&self) -> Option<&str> {
        match &self.stage {
            FileStage::Named(name) => Some(name),
            FileStage::Draft | FileStage::Deleted(_) => None,
        }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.stage, FileStage::Deleted(_))
    }
}

impl LunRecord {
    pub fn is_member(&self, key: HostKey) -> bool {
        let host = self.hosts.get(&key);
        host.is_some_and(|host| host.standing == Standing::Member)
    }

    /// Looks up a file, also if it is a draft or being deleted.
    pub fn file(&self, id: LunFileId) -> Option<&LunFile> {
        self.files.get(&id.head).filter(|file| file.id == id)
    }

    pub fn file_named(&self, name: &str) -> Option<&LunFile> {
        self.files.values().find(|file| file.name() == Some(name))
    }

    /// Whether the key has anything that it may be writing.
    pub fn may_be_writing(&self, key: HostKey) -> bool {
        self.keeper == Some(key) || self.files.values().any(|file| file.holder == Some(key))
    }

    /// Whether the key may be unmapping segments, which it can do after it has given up their file.
    pub fn may_be_unmapping(&self, key: HostKey) -> bool {
        self.hosts
            .get(&key)
            .is_some_and(|it| !it.trimming.is_empty())
    }

    /// Whether a deletion is under way. Its segments look unused on the LUN before the log has freed them.
    pub(crate) fn is_deleting(&self) -> bool {
        self.files.values().any(LunFile::is_deleted)
    }
}

impl Standing {
    /// Without a fence, only the host itself, its reboot or an administrator can end its writes.
    pub(crate) fn can_be_evicted(self, is_fenced: bool) -> bool {
        matches!(self, Standing::Retired { is_drained } if is_drained || is_fenced)
    }
}
