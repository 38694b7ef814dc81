//! The payloads of the storage migration connection.
//!
//! The source opens with *Disks*, then sends *Blocks* (data), *Blank* (zeros) and numbered *Flush* requests. The
//! destination's decoders reject any range outside a disk.

use super::payload::malformed;
use super::{BLOCKS_BYTES_MAX, DISKS_MAX, Frame, HEADER_BYTES, Kind, Reader};
use crate::error::FrameError;
use crate::options::{Credentials, Ticket};

/// Opens the connection.
#[derive(Clone, Debug)]
pub struct Disks {
    pub credentials: Credentials,
    /// The size in bytes of each disk to be copied, in the VM's order.
    pub sizes: Vec<u64>,
}

impl Disks {
    pub fn encode(&self) -> Frame {
        let mut out = self.credentials.migration_id.to_le_bytes().to_vec();
        out.extend_from_slice(&self.credentials.ticket.0);
        out.extend_from_slice(&(self.sizes.len() as u32).to_le_bytes());
        for size in &self.sizes {
            out.extend_from_slice(&size.to_le_bytes());
        }
        Frame::new(Kind::Disks, &out)
    }

    pub fn decode(payload: &[u8]) -> Result<Disks, FrameError> {
        let mut reader = Reader::new(Kind::Disks.label(), payload);
        let credentials = Credentials {
            migration_id: reader.u64()?,
            ticket: Ticket(reader.array()?),
        };
        let count = reader.u32()? as usize;
        if count == 0 || count > DISKS_MAX {
            return Err(malformed(Kind::Disks, "invalid number of disks"));
        }
        let sizes = (0..count).map(|_| reader.u64());
        let sizes = sizes.collect::<Result<_, _>>()?;
        // Ignore trailing bytes from a newer release.
        Ok(Disks { credentials, sizes })
    }
}

/// Disk data at a byte offset.
#[derive(Debug, PartialEq, Eq)]
pub struct Blocks<'a> {
    /// An index into [`Disks::sizes`].
    pub disk: u32,
    pub offset: u64,
    pub data: &'a [u8],
}

impl<'a> Blocks<'a> {
    pub fn encode(&self) -> Frame {
        debug_assert!(self.data.len() <= BLOCKS_BYTES_MAX);
        let mut bytes = Vec::with_capacity(HEADER_BYTES + 12 + self.data.len());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(&self.disk.to_le_bytes());
        bytes.extend_from_slice(&self.offset.to_le_bytes());
        bytes.extend_from_slice(self.data);
        Frame::around(Kind::Blocks, bytes)
    }

    /// Decodes the payload, and checks its range against the disk sizes.
    pub fn decode(payload: &'a [u8], sizes: &[u64]) -> Result<Blocks<'a>, FrameError> {
        let mut reader = Reader::new(Kind::Blocks.label(), payload);
        let (disk, offset) = (reader.u32()?, reader.u64()?);
        let data = reader.rest;
        check(Kind::Blocks, sizes, disk, offset, data.len() as u64)?;
        Ok(Blocks { disk, offset, data })
    }
}

/// A piece of a disk that is zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blank {
    /// An index into [`Disks::sizes`].
    pub disk: u32,
    pub offset: u64,
    pub length: u64,
}

impl Blank {
    pub fn encode(&self) -> Frame {
        let mut out = self.disk.to_le_bytes().to_vec();
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        Frame::new(Kind::Blank, &out)
    }

    /// Decodes the payload, and checks its range against the disk sizes.
    pub fn decode(payload: &[u8], sizes: &[u64]) -> Result<Blank, FrameError> {
        let mut reader = Reader::new(Kind::Blank.label(), payload);
        let (disk, offset, length) = (reader.u32()?, reader.u64()?, reader.u64()?);
        reader.end()?;
        check(Kind::Blank, sizes, disk, offset, length)?;
        Ok(Blank {
            disk,
            offset,
            length,
        })
    }
}

fn check(kind: Kind, sizes: &[u64], disk: u32, offset: u64, length: u64) -> Result<(), FrameError> {
    let size = sizes.get(disk as usize);
    let size = size.ok_or(malformed(kind, "no such disk"))?;
    match offset.checked_add(length) {
        Some(end) if end <= *size && length > 0 => Ok(()),
        _ => Err(malformed(kind, "the range exceeds the disk size")),
    }
}

/// Encodes a *Flush* or *Flushed*.
pub fn numbered(kind: Kind, number: u64) -> Frame {
    Frame::new(kind, &number.to_le_bytes())
}

/// Decodes a *Flush* or *Flushed*.
pub fn flush_number(kind: Kind, payload: &[u8]) -> Result<u64, FrameError> {
    let mut reader = Reader::new(kind.label(), payload);
    let number = reader.u64()?;
    reader.end()?;
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: [u64; 2] = [4_096, 512];

    fn payload(mut frame: Frame) -> Vec<u8> {
        frame.seal(0)[HEADER_BYTES..].to_vec()
    }

    #[test]
    fn disk_frames_round_trip() {
        let credentials = Credentials {
            migration_id: 7,
            ticket: Ticket([5; 32]),
        };
        let sizes = SIZES.to_vec();
        let opened = Disks::decode(&payload(Disks { credentials, sizes }.encode())).unwrap();
        assert_eq!(
            (opened.credentials.migration_id, &opened.sizes[..]),
            (7, &SIZES[..])
        );
        let blocks = Blocks {
            disk: 1,
            offset: 256,
            data: &[3; 256],
        };
        assert_eq!(
            Blocks::decode(&payload(blocks.encode()), &SIZES),
            Ok(blocks)
        );
        let blank = Blank {
            disk: 0,
            offset: 0,
            length: 4_096,
        };
        assert_eq!(Blank::decode(&payload(blank.encode()), &SIZES), Ok(blank));
        let flush = payload(numbered(Kind::Flush, 9));
        assert_eq!(flush_number(Kind::Flush, &flush), Ok(9));
    }

    #[test]
    fn range_outside_a_disk_is_rejected() {
        for (disk, offset, length) in [
            (2, 0, 1),
            (1, 512, 1),
            (1, 511, 2),
            (0, u64::MAX, 2),
            (0, 0, 0),
        ] {
            let blank = Blank {
                disk,
                offset,
                length,
            };
            let refused = Blank::decode(&payload(blank.encode()), &SIZES);
            assert!(refused.is_err(), "{blank:?}");
        }
        let none = payload(Frame::new(Kind::Disks, &[0; 44]));
        assert!(Disks::decode(&none).is_err());
    }
}
