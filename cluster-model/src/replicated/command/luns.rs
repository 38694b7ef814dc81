//! Defines the steps by which hosts share a LUN.
//!
//! A step whose conditions no longer hold changes nothing, so each may arrive late or twice. Its proposer learns the
//! outcome from the [record](crate::replicated::state::LunRecord).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, Token};
use crate::replicated::state::{HostKey, LunFileId, SegmentSet};

/// A request or report of the host that has the command's key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum LunStep {
    /// Makes the key a member, and retires the node's earlier keys, under which it has no write left.
    Join { drained: BTreeSet<HostKey> },
    /// Retires the host's own key after it has drained.
    Leave,
    /// On a fenced LUN, retires the key that has held a file since the entry `since`, if this host is waiting for it.
    Expel { file: LunFileId, since: LogIndex },
    /// Reports that a retired key is preempted or drained, and that its last writes have settled.
    Evicted { host: HostKey },
    /// Frees the segments of an evicted key's pool that no file uses.
    Reclaimed { host: HostKey, unused: SegmentSet },
    /// Asks for more segments, unless the host has had more than `grants` grants.
    Refill { grants: u64, used: SegmentSet },
    /// Reports the size of the device on this host, or 0 if the host cannot reach it.
    Capacity { segments: u32 },
    /// Asks for the exclusive right to scan or grow the LUN.
    Keep,
    /// Reports a part of a scan.
    Found {
        files: Vec<FoundFile>,
        free: SegmentSet,
    },
    /// Ends a scan.
    Scanned { segments: u32, damaged: u32 },
    /// Ends the keeper's turn that began at the entry `since`, and frees the segments that it has formatted.
    Grown { since: LogIndex, segments: u32 },
    /// Reserves the first segment of a draft, which the host holds.
    Create { nonce: u64, token: Token },
    /// Names a file that the host holds. Another file of that name is deleted with `replace`, and wins without.
    Publish {
        file: LunFileId,
        name: String,
        replace: bool,
    },
    /// Asks to hold a file, and raises its token.
    Lock { file: LunFileId, token: Token },
    /// Gives up a file that the host has held since the entry `since`, and has drained.
    Unlock { file: LunFileId, since: LogIndex },
    /// Starts to delete a file, if it still has this token.
    Remove { file: LunFileId, token: Token },
    /// Starts to delete a file that the host holds, if it is still a draft.
    Abandon { file: LunFileId },
    /// Reports segments of a file whose deletion is durable on the LUN. They become free with the last report.
    Deleted {
        file: LunFileId,
        segments: SegmentSet,
        is_last: bool,
    },
    /// Announces that segments may leave a file that the host has held since the entry `since`. `trims` counts the
    /// host's earlier steps of this and the next kind.
    Trim {
        trims: u64,
        file: LunFileId,
        since: LogIndex,
        segments: SegmentSet,
    },
    /// Frees announced segments that have durably left their file.
    Trimmed { trims: u64, segments: SegmentSet },
}

/// A file that a scan has found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundFile {
    pub id: LunFileId,
    /// `None` for an unfinished draft, which is deleted.
    pub name: Option<String>,
    pub token: Token,
}
