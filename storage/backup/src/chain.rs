//! Reads a disk from a chain of qcow2 files, and verifies each file's checksum in the same pass.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};

use crate::manifest::is_plain;
use crate::qcow2::{Checksum, Cluster, Frame, L2_ENTRIES, LayerReader};
use crate::{BLOCK_BYTES, BackupError, BackupKey, Directory, DiskBackup, Extent};

/// The blocks of the longest read and extent: 2 MiB. Checkpoints of restores rely on no extent crossing a multiple of it.
const SPAN_BLOCKS: u64 = 32;

/// One call of [`Chain::next`] reads about this many blocks: 16 MiB.
const BATCH_BLOCKS: u64 = 256;

/// Concurrent reads, which hide the storage's latency.
const IN_FLIGHT: usize = 8;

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
                checksum: checksum.map(|expected| (expected, Checksum::new(&reader.luks_header))),
                reader,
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

    /// Makes the chain return plaintext. Until then, it returns the data as it is stored.
    pub(crate) fn unlock(&mut self, key: Option<&BackupKey>) -> Result<(), BackupError> {
        let mut layers = self.layers.iter_mut();
        layers.try_for_each(|layer| layer.reader.unlock(key))
    }

    /// Returns the files, newest first.
    pub(crate) fn into_layers(self) -> Vec<LayerReader> {
        self.layers.into_iter().map(|layer| layer.reader).collect()
    }

    /// Reads all tables, but no data.
    ///
    /// # Errors
    /// If a table is beyond the end of its file, or a file was compressed with zlib.
    pub async fn check_tables(&self) -> Result<(), BackupError> {
        for index in 0..self.size_bytes.div_ceil(BLOCK_BYTES * L2_ENTRIES) {
            self.tables(index).await?;
        }
        Ok(())
    }

    /// Reads one L2 table of every layer.
    async fn tables(&self, index: u64) -> Result<Vec<Vec<Cluster>>, BackupError> {
        let mut reads = Vec::new();
        for layer in &self.layers {
            reads.push(layer.reader.table(self.directory, index));
        }
        let reads = futures::stream::iter(reads).buffered(IN_FLIGHT);
        reads.try_collect().await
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
            let tables = self.tables(index).await?;
            for (layer, table) in self.layers.iter_mut().zip(tables) {
                layer.table = table;
            }
            if self.layers.iter().all(|layer| layer.table.is_empty()) {
                self.next_block += L2_ENTRIES;
                return Ok(Some(Vec::new()));
            }
        }
        let (runs, end) = self.plan(blocks);
        let extents = self.read(&runs).await?;
        self.next_block = end;
        Ok(Some(extents))
    }

    /// Lists the next batch of runs within the current tables, and returns the block at which it ends.
    fn plan(&self, blocks: u64) -> (Vec<Run>, u64) {
        let table_end = blocks.min((self.next_block + 1).next_multiple_of(L2_ENTRIES));
        let (mut runs, mut start, mut data_blocks) = (Vec::new(), self.next_block, 0);
        while start < table_end && data_blocks < BATCH_BLOCKS {
            let mut span = Span {
                blocks: start..table_end.min(start + SPAN_BLOCKS),
                resolved: [false; SPAN_BLOCKS as usize],
            };
            for (index, layer) in self.layers.iter().enumerate() {
                data_blocks += layer.plan(index, &mut span, &mut runs);
            }
            start = span.blocks.end;
        }
        (runs, start)
    }

    /// Reads the runs concurrently, and adds them to the checksums in order.
    async fn read(&mut self, runs: &[Run]) -> Result<Vec<Extent>, BackupError> {
        let (directory, size_bytes) = (self.directory, self.size_bytes);
        let layers = self.layers.iter_mut();
        let (readers, mut checksums): (Vec<_>, Vec<_>) =
            layers.map(|it| (&it.reader, &mut it.checksum)).unzip();
        let read = |run| Run::read(run, directory, &readers, size_bytes);
        let reads: Vec<_> = runs.iter().map(read).collect();
        let mut reads = futures::stream::iter(reads).buffered(IN_FLIGHT);
        let mut extents = Vec::new();
        while let Some(read) = reads.next().await {
            let (run, data) = read?;
            if let Some((_, checksum)) = &mut checksums[run.layer] {
                let mut contents = data.chunks(BLOCK_BYTES as usize);
                for block in run.blocks.clone() {
                    checksum.add(block, contents.next().unwrap_or_default());
                }
            }
            if let Some(place) = run.place.filter(|_| !run.is_hidden) {
                extents.push(Extent {
                    offset: run.blocks.start * BLOCK_BYTES,
                    length: data.len() as u64,
                    data: readers[run.layer].decrypt(place, data),
                });
            }
        }
        extents.sort_by_key(|extent| extent.offset);
        Ok(extents)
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

/// A range of blocks, while it is resolved from the newest layer down.
struct Span {
    blocks: Range<u64>,
    resolved: [bool; SPAN_BLOCKS as usize],
}

impl Span {
    fn resolved(&mut self, block: u64) -> &mut bool {
        &mut self.resolved[(block - self.blocks.start) as usize]
    }
}

/// Consecutive blocks that one layer defines.
struct Run {
    layer: usize,
    blocks: Range<u64>,
    /// The offset of the data in the layer's file; `None` for zeroes.
    place: Option<u64>,
    /// One for each block if they are compressed, and otherwise empty.
    frames: Vec<Frame>,
    /// Whether a newer layer replaces the blocks, so that they are read only for the checksum.
    is_hidden: bool,
}

impl Run {
    async fn read(
        &self,
        directory: &dyn Directory,
        readers: &[&LayerReader],
        size_bytes: u64,
    ) -> Result<(&Run, Bytes), BackupError> {
        let Some(place) = self.place else {
            return Ok((self, Bytes::new()));
        };
        // The disk's last block may be short.
        let end = size_bytes.min(self.blocks.end * BLOCK_BYTES);
        let length = end - self.blocks.start * BLOCK_BYTES;
        if !self.frames.is_empty() {
            let mut data = readers[self.layer]
                .read_frames(directory, &self.frames)
                .await?;
            data.truncate(length as usize);
            return Ok((self, data.into()));
        }
        let data = readers[self.layer].read(directory, place, length).await?;
        Ok((self, data))
    }
}

impl OpenLayer {
    fn cluster(&self, block: u64) -> Cluster {
        let entry = self.table.get((block % L2_ENTRIES) as usize);
        entry.copied().unwrap_or(Cluster::Absent)
    }

    /// Adds this layer's runs within the span, and returns the number of blocks that they read.
    fn plan(&self, layer: usize, span: &mut Span, runs: &mut Vec<Run>) -> u64 {
        let (mut start, mut data_blocks) = (span.blocks.start, 0);
        while start < span.blocks.end {
            let (is_hidden, mut end) = (*span.resolved(start), start + 1);
            let is_read = !is_hidden || self.checksum.is_some();
            let place = match self.cluster(start) {
                Cluster::Data(place) if is_read => Some(place),
                Cluster::Compressed(frame) if is_read => Some(frame.start()),
                Cluster::Zeroes => None,
                Cluster::Data(_) | Cluster::Compressed(_) | Cluster::Absent => {
                    start = end;
                    continue;
                }
            };
            let continues = |block: u64| match (self.cluster(block - 1), self.cluster(block)) {
                (Cluster::Data(last), Cluster::Data(next)) => next == last + BLOCK_BYTES,
                (Cluster::Compressed(last), Cluster::Compressed(next)) => {
                    next.start() == last.end()
                }
                (Cluster::Zeroes, Cluster::Zeroes) => true,
                _ => false,
            };
            while end < span.blocks.end && *span.resolved(end) == is_hidden && continues(end) {
                end += 1;
            }
            let frame = |block: u64| match self.cluster(block) {
                Cluster::Compressed(frame) => Some(frame),
                _ => None,
            };
            let frames = (start..end).filter_map(frame).collect();
            (start..end).for_each(|block| *span.resolved(block) = true);
            data_blocks += place.map_or(0, |_| end - start);
            runs.push(Run {
                layer,
                blocks: start..end,
                place,
                frames,
                is_hidden,
            });
            start = end;
        }
        data_blocks
    }
}
