//! The subset of qcow2 that backups use: version 3, 64 KiB clusters, optionally LUKS or zstd
//! (`docs/interop/qcow2.rst` in QEMU).
//!
//! General qcow2 libraries need a random-access file. Backups are streamed to and from the storage broker instead, and are
//! checksummed in the same pass.

mod compression;
mod reader;
mod writer;

use xxhash_rust::xxh3::Xxh3;

pub(crate) use compression::Frame;
pub(crate) use reader::{Cluster, LayerReader};
pub(crate) use writer::LayerWriter;

use crate::BLOCK_BYTES;

const MAGIC: &[u8; 4] = b"QFI\xfb";
const CLUSTER_BITS: u32 = BLOCK_BYTES.trailing_zeros();

/// The header's encryption method, and the extension that locates the LUKS header.
const LUKS_METHOD: u32 = 2;
const LUKS_EXTENSION: u32 = 0x0537_be77;

/// The incompatible feature that announces a compression type, the type's place in the header, and its value for zstd.
const COMPRESSION_FEATURE: u64 = 1 << 3;
const COMPRESSION_TYPE_AT: usize = 104;
const ZSTD: u8 = 1;

/// The LUKS header follows the file's first cluster.
const LUKS_AT: u64 = BLOCK_BYTES;

/// Entries in one L2 table, which therefore maps 512 MiB.
pub(crate) const L2_ENTRIES: u64 = BLOCK_BYTES / 8;

/// In an L1 or L2 entry: the cluster's reference count is exactly 1.
const COPIED: u64 = 1 << 63;
/// In an L2 entry.
const COMPRESSED: u64 = 1 << 62;
const ZERO: u64 = 1;
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;

/// The checksum of the blocks that one file defines, added in ascending order.
///
/// For an encrypted file, it covers the LUKS header and the ciphertext. It then reveals nothing about the data, and can be
/// verified without the key.
#[derive(Default)]
pub(crate) struct Checksum(Xxh3);

impl Checksum {
    /// Starts a checksum. `luks_header` is empty for a file that is not encrypted.
    pub(crate) fn new(luks_header: &[u8]) -> Checksum {
        let mut checksum = Checksum::default();
        checksum.0.update(luks_header);
        checksum
    }

    /// Adds a block. `data` is empty for one that is marked as zeroes.
    pub(crate) fn add(&mut self, block: u64, data: &[u8]) {
        self.0.update(&block.to_be_bytes());
        self.0.update(&[u8::from(!data.is_empty())]);
        self.0.update(data);
    }

    pub(crate) fn hex(&self) -> String {
        format!("{:032x}", self.0.digest128())
    }
}
