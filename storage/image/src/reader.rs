//! Reads the disk in a raw or qcow2 image.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use imago::format::gate::DenyImplicitOpenGate;
use imago::qcow2::Qcow2;
use imago::raw::Raw;
use imago::{FormatAccess, FormatDriverBuilder, Mapping};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::error::{CheckError, ImageError};
use crate::file::ImageFile;
use crate::format::ImageFormat;
use crate::holes::SparseFile;
use crate::layout::{Layout, Storage};
use crate::signature::{self, HEAD_BYTES};

/// The unit in which [`DiskImage::next_data`] skips holes.
const BLOCK_BYTES: u64 = 64 << 10;
/// The longest range that it returns, which suits one read.
const DATA_BYTES_MAX: u64 = 1 << 20;
/// The most that it skips at once, so that its caller can report progress.
const HOLE_BYTES_MAX: u64 = 1 << 30;

type Layer = FormatAccess<imago::file::File>;

/// An open image.
#[derive(Debug)]
pub struct DiskImage {
    contents: Contents,
    size_bytes: u64,
}

#[derive(Debug)]
enum Contents {
    Flat {
        file: SparseFile,
        start: u64,
    },
    Qcow2 {
        image: Layer,
        /// The file, if it holds all clusters. With `preallocation=metadata`, unused clusters are holes in it.
        clusters: Option<SparseFile>,
    },
}

impl DiskImage {
    /// Identifies, checks and opens an image.
    ///
    /// # Errors
    /// If the file is unusable, or needs a conversion.
    pub fn open(path: &Path) -> Result<DiskImage, ImageError> {
        let head = ImageFile::open(path).and_then(|file| file.head(HEAD_BYTES as u64));
        if let Some(format) = signature::foreign_format(&head.map_err(|error| error.at(path))?)
            && !ImageFormat::Raw.is_named_by(path)
        {
            let path = path.to_owned();
            return Err(ImageError::Format { path, format });
        }
        DiskImage::of(&Layout::of(path, None)?)
    }

    /// Opens the files of a layout, and no others.
    ///
    /// # Errors
    /// If a file cannot be opened, or [`Layout::needs_conversion`].
    pub fn of(layout: &Layout) -> Result<DiskImage, ImageError> {
        let contents = match &layout.storage {
            _ if layout.needs_conversion() => {
                return Err(ImageError::Format {
                    path: layout.path.clone(),
                    format: match layout.storage {
                        Storage::Qcow2 { .. } => {
                            "qcow2 with zstd, extended L2 entries, the dirty bit or a foreign backing file"
                        }
                        _ => layout.format.name(),
                    },
                });
            }
            Storage::Flat { file, start } => open_file(file).map(|file| Contents::Flat {
                file: SparseFile::new(file),
                start: *start,
            }),
            _ => open_qcow2(layout),
        };
        Ok(DiskImage {
            contents: contents.map_err(|error| error.at(&layout.path))?,
            size_bytes: layout.size_bytes,
        })
    }

    /// The size of the disk.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Fills `block` with the disk's contents from `offset` on.
    ///
    /// # Errors
    /// If the file cannot be read, or its metadata is invalid.
    pub fn read(&self, block: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.contents {
            Contents::Flat { file, start } => file.file.read_exact_at(block, start + offset),
            Contents::Qcow2 { image, .. } => image.read(block, offset),
        }
    }

    /// Returns how many of the `length` bytes from `offset` on are known to be zeroes without reading them.
    ///
    /// # Errors
    /// If the image's tables cannot be read.
    pub fn unallocated_bytes(&self, offset: u64, length: u64) -> io::Result<u64> {
        let length = length.min(self.size_bytes.saturating_sub(offset));
        match &self.contents {
            Contents::Flat { file, start } => Ok(file.hole_bytes(start + offset)?.min(length)),
            Contents::Qcow2 { image, clusters } => {
                let mut found = 0;
                while found < length {
                    let (mapping, bytes) = image.get_mapping(offset + found, length - found)?;
                    let zeroes = match (mapping, clusters) {
                        (Mapping::Zero { .. }, _) => bytes,
                        (Mapping::Raw { offset, .. }, Some(file)) => file.hole_bytes(offset)?,
                        _ => 0,
                    };
                    found += zeroes.min(bytes);
                    if zeroes < bytes || bytes == 0 {
                        break;
                    }
                }
                Ok(found.min(length))
            }
        }
    }

    /// Returns the next range to read from `offset` on: up to 1 MiB of 64 KiB blocks. The disk has only zeroes between
    /// `offset` and that range. The range is empty within a long hole, and at the end of the disk.
    ///
    /// # Errors
    /// If the image's tables cannot be read.
    pub fn next_data(&self, offset: u64) -> io::Result<Range<u64>> {
        let size_bytes = self.size_bytes;
        let block_end = |at: u64| (at + 1).next_multiple_of(BLOCK_BYTES).min(size_bytes);
        let is_hole = |at: u64| {
            let length = block_end(at) - at;
            io::Result::Ok(self.unallocated_bytes(at, length)? == length)
        };
        let mut start = offset.min(size_bytes);
        if is_hole(start)? {
            start = match start + self.unallocated_bytes(start, HOLE_BYTES_MAX)? {
                end if end == size_bytes => end,
                end => start.max(end / BLOCK_BYTES * BLOCK_BYTES),
            };
        }
        let mut end = start;
        while end - start < DATA_BYTES_MAX && !is_hole(end)? {
            end = block_end(end);
        }
        Ok(start..end)
    }

    /// The first [`HEAD_BYTES`] of the disk, or fewer if it is smaller. Empty if they cannot be read.
    pub fn head(&self) -> Vec<u8> {
        let mut head = vec![0; self.size_bytes().min(HEAD_BYTES as u64) as usize];
        self.read(&mut head, 0).map_or(Vec::new(), |()| head)
    }

    /// Checks for a UEFI firmware volume, or for the far jump 16 bytes before the end of a BIOS.
    ///
    /// # Errors
    /// Describes what is missing, as a predicate for the file's name.
    pub fn check_firmware(&self) -> Result<(), &'static str> {
        let (bytes, mut reset_vector) = (self.size_bytes(), [0]);
        let is_uefi = self.head().get(40..44) == Some(b"_FVH");
        let read = self.read(&mut reset_vector, bytes.saturating_sub(16));
        let is_bios = read.is_ok() && reset_vector == [0xea];
        if bytes.is_multiple_of(64 << 10) && (is_uefi || is_bios) {
            Ok(())
        } else {
            Err(
                "is not a firmware image: expected a BIOS, or a UEFI build with its variables (cat OVMF_VARS.fd OVMF_CODE.fd)",
            )
        }
    }
}

fn open_file(path: &Path) -> Result<File, CheckError> {
    let file = ImageFile::open(path)?.file;
    // Only a hint, which enlarges the kernel's read-ahead.
    let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_SEQUENTIAL);
    Ok(file)
}

fn open_qcow2(layout: &Layout) -> Result<Contents, CheckError> {
    let clusters = match &layout.storage {
        Storage::Qcow2 {
            backing: None,
            data_file: None,
            ..
        } => Some(SparseFile::new(open_file(&layout.path)?)),
        _ => None,
    };
    let image = open_layer(layout)?;
    Ok(Contents::Qcow2 { image, clusters })
}

/// Opens a qcow2 image or its raw backing file.
fn open_layer(layout: &Layout) -> Result<Layer, CheckError> {
    let open = |path: &Path| Ok::<_, CheckError>(imago::file::File::try_from(open_file(path)?)?);
    let (file, gate) = (open(&layout.path)?, DenyImplicitOpenGate::default());
    let Storage::Qcow2 {
        backing, data_file, ..
    } = &layout.storage
    else {
        return Ok(FormatAccess::new(Raw::builder(file).open(gate)?));
    };
    let image = Qcow2::<imago::file::File>::builder(file)
        .backing(backing.as_deref().map(open_layer).transpose()?)
        .data_file(data_file.as_deref().map(open).transpose()?)
        .open(gate)?;
    Ok(FormatAccess::new(image))
}
