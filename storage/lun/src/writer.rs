//! Creates, writes and deletes files.
//!
//! A slot is durably zero before it gets a block. Its data and its entry may then reach the disk in either order, since
//! one without the other reads as the hole that was there before. A first write thus needs no flush of its own.

mod in_place;
mod trim;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use host_util::lock::{MutexExt, RwLockExt};
use uuid::Uuid;

use self::in_place::Overwrites;
use self::trim::Trims;
use crate::chain::Chain;
use crate::device::Buffer;
use crate::error::{LunError, Result};
use crate::geometry::{BlockSize, Segment};
use crate::lun::Lun;
use crate::map::{BlockMap, Run, read_runs};
use crate::pool::Pool;
use crate::reader::Reader;
use crate::record::{Attributes, Bypass, FileId, Record, Role};

impl Lun {
    /// Creates a file of zeroes, durably. After an I/O error the file may exist. Names need not be unique.
    pub fn create(
        &self,
        pool: &Pool,
        attributes: Attributes,
        block_size: BlockSize,
    ) -> Result<FileId> {
        attributes.validate()?;
        // The record is freed first, because a torn write could combine the new head with a deleted file's entries.
        let file = FileId {
            head: pool.take(self, None)?,
            uuid: Uuid::new_v4(),
        };
        self.write_head(file, attributes, block_size).map(|()| file)
    }

    /// Like [`Lun::create`], in a free segment and with a UUID that the caller has chosen.
    pub fn create_at(
        &self,
        file: FileId,
        attributes: Attributes,
        block_size: BlockSize,
    ) -> Result<()> {
        attributes.validate()?;
        self.prepare(file.head, None)?;
        self.write_head(file, attributes, block_size)
    }

    fn write_head(
        &self,
        file: FileId,
        attributes: Attributes,
        block_size: BlockSize,
    ) -> Result<()> {
        let record = Record::empty(file, Role::Head(attributes), block_size);
        self.write_record(file.head, Some(&record))?;
        Ok(self.device.flush()?)
    }

    /// Deletes a file in one atomic step, and returns its segments. The caller counts as the file's writer. It may
    /// repeat the call until one of the segments is granted again.
    pub fn delete(&self, file: FileId, token: u64) -> Result<Vec<Segment>> {
        let mut head = self.read_head(file)?;
        let chain = match (Chain::load(self, file), &head.role) {
            (Err(LunError::Damaged(_)), Role::DeletedHead) => return Err(LunError::NotFound),
            (chain, _) => chain?,
        };
        if let Role::Head(attributes) = &head.role {
            check_token(attributes, token)?;
            head.role = Role::DeletedHead;
            self.write_record(file.head, Some(&head))?;
        }
        self.device.flush()?;
        Ok(chain.map.segments)
    }
}

fn check_token(attributes: &Attributes, token: u64) -> Result<()> {
    if attributes.token > token {
        Err(LunError::NewerToken(attributes.token))
    } else {
        Ok(())
    }
}

/// A file's only writer, which many threads may share. Any failed call can be repeated. Writes that are not flushed
/// before it is dropped may be lost.
pub struct Writer {
    lun: Lun,
    pool: Pool,
    /// Serializes changes to the records. Locked before `map`.
    tail: Mutex<Tail>,
    /// Never locked during I/O, so an allocation does not delay requests for other blocks.
    map: Mutex<BlockMap>,
    /// A write of part of a sector holds this exclusively, because it rewrites the rest of that sector.
    sectors: RwLock<()>,
    overwrites: Overwrites,
    /// Set before a block is mapped, and cleared once its entry is on the device. Changed only under `tail`.
    has_unsaved_entries: AtomicBool,
    /// Never locked during I/O.
    trims: Mutex<Trims>,
    /// The bypass in the head.
    bypass: Option<Bypass>,
}

/// The last segment.
struct Tail {
    segment: Segment,
    record: Record,
    /// Whether the device has an older version of the record.
    is_dirty: bool,
    /// Whether the free slots are zero. A former writer may have filled some without recording them.
    is_zeroed: bool,
}

impl Writer {
    /// Takes a file over, and records the token. All I/O of its former writer must have ended.
    ///
    /// This reads only the records that changed since the reader's last call, so a migration's destination can load the
    /// map before the cutover.
    pub fn claim(mut reader: Reader, pool: Pool, token: u64) -> Result<Writer> {
        reader.refresh()?;
        let Chain {
            map,
            tail: record,
            bypass,
        } = reader.chain;
        let tail = Tail {
            segment: map.last_segment(),
            record,
            is_dirty: false,
            is_zeroed: false,
        };
        let writer = Writer {
            lun: reader.lun,
            pool,
            tail: tail.into(),
            map: map.into(),
            sectors: RwLock::default(),
            overwrites: Overwrites::default(),
            has_unsaved_entries: AtomicBool::new(false),
            trims: Mutex::default(),
            bypass,
        };
        writer.rekey(token)?;
        Ok(writer)
    }

    /// Gives up writing, and keeps the map for later reads or claims.
    pub fn into_reader(self) -> Reader {
        let tail = self.tail.locked().record.clone();
        let map = self
            .map
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        let (lun, bypass) = (self.lun, self.bypass);
        let chain = Chain { map, tail, bypass };
        Reader { lun, chain }
    }

    /// Records a token, durably, unless the file has a newer one.
    pub fn rekey(&self, token: u64) -> Result<()> {
        self.update(|old| check_token(&old, token).map(|()| Attributes { token, ..old }))
    }

    /// Enlarges the file, durably. A smaller size is ignored.
    pub fn grow(&self, size_bytes: u64) -> Result<()> {
        self.update(|old| {
            Ok(Attributes {
                size_bytes: size_bytes.max(old.size_bytes),
                ..old
            })
        })
    }

    /// Flushes the file and then renames it, so that the new name proves that the contents are complete.
    pub fn rename(&self, name: String) -> Result<()> {
        self.flush()?;
        self.update(|old| Ok(Attributes { name, ..old }))
    }

    /// Like [`Writer::rename`], and sets the size of a file that was created larger. The size must cover its blocks.
    pub fn finish(&self, name: String, size_bytes: u64) -> Result<()> {
        let beyond = {
            let map = self.map.locked();
            let end = map.blocks_of(0, size_bytes)?.end;
            map.blocks_from(end).next()
        };
        if beyond.is_some() {
            return Err(LunError::FileSize);
        }
        self.flush()?;
        self.update(|old| {
            Ok(Attributes {
                name,
                size_bytes,
                ..old
            })
        })
    }

    /// See [`Reader::next_data`].
    pub fn next_data(&self, offset: u64) -> Option<Range<u64>> {
        self.map.locked().next_data(offset)
    }

    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let runs = self.runs(offset, buffer.len() as u64)?;
        read_runs(&*self.lun.device, runs, buffer)
    }

    /// Writes any range of bytes. With [`LunError::Full`], the contents have not changed.
    pub fn write_at(&self, data: &[u8], offset: u64) -> Result<()> {
        let blocks = self.map.locked().blocks_of(offset, data.len() as u64)?;
        for block in blocks.clone().filter(|block| !self.is_mapped(*block)) {
            self.allocate(block)?;
        }
        let runs = self.runs(offset, data.len() as u64)?;
        let stored = runs
            .iter()
            .try_for_each(|run| self.store(run, Some(&data[run.part.clone()])));
        self.trims.locked().unmark(blocks);
        stored
    }

    /// Makes all completed writes visible to readers and to the next writer. Only a power loss can still undo them.
    pub fn save(&self) -> Result<()> {
        // Most writes need no entry, and must not wait for another one's new segment.
        if self.has_unsaved_entries.load(Ordering::SeqCst) {
            let mut tail = self.tail.locked();
            tail.save(&self.lun)?;
            self.has_unsaved_entries.store(false, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Makes all completed writes durable, and visible to readers.
    pub fn flush(&self) -> Result<()> {
        self.tail.locked().save(&self.lun)?;
        Ok(self.lun.device.flush()?)
    }

    fn runs(&self, offset: u64, length: u64) -> Result<Vec<Run>> {
        self.map.locked().runs(offset, length)
    }

    fn is_mapped(&self, block: u32) -> bool {
        self.map.locked().locate(block).is_some()
    }

    /// Writes `data` or zeroes: a partial sector, whole sectors, and another partial one.
    fn store(&self, run: &Run, data: Option<&[u8]>) -> Result<()> {
        let (device, sector_bytes) = (&self.lun.device, self.lun.device.sector_bytes());
        let (start, end) = (run.device_offset, run.device_offset + run.part.len() as u64);
        let part = |range: &Range<u64>| {
            data.map(|data| &data[(range.start - start) as usize..(range.end - start) as usize])
        };
        let first = start.next_multiple_of(sector_bytes).min(end);
        let whole = first..(end - end % sector_bytes).max(first);
        if !whole.is_empty() {
            let _shared = self.sectors.read_locked();
            match part(&whole) {
                Some(data) => device.write_at(data, first)?,
                None => device.zero(first, whole.end - first)?,
            }
        }
        for edge in [start..first, whole.end..end]
            .iter()
            .filter(|it| !it.is_empty())
        {
            let _exclusive = self.sectors.write_locked();
            self.await_overwrites();
            let offset = edge.start - edge.start % sector_bytes;
            let mut sector = Buffer::zeroed(sector_bytes as usize);
            device.read_at(&mut sector, offset)?;
            let changed = &mut sector[(edge.start - offset) as usize..(edge.end - offset) as usize];
            match part(edge) {
                Some(data) => changed.copy_from_slice(data),
                None => changed.fill(0),
            }
            device.write_at(&sector, offset)?;
        }
        Ok(())
    }

    fn allocate(&self, block: u32) -> Result<()> {
        let mut tail = self.tail.locked();
        if self.is_mapped(block) {
            return Ok(());
        }
        let slot = match tail.record.free_slot() {
            Some(slot) => tail.zero_free_slots(&self.lun).map(|()| slot)?,
            None => self.extend(&mut tail).map(|()| 0)?,
        };
        (tail.record.slots[slot], tail.is_dirty) = (Some(block), true);
        self.has_unsaved_entries.store(true, Ordering::SeqCst);
        self.map.locked().insert(block, slot);
        Ok(())
    }

    /// Appends a segment. The full record and its empty successor are durable before the link between them is written.
    fn extend(&self, tail: &mut Tail) -> Result<()> {
        let role = Role::Extension {
            previous: tail.segment,
        };
        let record = Record::empty(tail.record.file, role, tail.record.block_size);
        tail.save(&self.lun)?;
        let segment = match tail.record.next {
            // An earlier attempt failed while it wrote the link.
            Some(segment) => segment,
            None => self.pool.take(&self.lun, Some(&record))?,
        };
        (tail.record.next, tail.is_dirty) = (Some(segment), true);
        tail.save(&self.lun)?;
        // If the array lost the link under a writer that continues, every later segment would be lost with it.
        self.lun.device.flush()?;
        self.map.locked().segments.push(segment);
        *tail = Tail {
            segment,
            record,
            is_dirty: false,
            is_zeroed: true,
        };
        Ok(())
    }

    fn update(&self, change: impl FnOnce(Attributes) -> Result<Attributes>) -> Result<()> {
        let mut tail = self.tail.locked();
        tail.save(&self.lun)?;
        let mut head = self.lun.read_head(tail.record.file)?;
        let Role::Head(old) = head.role else {
            return Err(LunError::NotFound);
        };
        let new = change(old)?;
        new.validate()?;
        let size_bytes = new.size_bytes;
        head.role = Role::Head(new);
        if tail.segment == head.file.head {
            tail.record.role = head.role.clone();
        }
        self.lun.write_record(head.file.head, Some(&head))?;
        self.lun.device.flush()?;
        self.map.locked().size_bytes = size_bytes;
        Ok(())
    }
}

impl Tail {
    fn save(&mut self, lun: &Lun) -> Result<()> {
        if self.is_dirty {
            lun.write_record(self.segment, Some(&self.record))?;
            self.is_dirty = false;
        }
        Ok(())
    }

    fn zero_free_slots(&mut self, lun: &Lun) -> Result<()> {
        if self.is_zeroed {
            return Ok(());
        }
        let mut offset = self.segment.data_offset();
        for slots in self
            .record
            .slots
            .chunk_by(|a, b| a.is_none() == b.is_none())
        {
            let length = slots.len() as u64 * self.record.block_size.bytes();
            if slots[0].is_none() {
                lun.device.zero(offset, length)?;
            }
            offset += length;
        }
        lun.device.flush()?;
        self.is_zeroed = true;
        Ok(())
    }
}
