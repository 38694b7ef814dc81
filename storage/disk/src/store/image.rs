//! Reads the initial contents of a new disk from a local image or an idle disk, skipping holes and blocks of zeroes.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk_image::DiskImage;
pub use disk_image::ImageError;
use disk_image::{ImageFormat, Layout};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::{DataMap, Source};
use crate::disk::Disk;
use crate::snapshot::is_zeroes;

/// The size of the longest block.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;
/// Concurrent reads of a local image, which may have to decompress it.
const READS_IN_FLIGHT: usize = 4;

/// An open, validated image.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    path: PathBuf,
    contents: Contents,
    pub(crate) size_bytes: u64,
}

#[derive(Clone, Debug)]
enum Contents {
    File(Arc<DiskImage>),
    Disk(Arc<dyn Disk>, DataMap),
    Memory(Bytes),
}

impl Image {
    /// Opens the source of a new disk, and checks that it fits.
    pub(crate) async fn of(
        source: &Source,
        map: DataMap,
        disk_bytes: u64,
    ) -> Result<Image, ImageError> {
        match source {
            Source::File(path) => Image::open(path, disk_bytes).await,
            Source::Disk(disk, name) => {
                let size_bytes = disk.size_bytes();
                Image::fits(
                    name.into(),
                    Contents::Disk(disk.clone(), map),
                    size_bytes,
                    disk_bytes,
                )
            }
        }
    }

    /// Wraps the contents of the file `name`, and checks that they fit.
    pub(crate) fn in_memory(name: &str, data: Bytes, disk_bytes: u64) -> Result<Image, ImageError> {
        let size_bytes = data.len() as u64;
        Image::fits(name.into(), Contents::Memory(data), size_bytes, disk_bytes)
    }

    /// Opens a local image, and checks that it fits.
    pub(crate) async fn open(path: &Path, disk_bytes: u64) -> Result<Image, ImageError> {
        Image::open_with(DiskImage::open, path, disk_bytes).await
    }

    /// Opens a file to copy it byte for byte, whatever it contains.
    pub(crate) async fn open_verbatim(path: &Path, bytes_max: u64) -> Result<Image, ImageError> {
        let open = |path: &Path| DiskImage::of(&Layout::of(path, Some(ImageFormat::Raw))?);
        Image::open_with(open, path, bytes_max).await
    }

    async fn open_with(
        open: fn(&Path) -> Result<DiskImage, ImageError>,
        path: &Path,
        disk_bytes: u64,
    ) -> Result<Image, ImageError> {
        let path = path.to_owned();
        let opened = {
            let path = path.clone();
            host_util::spawn_blocking(move || open(&path)).await
        };
        let opened = opened.unwrap_or_else(|error| {
            Err(ImageError::Read {
                path: path.clone(),
                source: io::Error::other(error),
            })
        })?;
        let size_bytes = opened.size_bytes();
        Image::fits(
            path,
            Contents::File(Arc::new(opened)),
            size_bytes,
            disk_bytes,
        )
    }

    fn fits(
        path: PathBuf,
        contents: Contents,
        image_bytes: u64,
        disk_bytes: u64,
    ) -> Result<Image, ImageError> {
        if image_bytes > disk_bytes {
            return Err(ImageError::TooLarge {
                path,
                image_bytes,
                disk_bytes,
            });
        }
        Ok(Image {
            path,
            contents,
            size_bytes: image_bytes,
        })
    }

    /// Reads the blocks that are not all zeroes, each with its offset, in ascending order.
    pub(crate) fn blocks(&self) -> BoxStream<'static, Result<(u64, Bytes), ImageError>> {
        let pieces = match &self.contents {
            Contents::Disk(disk, map) => {
                let pieces = map.read(disk.clone(), self.size_bytes);
                pieces.map_err(io::Error::other).boxed()
            }
            Contents::Memory(data) => stream::iter([io::Result::Ok((0_u64, data.clone()))]).boxed(),
            Contents::File(image) => {
                let ranges = stream::try_unfold((image.clone(), 0), next_range);
                let image = image.clone();
                let reads = ranges.map_ok(move |range| read_range(image.clone(), range));
                reads.try_buffered(READS_IN_FLIGHT).boxed()
            }
        };
        let path = self.path.clone();
        let blocks = pieces.map_ok(|piece| stream::iter(nonzero_blocks(piece)).map(io::Result::Ok));
        let failed = move |source| ImageError::Read {
            path: path.clone(),
            source,
        };
        blocks.try_flatten().map_err(failed).boxed()
    }
}

/// A local image, and the offset from which it has not been searched.
type Search = (Arc<DiskImage>, u64);

async fn next_range((image, mut offset): Search) -> io::Result<Option<(Range<u64>, Search)>> {
    let search = move || {
        while offset < image.size_bytes() {
            let range = image.next_data(offset)?;
            offset = range.end;
            if !range.is_empty() {
                return Ok(Some((range, (image, offset))));
            }
        }
        Ok(None)
    };
    host_util::spawn_blocking(search).await?
}

async fn read_range(image: Arc<DiskImage>, range: Range<u64>) -> io::Result<(u64, Bytes)> {
    let read = move || {
        let mut data = vec![0; (range.end - range.start) as usize];
        image.read(&mut data, range.start)?;
        Ok((range.start, data.into()))
    };
    host_util::spawn_blocking(read).await?
}

fn nonzero_blocks((offset, data): (u64, Bytes)) -> Vec<(u64, Bytes)> {
    let blocks = (offset..)
        .step_by(BLOCK_BYTES)
        .zip(data.chunks(BLOCK_BYTES));
    blocks
        .filter(|(_, block)| !is_zeroes(block))
        .map(|(offset, block)| (offset, data.slice_ref(block)))
        .collect()
}
