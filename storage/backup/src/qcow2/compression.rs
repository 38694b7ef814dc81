//! Compressed qcow2 clusters: one zstd frame for each block, packed into the file's clusters.
//!
//! A block that does not shrink is stored as a frame too. That costs one sector, whereas a plain cluster between frames
//! would waste half a cluster for its alignment.

use std::io;

use bytes::{Bytes, BytesMut};
use zstd::bulk::Compressor;

use super::{CLUSTER_BITS, COMPRESSED, COPIED};
use crate::BLOCK_BYTES;

const BLOCK: usize = BLOCK_BYTES as usize;
const SECTOR_BYTES: u64 = 512;
/// An L2 entry has the frame's offset in this many bits, and above them the number of sectors after its first.
const OFFSET_BITS: u32 = 62 - (CLUSTER_BITS - 8);
/// zstd's fastest standard level.
const LEVEL: i32 = 1;

/// The place of a compressed block in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame(u64);

impl Frame {
    pub(super) fn of_entry(entry: u64) -> Frame {
        Frame(entry & !(COPIED | COMPRESSED))
    }

    pub(crate) fn start(self) -> u64 {
        self.0 & ((1 << OFFSET_BITS) - 1)
    }

    /// The end of its last sector.
    pub(crate) fn end(self) -> u64 {
        (self.start() / SECTOR_BYTES + (self.0 >> OFFSET_BITS) + 1) * SECTOR_BYTES
    }
}

/// Decompresses the frame at the start of `stored`. Returns `None` unless it holds exactly one block.
pub(super) fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let length = zstd::zstd_safe::find_frame_compressed_size(stored).ok()?;
    let block = zstd::bulk::decompress(stored.get(..length)?, BLOCK).ok()?;
    (block.len() == BLOCK).then_some(block)
}

/// Collects frames until they are appended to the file.
pub(super) struct Packer {
    compressor: Compressor<'static>,
    pending: BytesMut,
    /// The number of frames in each of the file's clusters. A cluster has 128 sectors, and no two frames share one.
    frames: Vec<u8>,
}

impl Packer {
    pub(super) fn new() -> io::Result<Packer> {
        Ok(Packer {
            compressor: Compressor::new(LEVEL)?,
            pending: BytesMut::new(),
            frames: Vec::new(),
        })
    }

    /// Compresses a block, and returns its L2 entry. The pending frames must be the next data in the file.
    pub(super) fn add(&mut self, file_bytes: u64, contents: &[u8]) -> io::Result<u64> {
        // A frame holds a whole cluster, even at the end of the disk.
        let mut block = contents.to_vec();
        block.resize(BLOCK, 0);
        let mut frame = self.compressor.compress(&block)?;
        let sectors = (frame.len() as u64).div_ceil(SECTOR_BYTES);
        frame.resize((sectors * SECTOR_BYTES) as usize, 0);
        let start = file_bytes + self.pending.len() as u64;
        self.pending.extend_from_slice(&frame);
        let clusters = (start + frame.len() as u64).div_ceil(BLOCK_BYTES);
        self.frames.resize(clusters as usize, 0);
        for count in &mut self.frames[(start / BLOCK_BYTES) as usize..] {
            *count += 1;
        }
        Ok(COMPRESSED | ((sectors - 1) << OFFSET_BITS) | start)
    }

    pub(super) fn take_whole_clusters(&mut self) -> Bytes {
        let length = self.pending.len() / BLOCK * BLOCK;
        self.pending.split_to(length).freeze()
    }

    pub(super) fn take_all(&mut self) -> Bytes {
        self.pending.split().freeze()
    }

    /// The reference count of one of the file's clusters.
    pub(super) fn references(&self, cluster: u64) -> u8 {
        self.frames
            .get(cluster as usize)
            .map_or(1, |count| (*count).max(1))
    }
}
