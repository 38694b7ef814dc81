//! Reads the initial contents of a new disk from a local image or an idle disk, skipping blocks of zeroes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk_image::DiskImage;
pub use disk_image::ImageError;
use disk_image::{ImageFormat, Layout};

use super::Source;
use crate::disk::Disk;

/// The size of one read.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;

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
    Disk(Arc<dyn Disk>),
}

impl Image {
    /// Opens the source of a new disk, and checks that it fits.
    pub(crate) async fn of(source: &Source, disk_bytes: u64) -> Result<Image, ImageError> {
        match source {
            Source::File(path) => Image::open(path, disk_bytes).await,
            Source::Disk(disk, name) => {
                let size_bytes = disk.size_bytes();
                Image::fits(
                    name.into(),
                    Contents::Disk(disk.clone()),
                    size_bytes,
                    disk_bytes,
                )
            }
        }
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
            tokio::task::spawn_blocking(move || open(&path)).await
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

    /// Reads the block at `offset`. Returns `None` if it is all zeroes.
    pub(crate) async fn block(&self, offset: u64) -> Result<Option<Bytes>, ImageError> {
        let length = (self.size_bytes - offset).min(BLOCK_BYTES as u64) as usize;
        let block = match self.contents.clone() {
            Contents::Disk(disk) => {
                let read = disk.read(offset, length as u32).await;
                read.map_err(io::Error::other)
            }
            Contents::File(image) => {
                let read = tokio::task::spawn_blocking(move || {
                    let mut block = vec![0; length];
                    image.read(&mut block, offset).map(|()| Bytes::from(block))
                });
                read.await
                    .unwrap_or_else(|error| Err(io::Error::other(error)))
            }
        };
        let block = block.map_err(|source| ImageError::Read {
            path: self.path.clone(),
            source,
        })?;
        Ok(block.iter().any(|byte| *byte != 0).then_some(block))
    }
}
