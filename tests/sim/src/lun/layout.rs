//! The contents of the LUN: the files, and the segments that each of them has.

use std::collections::BTreeMap;

use cluster_model::storage::lun::{FoundFile, LunFileId, SegmentSet};
use cluster_model::{LogIndex, Token};

#[derive(Default)]
pub(super) struct Layout {
    /// The formatted segments, according to the label.
    pub(super) segments: u32,
    /// By head. A deleted file stays until its head is used again.
    pub(super) files: BTreeMap<u32, StoredFile>,
}

pub(super) struct StoredFile {
    pub(super) found: FoundFile,
    pub(super) chain: Vec<u32>,
    pub(super) is_deleted: bool,
}

/// A command that changes the LUN.
#[derive(Clone, Debug)]
pub(super) enum Write {
    File(Turn, Change),
    /// Writes free records from `first` up to `end`, and the label.
    Format {
        first: u32,
        end: u32,
    },
}

/// The right under which a host writes a file. The array does not see it, but the invariants do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) file: LunFileId,
    pub(super) since: LogIndex,
    pub(super) token: Token,
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    Create,
    /// Records the turn's token.
    Token,
    Name(String),
    /// Appends a segment to the chain.
    Link(u32),
    /// A guest's writes have ascending sequence numbers, and all go to one block.
    Data {
        sequence: Option<u32>,
    },
    Delete,
}

impl Layout {
    /// Looks up a file, also if it is deleted.
    pub(super) fn file(&self, id: LunFileId) -> Option<&StoredFile> {
        self.files.get(&id.head).filter(|it| it.found.id == id)
    }

    pub(super) fn live_files(&self) -> impl Iterator<Item = &StoredFile> {
        self.files.values().filter(|file| !file.is_deleted)
    }

    pub(super) fn user_of(&self, segment: u32) -> Option<LunFileId> {
        let file = self.live_files().find(|it| it.chain.contains(&segment));
        file.map(|it| it.found.id)
    }

    pub(super) fn unused(&self, segments: &SegmentSet) -> SegmentSet {
        let segments = segments.iter();
        segments.filter(|it| self.user_of(*it).is_none()).collect()
    }

    pub(super) fn apply(&mut self, write: Write) {
        let (
            Turn {
                file: id, token, ..
            },
            change,
        ) = match write {
            Write::File(turn, change) => (turn, change),
            Write::Format { end, .. } => return self.segments = self.segments.max(end),
        };
        let file = self.files.get_mut(&id.head).filter(|it| it.found.id == id);
        match (change, file) {
            (Change::Create, None) => {
                let name = None;
                let file = StoredFile {
                    found: FoundFile { id, name, token },
                    chain: vec![id.head],
                    is_deleted: false,
                };
                self.files.insert(id.head, file);
            }
            (Change::Token, Some(file)) => file.found.token = token,
            (Change::Name(name), Some(file)) => file.found.name = Some(name),
            (Change::Link(next), Some(file)) if !file.chain.contains(&next) => {
                file.chain.push(next)
            }
            (Change::Delete, Some(file)) => file.is_deleted = true,
            _ => {}
        }
    }
}
