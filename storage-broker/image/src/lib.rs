//! Reads raw and qcow2 disk images.
//!
//! The backing files of a qcow2 image must be in its directory or below it. Otherwise a crafted image could expose any file of this
//! host to a guest.

#![forbid(unsafe_code)]

pub mod signature;
mod truncation;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use imago::format::gate::ImplicitOpenGate;
use imago::qcow2::Qcow2;
use imago::{FormatAccess, FormatDriverBuilder, Storage, StorageOpenOptions};

/// A qcow2 image begins so.
const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

/// Where in its header the number of its first table's entries stands (docs/interop/qcow2.txt of QEMU)...
const L1_ENTRIES_AT: u64 = 36;

/// ...and how many there may be, as in QEMU: the table is read whole.
const L1_ENTRIES_MAX: u32 = 4 << 20;

/// Images that may be based on each other; more, and one that leads back to itself, are refused.
const BASES_MAX: u8 = 16;

/// Why an image cannot become a disk.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// It cannot be read.
    #[error("cannot read the disk image {}: {source}; specify the path of a raw or qcow2 image", path.display())]
    Read {
        /// The image.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// It is not a file.
    #[error("the disk image {} is not a regular file", path.display())]
    NotAFile {
        /// The image.
        path: PathBuf,
    },
    /// It is in a format of its own.
    #[error(
        "the disk image {} has the unsupported format {format}: import it (`clusterctl image import`), or convert it (`qemu-img convert -O qcow2`)", path.display()
    )]
    Format {
        /// The image.
        path: PathBuf,
        /// What it is.
        format: &'static str,
    },
    /// It does not fit.
    #[error(
        "the disk image {} has {image_bytes} bytes, more than the disk's {disk_bytes}: use a larger disk", path.display()
    )]
    TooLarge {
        /// The image.
        path: PathBuf,
        /// Its size.
        image_bytes: u64,
        /// The disk's.
        disk_bytes: u64,
    },
}

/// An image, opened and found usable.
#[derive(Debug)]
pub struct DiskImage {
    contents: Contents,
    size_bytes: u64,
}

#[derive(Debug)]
enum Contents {
    Raw(File),
    Qcow2(FormatAccess<imago::file::File>),
}

impl DiskImage {
    /// Opens one.
    ///
    /// # Errors
    /// When it is none that is read here.
    pub fn open(path: &Path) -> Result<DiskImage, ImageError> {
        let read = |source| ImageError::Read {
            path: path.to_owned(),
            source,
        };
        let kind = std::fs::metadata(path).map_err(read)?;
        if !kind.is_file() {
            // Also keeps the open below from waiting on a FIFO.
            return Err(ImageError::NotAFile {
                path: path.to_owned(),
            });
        }
        let file = File::open(path).map_err(read)?;
        let file_bytes = file.metadata().map_err(read)?.len();
        let mut magic = [0; 8];
        let length = file.read_at(&mut magic, 0).map_err(read)?;
        if let Some(format) = signature::foreign_format(&magic[..length]) {
            return Err(ImageError::Format {
                path: path.to_owned(),
                format,
            });
        }
        let (contents, size_bytes) = if magic[..length].starts_with(QCOW2_MAGIC) {
            let qcow2 = open_qcow2(path).map_err(read)?;
            let size_bytes = qcow2.size();
            (Contents::Qcow2(qcow2), size_bytes)
        } else {
            (Contents::Raw(file), file_bytes)
        };
        Ok(DiskImage {
            contents,
            size_bytes,
        })
    }

    /// How large the disk is that it is an image of.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Fills `block` with what is there from `offset` on.
    ///
    /// # Errors
    /// When the file cannot be read, or what it says of itself is not so.
    pub fn read(&self, block: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.contents {
            Contents::Raw(file) => file.read_exact_at(block, offset),
            Contents::Qcow2(image) => image.read(block, offset),
        }
    }
}

fn open_qcow2(path: &Path) -> io::Result<FormatAccess<imago::file::File>> {
    let path = path.canonicalize()?;
    let folder = path.parent().unwrap_or(Path::new("/")).to_owned();
    let gate = Beside {
        folder,
        bases: BASES_MAX,
    };
    let image = Qcow2::<imago::file::File>::builder_path(&path).open(gate)?;
    Ok(FormatAccess::new(image))
}

/// Lets an image lead to others beside it, and nowhere else.
struct Beside {
    folder: PathBuf,
    /// So many more may follow.
    bases: u8,
}

impl Beside {
    fn check(&self, path: &Path) -> io::Result<()> {
        let real = path.canonicalize()?;
        if !real.starts_with(&self.folder) {
            return Err(io::Error::other(format!(
                "its backing file {} is outside the image's directory: copy the file there, or convert the image to a standalone one",
                real.display()
            )));
        }
        if !std::fs::metadata(&real)?.is_file() {
            return Err(io::Error::other(format!(
                "{} is not a regular file",
                real.display()
            )));
        }
        let (file, mut head) = (File::open(&real)?, [0; 4]);
        if file.read_at(&mut head, 0)? == head.len() && head == QCOW2_MAGIC {
            file.read_exact_at(&mut head, L1_ENTRIES_AT)?;
            if u32::from_be_bytes(head) > L1_ENTRIES_MAX {
                return Err(io::Error::other("its L1 table is too large"));
            }
            truncation::check(&file).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", real.display()))
            })?;
        }
        Ok(())
    }
}

impl<S: Storage + 'static> ImplicitOpenGate<S> for Beside {
    fn open_format<F: FormatDriverBuilder<S>>(
        &mut self,
        builder: F,
    ) -> io::Result<FormatAccess<S>> {
        let bases = self.bases.checked_sub(1).ok_or_else(|| {
            io::Error::other(format!(
                "the backing chain has more than {BASES_MAX} images"
            ))
        })?;
        let folder = self.folder.clone();
        let image = builder.open(Beside { folder, bases })?;
        Ok(FormatAccess::new(image))
    }

    fn open_storage(&mut self, options: StorageOpenOptions) -> io::Result<S> {
        let path = options.get_filename();
        self.check(path.ok_or_else(|| io::Error::other("it refers to a file without a name"))?)?;
        S::open(options)
    }
}
