//! Records where an image has data, so that its holes need not be read.
//!
//! NFSv3 cannot report holes, so an image on NFS has its map in a private file. Other volumes report holes themselves.
//!
//! A stored map is only an optimization: without a valid one, the whole image is read. The map includes the image's
//! modification time, so a write into a hole invalidates it, and a verification finds that write.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cluster_model::VolumeKind;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::files::PrivatePath;
use super::{Store, VolumeError, VolumeRef};
use crate::disk::{Disk, DiskError};
use crate::volume::DiskPath;

const DIRECTORY: &str = ".baton-data-maps";

/// The resolution of a map.
const BLOCK_BYTES: u64 = 64 << 10;
/// Beyond this many ranges, the smallest holes count as data. This keeps a stored map under [`FILE_BYTES_MAX`].
const RANGES_MAX: usize = 1 << 16;
const FILE_BYTES_MAX: u32 = 4 << 20;
/// A map that would save less reading than this is not stored.
const HOLE_BYTES_MIN: u64 = 64 << 20;

/// The size of one read.
const READ_BYTES: u64 = 1 << 20;
const READS_IN_FLIGHT: usize = 8;

/// The ranges of a disk that may hold data. The default map knows no holes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataMap {
    /// Everything from this offset on may hold data.
    known_bytes: u64,
    /// Starts and ends in ascending order, at block boundaries.
    ranges: Vec<(u64, u64)>,
    /// Holes up to this length count as data.
    ignored_hole_bytes: u64,
}

impl DataMap {
    /// Records the next range that holds data.
    pub fn add(&mut self, range: Range<u64>) {
        let (start, end) = (block_start(range.start), block_end(range.end));
        match self.ranges.last_mut() {
            Some(last) if start <= last.1 + self.ignored_hole_bytes => last.1 = end,
            _ => self.ranges.push((start, end)),
        }
        while self.ranges.len() > RANGES_MAX {
            self.ignored_hole_bytes = BLOCK_BYTES.max(2 * self.ignored_hole_bytes);
            self.ranges.dedup_by(|next, last| {
                let is_near = next.0 <= last.1 + self.ignored_hole_bytes;
                if is_near {
                    last.1 = next.1;
                }
                is_near
            });
        }
    }

    /// Declares that all data before `offset` has been added.
    pub fn complete_to(&mut self, offset: u64) {
        self.known_bytes = offset;
    }

    /// Reads a disk up to `end` in ascending order, except for the holes that this map or the disk knows of.
    pub fn read(
        &self,
        disk: Arc<dyn Disk>,
        end: u64,
    ) -> BoxStream<'static, Result<(u64, Bytes), DiskError>> {
        let pieces = Pieces {
            disk: disk.clone(),
            unsearched: self.ranges_before(end).into_iter().rev().collect(),
            found: Vec::new(),
        };
        let pieces = stream::try_unfold(pieces, Pieces::next);
        let reads = pieces.map_ok(move |piece| read_piece(disk.clone(), piece));
        reads.try_buffered(READS_IN_FLIGHT).boxed()
    }

    /// Returns the first range at or after `offset` that may hold data. The last one never ends.
    pub fn data_from(&self, offset: u64) -> Range<u64> {
        let next = self.ranges.partition_point(|range| range.1 <= offset);
        let unknown = (block_start(self.known_bytes), u64::MAX);
        let (start, end) = self.ranges.get(next).copied().unwrap_or(unknown);
        start.min(unknown.0).max(offset)..end
    }

    pub(super) fn ranges_before(&self, end: u64) -> Vec<Range<u64>> {
        let last_end = self.ranges.last().map_or(0, |last| last.1);
        let unknown = (last_end.max(block_start(self.known_bytes)), end);
        let unknown = (self.known_bytes < end).then_some(unknown);
        let all = self.ranges.iter().copied().chain(unknown);
        all.map(|range| range.0..range.1.min(end))
            .filter(|range| !range.is_empty())
            .collect()
    }

    fn hole_bytes(&self) -> u64 {
        let ranges = self.ranges_before(self.known_bytes).into_iter();
        self.known_bytes - ranges.map(|range| range.end - range.start).sum::<u64>()
    }
}

fn block_start(offset: u64) -> u64 {
    offset / BLOCK_BYTES * BLOCK_BYTES
}

fn block_end(offset: u64) -> u64 {
    offset.next_multiple_of(BLOCK_BYTES)
}

async fn read_piece(disk: Arc<dyn Disk>, piece: Range<u64>) -> Result<(u64, Bytes), DiskError> {
    let length = (piece.end - piece.start) as u32;
    Ok((piece.start, disk.read(piece.start, length).await?))
}

/// Divides the allocated parts of a disk's ranges into reads. Both lists are in descending order.
struct Pieces {
    disk: Arc<dyn Disk>,
    unsearched: Vec<Range<u64>>,
    found: Vec<Range<u64>>,
}

impl Pieces {
    async fn next(mut self) -> Result<Option<(Range<u64>, Pieces)>, DiskError> {
        loop {
            if let Some(range) = self.found.pop() {
                let end = range.end.min(range.start + READ_BYTES);
                self.found
                    .extend((end < range.end).then_some(end..range.end));
                return Ok(Some((range.start..end, self)));
            }
            match self.unsearched.pop() {
                Some(range) => self.search(range).await?,
                None => return Ok(None),
            }
        }
    }

    /// Finds the first allocated blocks of a range, and leaves the rest for later.
    async fn search(&mut self, range: Range<u64>) -> Result<(), DiskError> {
        let length = range.end - range.start;
        let mut at = range.start;
        for extent in self.disk.extents(range.start, length).await? {
            let (start, end) = (
                block_start(at),
                range.end.min(block_end(at + extent.length)),
            );
            match self.found.last_mut() {
                _ if extent.zeroes => {}
                Some(last) if start <= last.end => last.end = end,
                _ => self.found.push(start..end),
            }
            at += extent.length;
        }
        let found_end = self.found.last().map_or(0, |last| last.end);
        let rest = found_end.max(block_start(at))..range.end;
        self.found.reverse();
        if at < range.end && rest.start == range.start {
            // The disk has described less than one block.
            let end = range.end.min(rest.start + BLOCK_BYTES);
            self.found.push(rest.start..end);
            self.unsearched
                .extend((end < range.end).then_some(end..range.end));
        } else if at < range.end && !rest.is_empty() {
            self.unsearched.push(rest);
        }
        Ok(())
    }
}

/// The contents of a map's file: JSON, after its XXH3 checksum.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// The image's size and modification time.
    version: (u64, u64),
    map: DataMap,
}

impl Stored {
    fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).unwrap_or_default();
        [&xxh3_64(&json).to_be_bytes()[..], &json].concat().into()
    }

    fn decode(file: &[u8]) -> Option<Stored> {
        let (checksum, json) = file.split_first_chunk()?;
        let is_intact = u64::from_be_bytes(*checksum) == xxh3_64(json);
        is_intact.then(|| serde_json::from_slice(json).ok())?
    }
}

/// The file of an image's map; `None` if the volume needs none.
fn map_file(volume: &VolumeRef, image: &DiskPath) -> Option<PrivatePath> {
    let needs_map = volume.url.kind() == VolumeKind::Nfs;
    needs_map.then(|| PrivatePath::parse(&format!("{DIRECTORY}/{image}.map")).ok())?
}

impl Store {
    /// Returns an image's stored map, unless the image has changed since.
    pub async fn data_map(&self, volume: &VolumeRef, image: &DiskPath) -> Option<DataMap> {
        let stored = self.stored_map(volume, image).await?;
        let version = self.version(volume, image).await.ok()??;
        (stored.version == version).then_some(stored.map)
    }

    /// Returns the stored map of an incomplete image, whose upload may have written beyond the mapped part.
    pub async fn partial_data_map(&self, volume: &VolumeRef, image: &DiskPath) -> Option<DataMap> {
        Some(self.stored_map(volume, image).await?.map)
    }

    /// Stores the map of an image whose writes have completed. A failure is only logged.
    pub async fn save_data_map(&self, volume: &VolumeRef, image: &DiskPath, map: &DataMap) {
        let Some(file) = map_file(volume, image).filter(|_| map.hole_bytes() >= HOLE_BYTES_MIN)
        else {
            return;
        };
        let save = async {
            let Some(version) = self.version(volume, image).await? else {
                return Ok(());
            };
            let map = map.clone();
            let chunks = stream::iter([(0, Stored { version, map }.encode())]);
            self.write_file(volume, &file, chunks).await
        };
        if let Err(error) = save.await {
            tracing::warn!(%image, %error, "cannot store the image's data map, so its holes will be read");
        }
    }

    /// Removes the map of a file, if it has one. A failure is only logged.
    pub async fn remove_data_map(&self, volume: &VolumeRef, image: &DiskPath) {
        if let Some(file) = map_file(volume, image)
            && let Err(error) = self.remove_file(volume, &file).await
        {
            tracing::debug!(%image, %error, "cannot remove a data map");
        }
    }

    async fn stored_map(&self, volume: &VolumeRef, image: &DiskPath) -> Option<Stored> {
        let file = map_file(volume, image)?;
        Stored::decode(
            &self
                .read_file(volume, &file, 0, FILE_BYTES_MAX)
                .await
                .ok()?,
        )
    }

    async fn version(
        &self,
        volume: &VolumeRef,
        image: &DiskPath,
    ) -> Result<Option<(u64, u64)>, VolumeError> {
        let size_bytes = self.stat(volume, image).await?.map(|it| it.1.size_bytes);
        Ok(size_bytes.zip(self.open(volume).modified_ns(image).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::DISK_BYTES_MAX;

    #[test]
    fn unmapped_part_counts_as_data() {
        let mut map = DataMap::default();
        map.add(10..20);
        map.add(3 * BLOCK_BYTES + 1..3 * BLOCK_BYTES + 2);
        map.complete_to(6 * BLOCK_BYTES + 5);
        let blocks = |range: Range<u64>| range.start * BLOCK_BYTES..range.end * BLOCK_BYTES;
        assert_eq!(
            map.ranges_before(9 * BLOCK_BYTES),
            [0..1, 3..4, 6..9].map(blocks)
        );
        assert_eq!(
            map.ranges_before(6 * BLOCK_BYTES + 5),
            [0..1, 3..4].map(blocks)
        );
    }

    #[test]
    fn fragmented_map_is_bounded_and_loses_no_data() {
        let count = 3 * RANGES_MAX as u64;
        let offset = |index: u64| DISK_BYTES_MAX / 2 + (index * 80 + index % 7 * 11) * BLOCK_BYTES;
        let mut map = DataMap::default();
        (0..count).for_each(|index| map.add(offset(index)..offset(index) + 1));
        map.complete_to(DISK_BYTES_MAX);
        for at in (0..count).map(offset) {
            let after = map.ranges.partition_point(|range| range.0 <= at);
            assert!(at < map.ranges[after - 1].1);
        }
        let version = (DISK_BYTES_MAX, u64::MAX);
        let mut file = Stored { version, map }.encode().to_vec();
        assert!(file.len() < FILE_BYTES_MAX as usize && Stored::decode(&file).is_some());
        let digit = file.iter().rposition(u8::is_ascii_digit).unwrap();
        file[digit] ^= 1;
        assert!(Stored::decode(&file).is_none());
    }
}
