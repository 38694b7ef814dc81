//! The record of a segment: the file that it belongs to, and the block in each of its slots.

use uuid::Uuid;

use crate::error::{Defect, LunError};
use crate::geometry::{BlockSize, FILE_BYTES_MAX, NAME_BYTES_MAX, Segment};
use crate::sector::{PAYLOAD_BYTES, SECTOR_BYTES, field, put};

const FREE: u8 = 0;
const HEAD: u8 = 1;
const DELETED_HEAD: u8 = 2;
const EXTENSION: u8 = 3;

const KIND_AT: usize = 0;
const BLOCK_SHIFT_AT: usize = 1;
const NAME_LENGTH_AT: usize = 2;
const HEAD_AT: usize = 4;
const PREVIOUS_AT: usize = 8;
const NEXT_AT: usize = 12;
const UUID_AT: usize = 16;
const SIZE_AT: usize = 32;
const TOKEN_AT: usize = 40;
const NAME_AT: usize = 48;
const BYPASS_SERIAL_AT: usize = 304;
const BYPASS_FROM_AT: usize = 312;
const BYPASS_TO_AT: usize = 316;

/// Locates a file. The UUID distinguishes it from later files that begin in the same segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId {
    pub head: Segment,
    pub uuid: Uuid,
}

/// A file's name, size and fencing token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    pub name: String,
    pub size_bytes: u64,
    pub token: u64,
}

impl Attributes {
    pub(crate) fn validate(&self) -> Result<(), LunError> {
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) {
            return Err(LunError::Name);
        }
        if self.size_bytes > FILE_BYTES_MAX {
            return Err(LunError::FileSize);
        }
        Ok(())
    }
}

/// A segment's place in its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Head(Attributes),
    DeletedHead,
    Extension { previous: Segment },
}

/// The link around the segment that a file has released last. It overrides the records at both of its ends, so one
/// write to the head changes the chain and tells every reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bypass {
    /// The number of segments that the file has released.
    pub serial: u64,
    pub from: Segment,
    pub to: Segment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub file: FileId,
    pub role: Role,
    pub block_size: BlockSize,
    pub next: Option<Segment>,
    /// Only in a head.
    pub bypass: Option<Bypass>,
    /// The number of the file's block in each slot.
    pub slots: Vec<Option<u32>>,
}

impl Record {
    pub(crate) fn empty(file: FileId, role: Role, block_size: BlockSize) -> Record {
        Record {
            file,
            role,
            block_size,
            next: None,
            bypass: None,
            slots: vec![None; block_size.slots()],
        }
    }

    pub(crate) fn free_slot(&self) -> Option<usize> {
        self.slots.iter().position(Option::is_none)
    }

    /// Corrects the links of this record of `segment`.
    pub(crate) fn relinked(mut self, segment: Segment, bypass: Option<Bypass>) -> Record {
        match bypass {
            Some(it) if it.from == segment => self.next = Some(it.to),
            Some(it) if it.to == segment => self.role = Role::Extension { previous: it.from },
            _ => {}
        }
        self
    }

    /// Fills a zeroed page, except for its checksums.
    pub(crate) fn encode(&self, page: &mut [u8]) {
        page[KIND_AT] = match &self.role {
            Role::Head(attributes) => {
                page[NAME_LENGTH_AT] = attributes.name.len() as u8;
                put(page, NAME_AT, attributes.name.as_bytes());
                put(page, SIZE_AT, &attributes.size_bytes.to_le_bytes());
                put(page, TOKEN_AT, &attributes.token.to_le_bytes());
                HEAD
            }
            Role::DeletedHead => DELETED_HEAD,
            Role::Extension { previous } => {
                put_number(page, PREVIOUS_AT, Some(previous.0));
                EXTENSION
            }
        };
        page[BLOCK_SHIFT_AT] = self.block_size.bytes().ilog2() as u8;
        put_number(page, HEAD_AT, Some(self.file.head.0));
        put_number(page, NEXT_AT, self.next.map(|next| next.0));
        put(page, UUID_AT, self.file.uuid.as_bytes());
        if let Some(bypass) = self.bypass {
            put(page, BYPASS_SERIAL_AT, &bypass.serial.to_le_bytes());
            put_number(page, BYPASS_FROM_AT, Some(bypass.from.0));
            put_number(page, BYPASS_TO_AT, Some(bypass.to.0));
        }
        for (slot, block) in self.slots.iter().enumerate() {
            put_number(page, slot_at(slot), *block);
        }
    }

    /// Parses a page whose checksums are intact. Returns `None` for a free record.
    pub(crate) fn decode(page: &[u8], segment: Segment) -> Result<Option<Record>, Defect> {
        let link = |at| number(page, at).map(Segment);
        let role = match page[KIND_AT] {
            FREE => return Ok(None),
            HEAD => Role::Head(attributes(page).ok_or(Defect::Field)?),
            DELETED_HEAD => Role::DeletedHead,
            EXTENSION => Role::Extension {
                previous: link(PREVIOUS_AT).ok_or(Defect::Field)?,
            },
            _ => return Err(Defect::Field),
        };
        let block_size = match page[BLOCK_SHIFT_AT] {
            16 => BlockSize::Small,
            20 => BlockSize::Large,
            _ => return Err(Defect::Field),
        };
        let is_head = page[KIND_AT] != EXTENSION;
        let head = link(HEAD_AT).filter(|head| (*head == segment) == is_head);
        let bypass = match u64::from_le_bytes(field(page, BYPASS_SERIAL_AT)) {
            0 => None,
            serial => Some(Bypass {
                serial,
                from: link(BYPASS_FROM_AT).ok_or(Defect::Field)?,
                to: link(BYPASS_TO_AT).ok_or(Defect::Field)?,
            }),
        };
        Ok(Some(Record {
            file: FileId {
                head: head.ok_or(Defect::Field)?,
                uuid: Uuid::from_bytes(field(page, UUID_AT)),
            },
            role,
            block_size,
            next: link(NEXT_AT),
            bypass,
            slots: (0..block_size.slots())
                .map(|slot| number(page, slot_at(slot)))
                .collect(),
        }))
    }
}

fn attributes(page: &[u8]) -> Option<Attributes> {
    let name = &page[NAME_AT..][..page[NAME_LENGTH_AT].into()];
    let attributes = Attributes {
        name: str::from_utf8(name).ok()?.to_owned(),
        size_bytes: u64::from_le_bytes(field(page, SIZE_AT)),
        token: u64::from_le_bytes(field(page, TOKEN_AT)),
    };
    attributes.validate().ok().map(|()| attributes)
}

fn slot_at(slot: usize) -> usize {
    const PER_SECTOR: usize = PAYLOAD_BYTES / 4;
    (1 + slot / PER_SECTOR) * SECTOR_BYTES + slot % PER_SECTOR * 4
}

/// Segment and block numbers are stored plus one, so that zero means none.
fn number(page: &[u8], at: usize) -> Option<u32> {
    u32::from_le_bytes(field(page, at)).checked_sub(1)
}

fn put_number(page: &mut [u8], at: usize, number: Option<u32>) {
    put(page, at, &number.map_or(0, |it| it + 1).to_le_bytes());
}
