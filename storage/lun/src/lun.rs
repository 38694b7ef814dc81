//! A formatted device and its tables of records.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::device::{Buffer, Device};
use crate::error::{Damage, Defect, LunError, Result};
use crate::geometry::{PAGE_BYTES, SEGMENTS_MAX, Segment, segments_in};
use crate::label::{Identity, Label};
use crate::record::{Attributes, Bypass, FileId, Record, Role};
use crate::sector;

/// This much at each end of a new LUN must be zero. Partition tables, file systems, LVM and RAID keep their signatures
/// there, and a test for zeroes also protects formats that no signature list knows.
const BLANK_BYTES: u64 = 4 << 20;
/// The records in one request of a pass over all tables.
pub(crate) const BATCH_RECORDS: u32 = 256;

/// A record as it was read; `None` if it is free.
pub(crate) type Stored = std::result::Result<Option<Record>, Damage>;

/// One host's handle of a LUN.
#[derive(Clone)]
pub struct Lun {
    pub(crate) device: Arc<dyn Device>,
    identity: Identity,
    /// The count in the label when this host last read it.
    segments: Arc<AtomicU32>,
    pub(crate) progress: Arc<AtomicU64>,
}

impl Lun {
    /// Formats a blank device. With the same identity, it completes an interrupted attempt, and keeps all files.
    pub fn format(device: Arc<dyn Device>, identity: Identity) -> Result<Lun> {
        let lun = Lun::label(device, identity)?;
        lun.grow()?;
        Ok(lun)
    }

    /// Checks that a device without a label can become a LUN.
    pub fn check_blank(device: &dyn Device) -> Result<()> {
        Lun::capacity(device)?;
        check_blank(device)
    }

    /// Counts the segments that fit on a device.
    pub fn capacity(device: &dyn Device) -> Result<u32> {
        let size_bytes = device.size_bytes()?;
        match u32::try_from(segments_in(size_bytes)) {
            Ok(segments @ 1..=SEGMENTS_MAX) => Ok(segments),
            _ => Err(LunError::DeviceSize(size_bytes)),
        }
    }

    /// Labels a blank device, or opens one with this identity. A new LUN has no segments until it grows.
    pub fn label(device: Arc<dyn Device>, identity: Identity) -> Result<Lun> {
        Lun::capacity(&*device)?;
        match Label::read(&*device) {
            Err(LunError::NoLabel) => {
                check_blank(&*device)?;
                Label {
                    identity,
                    segments: 0,
                }
                .write(&*device)?;
            }
            label => drop(label?),
        }
        Lun::open(device, identity)
    }

    /// Reads a LUN's identity, for a recovery without the cluster's state.
    pub fn identify(device: &dyn Device) -> Result<Identity> {
        Ok(Label::read(device)?.identity)
    }

    /// Opens a LUN without writing to it. Fails if the device holds another volume.
    pub fn open(device: Arc<dyn Device>, identity: Identity) -> Result<Lun> {
        let lun = Lun {
            device,
            identity,
            segments: Arc::default(),
            progress: Arc::default(),
        };
        lun.read_segment_count()?;
        Ok(lun)
    }

    /// Returns a handle whose readers increase `progress` with each part of a map that they load.
    pub fn with_progress(&self, progress: Arc<AtomicU64>) -> Lun {
        Lun {
            progress,
            ..self.clone()
        }
    }

    /// Formats the space that the device has gained, and returns the number of segments. It also rewrites both copies
    /// of the label. Files may be in use, but only one host at a time may format or grow a LUN.
    pub fn grow(&self) -> Result<u32> {
        self.grow_to(u32::MAX)
    }

    /// Like [`Lun::grow`], but formats only up to `segments_max`.
    pub fn grow_to(&self, segments_max: u32) -> Result<u32> {
        let wanted = Lun::capacity(&*self.device)?.min(segments_max);
        let mut first = Segment(self.read_segment_count()?);
        let (identity, segments) = (self.identity, wanted.max(first.0));
        while first.0 < segments {
            let count = first.adjacent_records(BATCH_RECORDS, segments);
            self.write_pages(first, Buffer::zeroed(count as usize * PAGE_BYTES))?;
            first.0 += count;
        }
        self.device.flush()?;
        Label { identity, segments }.write(&*self.device)?;
        Ok(segments)
    }

    /// Checks that the device still holds this volume, normally with one read.
    pub fn check_identity(&self) -> Result<()> {
        match Label::read_copy(&*self.device, 0).and_then(|label| label.of(self.identity)) {
            Ok(_) => Ok(()),
            Err(error @ LunError::Io(_)) => Err(error),
            Err(_) => self.read_segment_count().map(drop),
        }
    }

    /// Reads the number of formatted segments from the label, and checks the LUN's identity.
    pub fn read_segment_count(&self) -> Result<u32> {
        let label = Label::read(&*self.device)?.of(self.identity)?;
        if segments_in(self.device.size_bytes()?) < label.segments.into() {
            return Err(LunError::Truncated);
        }
        self.segments.fetch_max(label.segments, Ordering::Relaxed);
        Ok(label.segments)
    }

    pub(crate) fn known_segments(&self) -> u32 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Reads between one and `count_max` adjacent records.
    pub(crate) fn read_records(&self, first: Segment, count_max: u32) -> Result<Vec<Stored>> {
        let mut end = self.known_segments();
        if first.0 >= end {
            // Another host may have grown the LUN.
            end = self.read_segment_count()?;
        }
        let count = first.adjacent_records(count_max, end);
        if count == 0 {
            return Err(LunError::NoSegment(first));
        }
        let mut pages = Buffer::zeroed(count as usize * PAGE_BYTES);
        self.device.read_at(&mut pages, first.record_offset())?;
        let decode = |(page, segment): (&[u8; PAGE_BYTES], Segment)| {
            if !sector::are_intact(page, self.identity.volume, segment.record_offset()) {
                return Err(Defect::Checksum.at(segment));
            }
            Record::decode(page, segment).map_err(|defect| defect.at(segment))
        };
        let segments = (first.0..).map(Segment);
        Ok(pages
            .as_chunks::<PAGE_BYTES>()
            .0
            .iter()
            .zip(segments)
            .map(decode)
            .collect())
    }

    pub(crate) fn read_record(&self, segment: Segment) -> Result<Option<Record>> {
        Ok(self.read_records(segment, 1)?.remove(0)?)
    }

    /// Reads a file's first record, also if it is marked as deleted.
    pub(crate) fn read_head(&self, file: FileId) -> Result<Record> {
        let record = self.read_record(file.head)?;
        record
            .filter(|it| it.file == file)
            .ok_or(LunError::NotFound)
    }

    /// Reads a file's current attributes.
    pub fn attributes(&self, file: FileId) -> Result<Attributes> {
        Ok(self.read_live_head(file)?.0)
    }

    pub(crate) fn read_live_head(&self, file: FileId) -> Result<(Attributes, Option<Bypass>)> {
        let head = self.read_head(file)?;
        match head.role {
            Role::Head(attributes) => Ok((attributes, head.bypass)),
            Role::DeletedHead | Role::Extension { .. } => Err(LunError::NotFound),
        }
    }

    /// Writes a record without flushing. `None` writes a free one.
    pub(crate) fn write_record(&self, segment: Segment, record: Option<&Record>) -> Result<()> {
        let mut page = Buffer::zeroed(PAGE_BYTES);
        if let Some(record) = record {
            record.encode(&mut page);
        }
        self.write_pages(segment, page)
    }

    fn write_pages(&self, first: Segment, mut pages: Buffer) -> Result<()> {
        sector::seal(&mut pages, self.identity.volume, first.record_offset());
        Ok(self.device.write_at(&pages, first.record_offset())?)
    }
}

fn check_blank(device: &dyn Device) -> Result<()> {
    let end = device.size_bytes()? / device.sector_bytes() * device.sector_bytes();
    let mut bytes = Buffer::zeroed(BLANK_BYTES as usize);
    // The first table reveals a LUN that has only lost its labels.
    for start in [0, Segment(0).record_offset(), end - BLANK_BYTES] {
        device.read_at(&mut bytes, start)?;
        if let Some(at) = bytes.iter().position(|byte| *byte != 0) {
            return Err(LunError::NotBlank {
                offset: start + at as u64,
            });
        }
    }
    Ok(())
}
