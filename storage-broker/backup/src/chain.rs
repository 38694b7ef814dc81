//! Reads a disk from a chain of qcow2 files, and verifies each file's checksum in the same pass.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::manifest::is_plain;
use crate::qcow2::{Checksum, Cluster, L2_ENTRIES, LayerReader};
use crate::{BLOCK_BYTES, BackupError, Directory, DiskBackup, Extent};

/// Blocks that are read together: 2 MiB.
const SPAN_BLOCKS: u64 = 32;

/// Release 3007003 did not bound its chains. This allows 27 years of nightly backups.
const UNRECORDED_LAYERS_MAX: usize = 10_000;

/// An open backup of one disk.
pub struct Chain<'d> {
    directory: &'d dyn Directory,
    size_bytes: u64,
    /// Newest first.
    layers: Vec<OpenLayer>,
    next_block: u64,
}

struct OpenLayer {
    reader: LayerReader,
    /// The recorded checksum, and that of the blocks read so far.
    checksum: Option<(String, Checksum)>,
    /// The L2 table around `next_block`.
    table: Vec<Cluster>,
}

impl<'d> Chain<'d> {
    pub(crate) async fn open(
        directory: &'d dyn Directory,
        disk: &DiskBackup,
    ) -> Result<Chain<'d>, BackupError> {
        let is_recorded = disk.layer.checksum.is_some();
        let mut recorded = disk.layers();
        let (mut layers, mut seen) = (Vec::new(), BTreeSet::new());
        let mut next = Some(disk.layer.file.clone());
        while let Some(file) = next {
            let reader = LayerReader::open(directory, &file).await?;
            let record = recorded.next();
            let expected_base = disk.bases.get(layers.len()).map(|base| &base.file);
            if is_recorded && reader.backing.as_ref() != expected_base {
                return Err(BackupError::damaged(&file, "its backing file has changed"));
            }
            if reader.size_bytes != disk.size_bytes {
                return Err(BackupError::damaged(&file, "its disk size has changed"));
            }
            if reader.backing.as_deref().is_some_and(|it| !is_plain(it)) {
                let feature = "its backing file is in another directory";
                return Err(BackupError::Converted { file, feature });
            }
            if layers.len() >= UNRECORDED_LAYERS_MAX || !seen.insert(file.clone()) {
                return Err(BackupError::damaged(
                    &file,
                    "its chain of backing files is too long or circular",
                ));
            }
            next = reader.backing.clone();
            let checksum = record.and_then(|record| record.checksum.clone());
            layers.push(OpenLayer {
                reader,
                checksum: checksum.map(|expected| (expected, Checksum::default())),
                table: Vec::new(),
            });
        }
        Ok(Chain {
            directory,
            size_bytes: disk.size_bytes,
            layers,
            next_block: 0,
        })
    }

    /// Reads all tables, but no data.
    ///
    /// # Errors
    /// If a table is beyond the end of its file, or a file was compressed.
    pub async fn check_tables(&self) -> Result<(), BackupError> {
        for layer in &self.layers {
            for index in 0..self.size_bytes.div_ceil(BLOCK_BYTES * L2_ENTRIES) {
                layer.reader.table(self.directory, index).await?;
            }
        }
        Ok(())
    }

    /// The disk offset up to which everything has been returned.
    pub fn position(&self) -> u64 {
        (self.next_block * BLOCK_BYTES).min(self.size_bytes)
    }

    /// Returns the next extents with data, which may be none; everything between them is zeroes. Returns `None` at the end
    /// of the disk, and only if every checksum matched: until then, the data is unverified.
    ///
    /// # Errors
    /// If a file cannot be read or is damaged.
    pub async fn next(&mut self) -> Result<Option<Vec<Extent>>, BackupError> {
        let blocks = self.size_bytes.div_ceil(BLOCK_BYTES);
        if self.next_block >= blocks {
            return self.verify().map(|()| None);
        }
        if self.next_block.is_multiple_of(L2_ENTRIES) {
            let index = self.next_block / L2_ENTRIES;
            for layer in &mut self.layers {
                layer.table = layer.reader.table(self.directory, index).await?;
            }
            if self.layers.iter().all(|layer| layer.table.is_empty()) {
                self.next_block += L2_ENTRIES;
                return Ok(Some(Vec::new()));
            }
        }
        let mut span = Span {
            blocks: self.next_block..blocks.min(self.next_block + SPAN_BLOCKS),
            size_bytes: self.size_bytes,
            resolved: [false; SPAN_BLOCKS as usize],
            extents: Vec::new(),
        };
        for layer in &mut self.layers {
            layer.read_into(self.directory, &mut span).await?;
        }
        self.next_block = span.blocks.end;
        span.extents.sort_by_key(|extent| extent.offset);
        Ok(Some(span.extents))
    }

    fn verify(&self) -> Result<(), BackupError> {
        let differs = |layer: &&OpenLayer| {
            let checksum = layer.checksum.as_ref();
            checksum.is_some_and(|(expected, found)| *expected != found.hex())
        };
        match self.layers.iter().find(differs) {
            None => Ok(()),
            Some(layer) => Err(BackupError::damaged(
                &layer.reader.file,
                "its checksum does not match",
            )),
        }
    }
}

/// A range of blocks, while it is assembled from the newest layer down.
struct Span {
    blocks: Range<u64>,
    size_bytes: u64,
    resolved: [bool; SPAN_BLOCKS as usize],
    extents: Vec<Extent>,
}

impl Span {
    fn resolved(&mut self, block: u64) -> &mut bool {
        &mut self.resolved[(block - self.blocks.start) as usize]
    }

    /// The disk offset of a block; the last one may be short.
    fn offset(&self, block: u64) -> u64 {
        (block * BLOCK_BYTES).min(self.size_bytes)
    }
}

impl OpenLayer {
    fn cluster(&self, block: u64) -> Cluster {
        let entry = self.table.get((block % L2_ENTRIES) as usize);
        entry.copied().unwrap_or(Cluster::Absent)
    }

    async fn read_into(
        &mut self,
        directory: &dyn Directory,
        span: &mut Span,
    ) -> Result<(), BackupError> {
        let mut block = span.blocks.start;
        while block < span.blocks.end {
            let is_hidden = *span.resolved(block);
            let mut end = block + 1;
            match self.cluster(block) {
                Cluster::Absent => {}
                // Data that a newer layer hides is read only for the checksum.
                Cluster::Data(_) if is_hidden && self.checksum.is_none() => {}
                Cluster::Zeroes => {
                    self.add_to_checksum(block, &[]);
                    *span.resolved(block) = true;
                }
                Cluster::Data(place) => {
                    while end < span.blocks.end
                        && *span.resolved(end) == is_hidden
                        && self.cluster(end) == Cluster::Data(place + (end - block) * BLOCK_BYTES)
                    {
                        end += 1;
                    }
                    let offset = span.offset(block);
                    let length = span.offset(end) - offset;
                    let data = self.reader.read(directory, place, length).await?;
                    for (block, contents) in (block..end).zip(data.chunks(BLOCK_BYTES as usize)) {
                        self.add_to_checksum(block, contents);
                        *span.resolved(block) = true;
                    }
                    if !is_hidden {
                        span.extents.push(Extent {
                            offset,
                            length,
                            data,
                        });
                    }
                }
            }
            block = end;
        }
        Ok(())
    }

    fn add_to_checksum(&mut self, block: u64, contents: &[u8]) {
        if let Some((_, checksum)) = &mut self.checksum {
            checksum.add(block, contents);
        }
    }
}
