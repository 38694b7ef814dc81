//! Follows the links between a file's records, and verifies them.
//!
//! A writer only adds entries to the last record, and links a successor once that record is full. Another host can
//! therefore bring its copy of the map up to date from the end of the chain, as long as the head has the same bypass.

use crate::error::{Damage, Defect, LunError, Result};
use crate::lun::{Lun, Stored};
use crate::map::BlockMap;
use crate::read_ahead::ReadAhead;
use crate::record::{Bypass, FileId, Record, Role};

/// The map of a file, which may be marked as deleted.
pub(crate) struct Chain {
    pub map: BlockMap,
    /// The record of the last segment.
    pub tail: Record,
    /// The head's bypass when the chain was loaded.
    pub bypass: Option<Bypass>,
}

impl Chain {
    pub(crate) fn load(lun: &Lun, file: FileId) -> Result<Chain> {
        Chain::from_head(lun, lun.read_head(file)?)
    }

    pub(crate) fn from_head(lun: &Lun, head: Record) -> Result<Chain> {
        let file = head.file;
        let mut chain = Chain {
            map: BlockMap::new(head.block_size, file.head),
            tail: Record::empty(file, head.role.clone(), head.block_size),
            bypass: head.bypass,
        };
        chain.follow(lun, head)?;
        Ok(chain)
    }

    /// Adds the blocks that the file's writer has recorded since the last call.
    pub(crate) fn refresh(&mut self, lun: &Lun) -> Result<()> {
        match self.reread_tail(lun)? {
            Some(tail) => self.follow(lun, tail),
            None => Chain::load(lun, self.tail.file).map(|mut chain| {
                // Concurrent reads keep using this map, even if the caller then fails to read the size.
                chain.map.size_bytes = self.map.size_bytes;
                *self = chain;
            }),
        }
    }

    /// Returns `None` if a power loss has undone an unflushed link or entry that this host had seen.
    pub(crate) fn reread_tail(&self, lun: &Lun) -> Result<Option<Record>> {
        let last = self.map.last_segment();
        if let Role::Extension { previous } = self.tail.role
            && self.bypass.is_none_or(|it| it.to != last)
            && lun.read_record(previous)?.and_then(|it| it.next) != Some(last)
        {
            return Ok(None);
        }
        Ok(lun.read_record(last)?.filter(|record| {
            let mut slots = self.tail.slots.iter().zip(&record.slots);
            record.file == self.tail.file
                && slots.all(|(known, now)| known.is_none() || known == now)
        }))
    }

    /// Takes a newer version of the last record, and all its successors.
    fn follow(&mut self, lun: &Lun, tail: Record) -> Result<()> {
        let mut ahead = ReadAhead::new(self.map.last_segment(), Ok(Some(tail)));
        loop {
            let segment = self.map.last_segment();
            let record = self.read_last(lun, &mut ahead)?;
            self.map.merge(&mut self.tail.slots, &record.slots)?;
            let Some(next) = record.next else {
                self.tail = record;
                return Ok(());
            };
            self.map.segments.push(next);
            self.tail = Record::empty(
                record.file,
                Role::Extension { previous: segment },
                record.block_size,
            );
        }
    }

    /// Reads the record of the last segment, and keeps those after it in `ahead`.
    fn read_last(&self, lun: &Lun, ahead: &mut ReadAhead) -> Result<Record> {
        let segment = self.map.last_segment();
        if let Some(Ok(record)) = ahead.take(segment).map(|stored| self.verify(stored)) {
            return Ok(record);
        }
        let stored = match ahead.read(lun, segment) {
            Err(LunError::NoSegment(_)) => return Err(Defect::Link.at(segment).into()),
            stored => stored?,
        };
        // A read that overlaps two writes can return a link without the entries that were written before it.
        self.verify(stored)
            .or_else(|_| Ok(self.verify(Ok(lun.read_record(segment)?))?))
    }

    /// Each record names its predecessor, so this also excludes loops.
    fn verify(&self, stored: Stored) -> std::result::Result<Record, Damage> {
        let (segment, expected) = (self.map.last_segment(), &self.tail);
        let is_head = self.map.segments.len() == 1;
        let record = stored?.map(|it| it.relinked(segment, self.bypass));
        let record = record.filter(|it| {
            (it.file, it.block_size) == (expected.file, expected.block_size)
                && (is_head || it.role == expected.role)
        });
        match record {
            None => Err(Defect::Link.at(segment)),
            Some(it) if it.next.is_some() && it.free_slot().is_some() => {
                Err(Defect::MissingBlocks.at(segment))
            }
            Some(record) => Ok(record),
        }
    }
}
