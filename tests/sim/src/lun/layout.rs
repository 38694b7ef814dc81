//! The contents of the LUN, and the meaning of a write to it.
//!
//! The labels and records are stored as the server writes them, and data is dropped. The invariants use a decoder of
//! their own, which follows the format in `storage/lun/src/lib.rs`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, Mutex};
use std::{fmt, io};

use cluster_model::LogIndex;
use cluster_model::storage::lun::{HostKey, LunFileId};
use host_util::lock::MutexExt;
use lun_layout::{Device, Identity, Lun, SEGMENT_BYTES};
use storage_disk::lun::wire::Target;
use uuid::Uuid;

pub(super) const IDENTITY: Identity = Identity {
    volume: Uuid::from_u128(1),
    cluster: Uuid::from_u128(2),
};
pub(super) const PAGE_BYTES: usize = 4096;
pub(super) const TABLE_OFFSET: u64 = SEGMENT_BYTES;
const DATA_OFFSET: u64 = 2 * SEGMENT_BYTES;
const DELETED_HEAD: u8 = 2;
const EXTENSION: u8 = 3;

pub(super) struct Layout {
    pub(super) pages: Pages,
    records: BTreeMap<u32, Record>,
    /// The segments of each file that is not deleted.
    pub(super) chains: BTreeMap<LunFileId, Vec<u32>>,
}

/// The pages that have been written, by offset.
#[derive(Default)]
pub(super) struct Pages(Mutex<BTreeMap<u64, Vec<u8>>>);

/// The record of a segment that is not free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    file: LunFileId,
    kind: u8,
    next: Option<u32>,
    /// In a head: a segment, and the successor that overrides its own.
    bypass: Option<(u32, u32)>,
}

/// A command that changes the LUN. The array sees only the change, and the invariants see the rest.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) change: Change,
    pub(super) key: Option<HostKey>,
    /// `None` for growth, and if the host has learned of a recovery.
    pub(super) turn: Option<Turn>,
    pub(super) origin: Option<Origin>,
}

/// One host's time as the holder of a file.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) file: LunFileId,
    pub(super) since: LogIndex,
}

/// The request for which a server writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) target: Target,
    /// A guest's writes have ascending sequence numbers, and count as going to one block.
    pub(super) sequence: Option<u32>,
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    Label(Bytes),
    /// Writes free records for new segments.
    Format(Range<u32>, Bytes),
    Record(u32, Option<Record>, Bytes),
    Zero(u32),
    Unmap(u32),
    Data(u32),
}

#[derive(Clone)]
pub(super) struct Bytes {
    offset: u64,
    data: Rc<[u8]>,
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {:#x}", self.offset)
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.change)?;
        if let Some(key) = self.key {
            write!(f, " as {key}")?;
        }
        if let Some(Turn { file, since }) = self.turn {
            write!(f, " in turn {} of file {}", since.0, file.head)?;
        }
        if let Some(Origin { target, sequence }) = self.origin {
            write!(f, " under {:?}, sequence {sequence:?}", target.token)?;
        }
        Ok(())
    }
}

pub(super) fn device_bytes(segments: u32) -> u64 {
    DATA_OFFSET + u64::from(segments) * SEGMENT_BYTES
}

pub(super) fn segment_at(offset: u64) -> u32 {
    ((offset - DATA_OFFSET) / SEGMENT_BYTES) as u32
}

impl Change {
    pub(super) fn of(data: &[u8], offset: u64) -> Change {
        if offset >= DATA_OFFSET {
            return Change::Data(segment_at(offset));
        }
        let bytes = Bytes {
            offset,
            data: data.into(),
        };
        let Some(in_table) = offset.checked_sub(TABLE_OFFSET) else {
            return Change::Label(bytes);
        };
        // The LUN always grows by several segments.
        match (in_table as usize / PAGE_BYTES, data.len() / PAGE_BYTES) {
            (segment, 1) => Change::Record(segment as u32, Record::decode(data), bytes),
            (first, count) => Change::Format(first as u32..(first + count) as u32, bytes),
        }
    }

    /// Returns the segment, if the change is one of a file.
    pub(super) fn segment(&self) -> Option<u32> {
        match *self {
            Change::Record(segment, ..)
            | Change::Zero(segment)
            | Change::Unmap(segment)
            | Change::Data(segment) => Some(segment),
            Change::Label(_) | Change::Format(..) => None,
        }
    }

    pub(super) fn is_deletion(&self) -> bool {
        matches!(self, Change::Record(_, Some(record), _) if record.kind == DELETED_HEAD)
    }
}

impl Record {
    fn decode(page: &[u8]) -> Option<Record> {
        let number = |at: usize| u32::from_le_bytes(field(page, at)).checked_sub(1);
        Some(Record {
            file: LunFileId {
                head: number(4)?,
                serial: u64::from_be_bytes(field(page, 16)),
                nonce: u64::from_be_bytes(field(page, 24)),
            },
            kind: page[0],
            next: number(12),
            bypass: number(312).zip(number(316)),
        })
    }
}

fn field<const N: usize>(page: &[u8], at: usize) -> [u8; N] {
    *page[at..].first_chunk().expect("a whole page")
}

impl Layout {
    /// Returns a LUN with a label and no segments.
    pub(super) fn new() -> Layout {
        static LABELED: LazyLock<Arc<Pages>> = LazyLock::new(|| {
            let pages = Arc::new(Pages::default());
            Lun::label(pages.clone(), IDENTITY).expect("a blank device");
            pages
        });
        Layout {
            pages: Pages(LABELED.0.locked().clone().into()),
            records: BTreeMap::new(),
            chains: BTreeMap::new(),
        }
    }

    pub(super) fn is_deleted(&self, file: LunFileId) -> bool {
        let head = self.records.get(&file.head);
        head.is_some_and(|it| it.file == file && it.kind == DELETED_HEAD)
    }

    /// Returns the file that a segment's record names, even if no chain reaches it.
    pub(super) fn named_by(&self, segment: u32) -> Option<LunFileId> {
        self.records.get(&segment).map(|it| it.file)
    }

    pub(super) fn user_of(&self, segment: u32) -> Option<LunFileId> {
        let user = self.chains.iter().find(|(_, it)| it.contains(&segment));
        user.map(|(file, _)| *file)
    }

    pub(super) fn apply(&mut self, change: &Change) {
        let (Change::Label(bytes) | Change::Format(_, bytes) | Change::Record(_, _, bytes)) =
            change
        else {
            return;
        };
        self.pages.store(&bytes.data, bytes.offset);
        match change {
            Change::Record(segment, record, _) => {
                self.records.remove(segment);
                self.records.extend(record.map(|it| (*segment, it)));
            }
            Change::Format(segments, _) => self.records.retain(|it, _| !segments.contains(it)),
            _ => {}
        }
        let is_head = |it: &&Record| !matches!(it.kind, DELETED_HEAD | EXTENSION);
        let chain = |&Record { file, bypass, .. }: &Record| {
            let next = |it: &u32| match bypass {
                Some((from, to)) if from == *it => Some(to),
                _ => self.records.get(it).filter(|it| it.file == file)?.next,
            };
            let chain = std::iter::successors(Some(file.head), next);
            (file, chain.take(self.records.len() + 1).collect())
        };
        let heads = self.records.values().filter(is_head);
        self.chains = heads.map(chain).collect();
    }
}

impl Pages {
    fn store(&self, data: &[u8], offset: u64) {
        let pages = data.chunks(PAGE_BYTES).map(<[u8]>::to_vec);
        let offsets = (offset..).step_by(PAGE_BYTES);
        self.0.locked().extend(offsets.zip(pages));
    }
}

impl Device for Pages {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(device_bytes(1))
    }

    fn sector_bytes(&self) -> u64 {
        PAGE_BYTES as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (pages, offsets) = (self.0.locked(), (offset..).step_by(PAGE_BYTES));
        for (page, offset) in buffer.chunks_mut(PAGE_BYTES).zip(offsets) {
            page.copy_from_slice(pages.get(&offset).map_or(&[0; PAGE_BYTES], Vec::as_slice));
        }
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.store(data, offset);
        Ok(())
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        let range = offset..offset + length;
        self.0.locked().retain(|offset, _| !range.contains(offset));
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}
