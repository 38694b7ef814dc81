//! Lays out a qcow2 file in one pass: data and L2 tables as they arrive, then the other tables, and the header last.

use std::io;

use bytes::{BufMut, Bytes};

use super::compression::Packer;
use super::{
    CLUSTER_BITS, COMPRESSION_FEATURE, COPIED, Checksum, L2_ENTRIES, LUKS_AT, LUKS_EXTENSION,
    LUKS_METHOD, MAGIC, ZERO, ZSTD,
};
use crate::{BLOCK_BYTES, BackupError, BackupKey, Extent, luks};

const BLOCK: usize = BLOCK_BYTES as usize;
/// Reference counts are 16 bits wide.
const REFCOUNTS_PER_BLOCK: u64 = BLOCK_BYTES / 2;
const HEADER_BYTES: u32 = 104;
const BACKING_FORMAT_EXTENSION: u32 = 0xe279_2aca;
/// Leaves room for the header extensions.
const BACKING_NAME_AT: usize = 512;

static ZEROES: [u8; BLOCK] = [0; BLOCK];

/// Turns a disk's extents into writes to a file. It does no I/O.
pub(crate) struct LayerWriter {
    size_bytes: u64,
    backing: Option<String>,
    l1: Vec<u64>,
    /// The L2 table that is being filled, and its index in L1.
    l2: Option<(usize, Vec<u64>)>,
    /// The disk offset up to which extents have been added.
    position: u64,
    file_bytes: u64,
    copied_bytes: u64,
    checksum: Checksum,
    cipher: Option<luks::Cipher>,
    packer: Option<Packer>,
    writes: Vec<(u64, Bytes)>,
}

/// A finished file.
pub(crate) struct Written {
    pub(crate) writes: Vec<(u64, Bytes)>,
    pub(crate) file_bytes: u64,
    pub(crate) copied_bytes: u64,
    pub(crate) checksum: String,
}

fn table(entries: &[u64]) -> Bytes {
    entries.iter().flat_map(|it| it.to_be_bytes()).collect()
}

impl LayerWriter {
    pub(crate) fn new(size_bytes: u64, backing: Option<String>) -> LayerWriter {
        let tables = size_bytes.div_ceil(BLOCK_BYTES * L2_ENTRIES).max(1);
        LayerWriter {
            size_bytes,
            backing,
            l1: vec![0; tables as usize],
            l2: None,
            position: 0,
            file_bytes: BLOCK_BYTES,
            copied_bytes: 0,
            checksum: Checksum::default(),
            cipher: None,
            packer: None,
            writes: Vec::new(),
        }
    }

    /// Makes a new file an encrypted one.
    pub(crate) fn encrypt(&mut self, key: &BackupKey) -> io::Result<()> {
        let (header, cipher) = luks::create(key)?;
        (self.checksum, self.cipher) = (Checksum::new(&header), Some(cipher));
        self.append(header.into());
        Ok(())
    }

    /// Makes a new file a compressed one. It must not be encrypted, because qcow2 does not encrypt compressed clusters.
    pub(crate) fn compress(&mut self) -> io::Result<()> {
        self.packer = Some(Packer::new()?);
        Ok(())
    }

    /// Adds the next extent and returns the writes for it. Ranges that are never added come from the backing file.
    pub(crate) fn add(&mut self, extent: &Extent) -> Result<Vec<(u64, Bytes)>, BackupError> {
        let (offset, length, data) = (extent.offset, extent.length, &extent.data);
        let end = offset.saturating_add(length);
        let is_aligned = offset.is_multiple_of(BLOCK_BYTES)
            && (end.is_multiple_of(BLOCK_BYTES) || end == self.size_bytes);
        let is_next = offset >= self.position && end <= self.size_bytes;
        // A cipher would leave the end of a partial sector unencrypted.
        let is_aligned = is_aligned && (self.cipher.is_none() || length.is_multiple_of(512));
        if !is_aligned || !is_next || !(data.is_empty() || data.len() as u64 == length) {
            return Err(BackupError::Range { offset, length });
        }
        self.position = end;
        let first = offset / BLOCK_BYTES;
        if data.is_empty() && self.backing.is_some() {
            (first..end.div_ceil(BLOCK_BYTES)).for_each(|block| self.add_zeroes(block));
        }
        if self.packer.is_some() {
            let added = self.add_compressed(first, data);
            added.map_err(BackupError::io("compress", "a block"))?;
            return Ok(std::mem::take(&mut self.writes));
        }
        // Consecutive blocks with data become one write, without a copy.
        let mut run_start = 0;
        for (index, contents) in data.chunks(BLOCK).enumerate() {
            let (block, at) = (first + index as u64, index * BLOCK);
            let is_zero = contents == &ZEROES[..contents.len()];
            if is_zero || block.is_multiple_of(L2_ENTRIES) {
                self.append_data(offset + run_start as u64, data.slice(run_start..at));
                run_start = at;
            }
            if is_zero {
                self.add_zeroes(block);
                run_start += contents.len();
                continue;
            }
            self.select_table(block);
            let place = self.file_bytes + (at - run_start) as u64;
            self.set(block, place | COPIED);
            self.copied_bytes += contents.len() as u64;
        }
        self.append_data(offset + run_start as u64, data.slice(run_start..));
        Ok(std::mem::take(&mut self.writes))
    }

    fn add_compressed(&mut self, first: u64, data: &[u8]) -> io::Result<()> {
        for (contents, block) in data.chunks(BLOCK).zip(first..) {
            if contents == &ZEROES[..contents.len()] {
                self.add_zeroes(block);
                continue;
            }
            self.select_table(block);
            if let Some(packer) = &mut self.packer {
                let entry = packer.add(self.file_bytes, contents)?;
                self.set(block, entry);
            }
            self.checksum.add(block, contents);
            self.copied_bytes += contents.len() as u64;
        }
        if let Some(frames) = self.packer.as_mut().map(Packer::take_whole_clusters) {
            self.append(frames);
        }
        Ok(())
    }

    /// Appends the blocks that begin at a disk offset. qcow2 numbers the encrypted sectors by their place in the file.
    fn append_data(&mut self, disk_offset: u64, mut data: Bytes) {
        if let Some(cipher) = &self.cipher {
            let mut encrypted = Vec::from(data);
            cipher.encrypt(self.file_bytes, &mut encrypted);
            data = encrypted.into();
        }
        for (contents, block) in data.chunks(BLOCK).zip(disk_offset / BLOCK_BYTES..) {
            self.checksum.add(block, contents);
        }
        self.append(data);
    }

    fn add_zeroes(&mut self, block: u64) {
        if self.backing.is_some() {
            self.select_table(block);
            self.set(block, ZERO);
            self.checksum.add(block, &[]);
        }
    }

    fn select_table(&mut self, block: u64) {
        let index = (block / L2_ENTRIES) as usize;
        if self.l2.as_ref().is_none_or(|(open, _)| *open != index) {
            self.close_table();
            self.l2 = Some((index, vec![0; L2_ENTRIES as usize]));
        }
    }

    fn set(&mut self, block: u64, entry: u64) {
        if let Some((_, entries)) = &mut self.l2 {
            entries[(block % L2_ENTRIES) as usize] = entry;
        }
    }

    fn close_table(&mut self) {
        if let Some(frames) = self.packer.as_mut().map(Packer::take_all) {
            self.append(frames);
        }
        if let Some((index, entries)) = self.l2.take() {
            self.l1[index] = self.append(table(&entries)) | COPIED;
        }
    }

    /// Appends data, padded to whole clusters, and returns its offset.
    fn append(&mut self, data: Bytes) -> u64 {
        let (offset, length) = (self.file_bytes, data.len());
        let padding = length.next_multiple_of(BLOCK) - length;
        if length > 0 {
            self.writes.push((offset, data));
        }
        if padding > 0 {
            let zeroes = Bytes::from_static(&ZEROES[..padding]);
            self.writes.push((offset + length as u64, zeroes));
        }
        self.file_bytes += (length + padding) as u64;
        offset
    }

    pub(crate) fn finish(mut self) -> Written {
        self.close_table();
        let l1_offset = self.append(table(&self.l1));
        let refcounts = self.append_refcounts();
        self.writes.push((0, self.header(l1_offset, refcounts)));
        Written {
            writes: self.writes,
            file_bytes: self.file_bytes,
            copied_bytes: self.copied_bytes,
            checksum: self.checksum.hex(),
        }
    }

    /// Gives every cluster, including those of these tables, its reference count. Returns the table's offset and clusters.
    fn append_refcounts(&mut self) -> (u64, u32) {
        let used = self.file_bytes / BLOCK_BYTES;
        let total = |blocks: u64| used + blocks + blocks.div_ceil(L2_ENTRIES);
        let mut blocks = used.div_ceil(REFCOUNTS_PER_BLOCK);
        while total(blocks) > blocks * REFCOUNTS_PER_BLOCK {
            blocks += 1;
        }
        let ones = Bytes::from([0, 1].repeat(REFCOUNTS_PER_BLOCK as usize));
        let mut offsets = Vec::new();
        for first in (0..blocks).map(|index| index * REFCOUNTS_PER_BLOCK) {
            let end = total(blocks).min(first + REFCOUNTS_PER_BLOCK);
            let counts: Bytes = match &self.packer {
                None => ones.slice(..2 * (end - first) as usize),
                Some(packer) => (first..end)
                    .flat_map(|it| [0, packer.references(it)])
                    .collect(),
            };
            offsets.push(self.append(counts));
        }
        let clusters = blocks.div_ceil(L2_ENTRIES) as u32;
        (self.append(table(&offsets)), clusters)
    }

    fn header(&self, l1_offset: u64, (refcount_offset, refcount_clusters): (u64, u32)) -> Bytes {
        let backing = self.backing.as_deref().unwrap_or_default();
        let mut header = Vec::with_capacity(BLOCK);
        header.put_slice(MAGIC);
        header.put_u32(3); // version
        header.put_u64(self.backing.as_ref().map_or(0, |_| BACKING_NAME_AT as u64));
        header.put_u32(backing.len() as u32);
        header.put_u32(CLUSTER_BITS);
        header.put_u64(self.size_bytes);
        header.put_u32(self.cipher.as_ref().map_or(0, |_| LUKS_METHOD));
        header.put_u32(self.l1.len() as u32);
        header.put_u64(l1_offset);
        header.put_u64(refcount_offset);
        header.put_u32(refcount_clusters);
        header.put_bytes(0, 4 + 8); // no internal snapshots
        header.put_u64(self.packer.as_ref().map_or(0, |_| COMPRESSION_FEATURE));
        header.put_bytes(0, 2 * 8); // no other feature bits
        header.put_u32(4); // log2 of the reference count's width
        if self.packer.is_some() {
            header.put_u32(HEADER_BYTES + 8);
            header.put_u8(ZSTD);
            header.put_bytes(0, 7);
        } else {
            header.put_u32(HEADER_BYTES);
        }
        if self.cipher.is_some() {
            header.put_u32(LUKS_EXTENSION);
            header.put_u32(16);
            header.put_u64(LUKS_AT);
            header.put_u64(luks::HEADER_BYTES as u64);
        }
        if self.backing.is_some() {
            header.put_u32(BACKING_FORMAT_EXTENSION);
            header.put_u32(5);
            header.put_slice(b"qcow2");
        }
        header.resize(BACKING_NAME_AT, 0);
        header.put_slice(backing.as_bytes());
        header.resize(BLOCK, 0);
        header.into()
    }
}
