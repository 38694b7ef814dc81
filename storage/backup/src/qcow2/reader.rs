//! Reads the tables and clusters of one qcow2 file, and refuses anything that lies beyond its end.

use std::io;

use bytes::{Buf, Bytes};

use super::compression::{self, Frame};
use super::{
    CLUSTER_BITS, COMPRESSED, COMPRESSION_FEATURE, COMPRESSION_TYPE_AT, L2_ENTRIES, LUKS_AT,
    LUKS_METHOD, MAGIC, OFFSET_MASK, ZERO, ZSTD,
};
use crate::{BLOCK_BYTES, BackupError, BackupKey, Directory, luks};

/// The header, its extensions and the backing file's name fit in this many bytes.
const HEAD_BYTES: u32 = 4096;
/// The fields that are read.
const HEADER_BYTES_MIN: usize = 80;
/// The largest disk.
const SIZE_BYTES_MAX: u64 = 64 << 40;
/// The only incompatible feature that does not affect reading: reference counts may be stale.
const DIRTY: u64 = 1;

/// A file's mapping for one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cluster {
    /// Nothing: the backing file has it.
    Absent,
    Zeroes,
    /// Data, at this offset in the file.
    Data(u64),
    Compressed(Frame),
}

pub(crate) struct LayerReader {
    pub(crate) file: String,
    pub(crate) size_bytes: u64,
    pub(crate) backing: Option<String>,
    /// Empty unless the file is encrypted.
    pub(crate) luks_header: Bytes,
    cipher: Option<luks::Cipher>,
    is_zstd: bool,
    l1: Bytes,
}

async fn read(
    directory: &dyn Directory,
    file: &str,
    offset: u64,
    length: u32,
) -> Result<Bytes, BackupError> {
    let data = directory.read(file, offset, length).await;
    data.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => BackupError::damaged(file, "it is missing"),
        _ => BackupError::io("read", file)(error),
    })
}

impl LayerReader {
    pub(crate) async fn open(
        directory: &dyn Directory,
        file: &str,
    ) -> Result<LayerReader, BackupError> {
        let converted = |feature| BackupError::Converted {
            file: file.to_owned(),
            feature,
        };
        let head = read(directory, file, 0, HEAD_BYTES).await?;
        if head.len() < HEADER_BYTES_MIN || !head.starts_with(MAGIC) {
            return Err(BackupError::damaged(file, "it has no qcow2 header"));
        }
        let u32_at = |at: usize| head.slice(at..).get_u32();
        let u64_at = |at: usize| head.slice(at..).get_u64();
        let (version, cluster_bits, encryption) = (u32_at(4), u32_at(20), u32_at(32));
        if version != 3 || cluster_bits != CLUSTER_BITS || ![0, LUKS_METHOD].contains(&encryption) {
            return Err(converted("its version, cluster size or encryption differs"));
        }
        let features = u64_at(72) & !DIRTY;
        let is_zstd = features == COMPRESSION_FEATURE
            && encryption == 0
            && head.get(COMPRESSION_TYPE_AT) == Some(&ZSTD);
        if features != 0 && !is_zstd {
            return Err(converted("it uses additional qcow2 features"));
        }
        let backing = match (usize::try_from(u64_at(8)), u32_at(16) as usize) {
            (Ok(0), _) => None,
            (at, length) => {
                let name = at.ok().and_then(|at| head.get(at..at.checked_add(length)?));
                let name = name.and_then(|name| std::str::from_utf8(name).ok());
                let invalid = || BackupError::damaged(file, "its header is invalid");
                Some(name.ok_or_else(invalid)?.to_owned())
            }
        };
        let size_bytes = u64_at(24);
        let tables = size_bytes.div_ceil(BLOCK_BYTES * L2_ENTRIES);
        if size_bytes > SIZE_BYTES_MAX || u64::from(u32_at(36)) < tables {
            return Err(BackupError::damaged(file, "its header is invalid"));
        }
        let mut reader = LayerReader {
            file: file.to_owned(),
            size_bytes,
            backing,
            luks_header: Bytes::new(),
            cipher: None,
            is_zstd,
            l1: Bytes::new(),
        };
        reader.l1 = reader.read(directory, u64_at(40), tables * 8).await?;
        if encryption == LUKS_METHOD {
            let length = luks::HEADER_BYTES as u64;
            reader.luks_header = reader.read(directory, LUKS_AT, length).await?;
        }
        Ok(reader)
    }

    /// Enables [`LayerReader::decrypt`]. A key is required for an encrypted file, and refused for any other.
    pub(crate) fn unlock(&mut self, key: Option<&BackupKey>) -> Result<(), BackupError> {
        match key {
            None if self.luks_header.is_empty() => Ok(()),
            None => Err(BackupError::Converted {
                file: self.file.clone(),
                feature: "it is encrypted",
            }),
            Some(key) => {
                let damaged = || BackupError::damaged(&self.file, "the key does not open it");
                self.cipher = Some(luks::open(&self.luks_header, key).ok_or_else(damaged)?);
                Ok(())
            }
        }
    }

    /// Decrypts the sectors that were read from an offset of the file, if it has been unlocked with a key.
    pub(crate) fn decrypt(&self, offset: u64, data: Bytes) -> Bytes {
        let Some(cipher) = &self.cipher else {
            return data;
        };
        let mut data = Vec::from(data);
        cipher.decrypt(offset, &mut data);
        data.into()
    }

    /// Reads exactly `length` bytes of the file.
    pub(crate) async fn read(
        &self,
        directory: &dyn Directory,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, BackupError> {
        let data = read(directory, &self.file, offset, length as u32).await?;
        if data.len() as u64 == length {
            Ok(data)
        } else {
            Err(BackupError::damaged(&self.file, "it is truncated"))
        }
    }

    /// Reads and decompresses whole blocks, whose frames follow each other in the file.
    pub(crate) async fn read_frames(
        &self,
        directory: &dyn Directory,
        frames: &[Frame],
    ) -> Result<Vec<u8>, BackupError> {
        let start = frames.first().map_or(0, |frame| frame.start());
        let end = frames.last().map_or(0, |frame| frame.end());
        // QEMU may end a file before the end of its last frame's sector.
        let stored = read(directory, &self.file, start, (end - start) as u32).await?;
        let mut data = Vec::with_capacity(frames.len() * BLOCK_BYTES as usize);
        for frame in frames {
            let until = stored.len().min((frame.end() - start) as usize);
            let block = stored.get((frame.start() - start) as usize..until);
            let invalid = || BackupError::damaged(&self.file, "a compressed block is invalid");
            data.extend(
                block
                    .and_then(compression::decompress)
                    .ok_or_else(invalid)?,
            );
        }
        Ok(data)
    }

    /// Reads one L2 table. The result is empty if the file defines no block in its range.
    pub(crate) async fn table(
        &self,
        directory: &dyn Directory,
        index: u64,
    ) -> Result<Vec<Cluster>, BackupError> {
        let offset = self.l1.slice(index as usize * 8..).get_u64() & OFFSET_MASK;
        if offset == 0 {
            return Ok(Vec::new());
        }
        let table = self.read(directory, offset, BLOCK_BYTES).await?;
        let entries = table.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        let cluster = |entry: u64| match entry & OFFSET_MASK {
            _ if entry & COMPRESSED != 0 && self.is_zstd => {
                Ok(Cluster::Compressed(Frame::of_entry(entry)))
            }
            _ if entry & COMPRESSED != 0 => Err(BackupError::Converted {
                file: self.file.clone(),
                feature: "it is compressed",
            }),
            _ if entry & ZERO != 0 => Ok(Cluster::Zeroes),
            0 => Ok(Cluster::Absent),
            offset => Ok(Cluster::Data(offset)),
        };
        entries.map(cluster).collect()
    }
}
