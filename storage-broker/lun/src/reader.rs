//! Reads a file without a lock, while another host may write or delete it.

use std::ops::Range;

use crate::chain::Chain;
use crate::error::Result;
use crate::geometry::SEGMENT_BYTES;
use crate::lun::Lun;
use crate::map::read_runs;
use crate::record::FileId;

/// Each call sees every write that was saved or flushed before it.
pub struct Reader {
    pub(crate) lun: Lun,
    pub(crate) chain: Chain,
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
        loop {
            self.refresh()?;
            let runs = self.chain.map.runs(offset, buffer.len() as u64)?;
            read_runs(&*self.lun.device, runs, buffer)?;
            let tail = self.chain.reread_tail(&self.lun);
            let (_, bypass) = self.lun.read_live_head(self.chain.tail.file)?;
            if bypass == self.chain.bypass && tail?.is_some() {
                return Ok(());
            }
        }
    }

    /// Returns the first allocated range at or after `offset`, or a part of it. The bytes before that range are zero.
    pub fn next_data(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        self.refresh()?;
        Ok(self.chain.map.next_data(offset))
    }

    /// Returns the size of the file's segments.
    pub fn used_bytes(&mut self) -> Result<u64> {
        self.refresh()?;
        Ok(self.chain.map.segments.len() as u64 * SEGMENT_BYTES)
    }

    pub(crate) fn refresh(&mut self) -> Result<()> {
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
