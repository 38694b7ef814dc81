//! Reads a file without a lock, while another host may write or delete it.

use std::ops::Range;

use crate::chain::Chain;
use crate::error::Result;
use crate::geometry::SEGMENT_BYTES;
use crate::lun::Lun;
use crate::map::{Run, read_runs};
use crate::record::{Bypass, FileId};

/// Each call that takes `&mut self` sees every write that was saved or flushed before it.
pub struct Reader {
    pub(crate) lun: Lun,
    pub(crate) chain: Chain,
}

/// The place of a range on the device, according to a map that may be out of date.
#[derive(Clone, PartialEq, Eq)]
pub struct Location {
    runs: Vec<Run>,
    bypass: Option<Bypass>,
    /// The check that must follow a read.
    pub check: MapCheck,
}

/// The records on which an answer from the map depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapCheck {
    /// The entries before the last segment are durable, and only a write to the head takes them away.
    Head,
    /// A write can fill a hole, and a power loss can undo an entry of the last segment.
    HeadAndTail,
}

impl Location {
    /// Reads data that may be another file's. It is valid only if a map that is checked *afterwards* has this location.
    pub fn read_unverified(&self, lun: &Lun, buffer: &mut [u8]) -> Result<()> {
        read_runs(&*lun.device, self.runs.clone(), buffer)
    }
}

impl Reader {
    pub fn open(lun: &Lun, file: FileId) -> Result<Reader> {
        loop {
            let head = lun.read_head(file)?;
            let before = head.bypass;
            let loaded = Chain::from_head(lun, head);
            // The chain may look damaged if the file was deleted or has shrunk, because its segments are reused.
            let (attributes, bypass) = lun.read_live_head(file)?;
            if bypass == before {
                let (lun, mut chain) = (lun.clone(), loaded?);
                chain.map.size_bytes = attributes.size_bytes;
                return Ok(Reader { lun, chain });
            }
        }
    }

    /// Fills the buffer, or fails and zeroes it.
    pub fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.read_verified(buffer, offset)
            .inspect_err(|_| buffer.fill(0))
    }

    /// A deletion, a release or a power loss during the read can give its segments to another file.
    fn read_verified(&mut self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.refresh()?;
        loop {
            let location = self.locate(offset, buffer.len() as u64)?;
            location.read_unverified(&self.lun, buffer)?;
            if !self.is_current(location.check)? {
                self.refresh()?;
            }
            if self.locate(offset, buffer.len() as u64)? == location {
                return Ok(());
            }
        }
    }

    /// Translates a range without any I/O.
    pub fn locate(&self, offset: u64, length: u64) -> Result<Location> {
        let map = &self.chain.map;
        let is_durable = |block: u32| {
            map.locate(block)
                .is_some_and(|(segment, _)| segment != map.last_segment())
        };
        Ok(Location {
            runs: map.runs(offset, length)?,
            bypass: self.chain.bypass,
            check: if map.blocks_of(offset, length)?.all(is_durable) {
                MapCheck::Head
            } else {
                MapCheck::HeadAndTail
            },
        })
    }

    /// Compares the map with the device. If they differ, it needs a [`Reader::refresh`].
    pub fn is_current(&self, check: MapCheck) -> Result<bool> {
        let chain = &self.chain;
        let has_same_tail = match check {
            MapCheck::Head => Ok(true),
            MapCheck::HeadAndTail => chain.reread_tail(&self.lun).map(|tail| {
                tail.is_some_and(|it| it.next.is_none() && it.slots == chain.tail.slots)
            }),
        };
        let (attributes, bypass) = self.lun.read_live_head(chain.tail.file)?;
        Ok(bypass == chain.bypass
            && attributes.size_bytes == chain.map.size_bytes
            && has_same_tail?)
    }

    /// Like [`Reader::next_data`], as of the last refresh.
    pub fn next_known_data(&self, offset: u64) -> Option<Range<u64>> {
        self.chain.map.next_data(offset)
    }

    /// Counts the file's segments, as of the last refresh.
    pub fn segment_count(&self) -> u32 {
        self.chain.map.segments.len() as u32
    }

    /// Returns the first allocated range at or after `offset`, or a part of it. The bytes before that range are zero.
    pub fn next_data(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        self.refresh()?;
        Ok(self.next_known_data(offset))
    }

    /// Returns the size of the file's segments.
    pub fn used_bytes(&mut self) -> Result<u64> {
        self.refresh()?;
        Ok(u64::from(self.segment_count()) * SEGMENT_BYTES)
    }

    /// Brings the map up to date. After a release, this loads all of it again.
    pub fn refresh(&mut self) -> Result<()> {
        let refreshed = self.chain.refresh(&self.lun);
        let (attributes, bypass) = self.lun.read_live_head(self.chain.tail.file)?;
        if bypass != self.chain.bypass {
            *self = Reader::open(&self.lun, self.chain.tail.file)?;
            return Ok(());
        }
        self.chain.map.size_bytes = attributes.size_bytes;
        refreshed
    }
}
