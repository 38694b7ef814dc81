//! Identifies an image, checks that it is complete, and finds the files that it consists of.
//!
//! This is the only place that follows a file name stored in an image. The file must be in the image's directory or
//! below it, because a crafted image could otherwise copy any file of this host to a guest. Readers open exactly the
//! files of the resulting [`Layout`].
//!
//! A guest can write any header to its raw disk. So a file that is named as raw is raw, and a stored file name is
//! followed only if the image's own name or a declaration states its format.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use crate::error::{CheckError, Defect, ImageError};
use crate::file::{ImageFile, SECTOR_BYTES};
use crate::format::ImageFormat;
use crate::signature::{self, HEAD_BYTES, Signature};
use crate::vmdk::descriptor::{self, Descriptor, Extent, ExtentStorage};
use crate::{minor_formats, qcow2, vhd, vhdx, vmdk};

/// The longest backing chain. This also ends a circular one.
const BACKING_FILES_MAX: usize = 16;
/// Far above any real disk, and low enough that sums of offsets cannot overflow.
const DISK_BYTES_MAX: u64 = 1 << 56;

/// A checked image.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The image's main file.
    pub path: PathBuf,
    pub format: ImageFormat,
    /// The size of the disk.
    pub size_bytes: u64,
    pub storage: Storage,
}

/// The location of an image's data.
#[derive(Clone, Debug)]
pub enum Storage {
    /// In one range of a file: a raw image, a fixed VHD, or the only flat extent of a VMDK.
    Flat {
        file: PathBuf,
        /// The offset of the disk's first byte.
        start: u64,
    },
    /// In a qcow2 file and the files that it names.
    Qcow2 {
        /// The image that provides unallocated clusters.
        backing: Option<Box<Layout>>,
        /// The external data file.
        data_file: Option<PathBuf>,
        /// Whether the file uses zstd, extended L2 entries or the dirty bit.
        needs_qemu: bool,
    },
    /// In the extents of a VMDK descriptor.
    Extents(Vec<Extent<PathBuf>>),
    /// In the main file, in a format that only `qemu-img` reads.
    Container {
        /// Whether the file is a VHDX whose log must be replayed first.
        has_log: bool,
    },
}

impl Layout {
    /// Checks the image at `path`. Without a `declared` format, the file's signature decides, unless it is named as raw.
    ///
    /// # Errors
    /// If the image or a file that it names is unreadable or unusable.
    pub fn of(path: &Path, declared: Option<ImageFormat>) -> Result<Layout, ImageError> {
        Layout::of_copy(path, path, declared)
    }

    /// Like [`Layout::of`] for a decompressed copy of `original`, whose other files are beside the original.
    ///
    /// # Errors
    /// If the image or a file that it names is unreadable or unusable.
    pub fn of_copy(
        path: &Path,
        original: &Path,
        declared: Option<ImageFormat>,
    ) -> Result<Layout, ImageError> {
        let origin = Origin {
            top: original,
            file: original,
            depth: 0,
            unstated: None,
        };
        examine(path, declared, origin).map_err(|error| error.at(path))
    }

    /// Lists the files that hold the image's tables and data. A file may appear twice.
    pub fn files(&self) -> Vec<&Path> {
        let mut files = vec![self.path.as_path()];
        match &self.storage {
            Storage::Flat { file, .. } => files.push(file),
            Storage::Qcow2 {
                backing, data_file, ..
            } => {
                files.extend(data_file.as_deref());
                files.extend(backing.iter().flat_map(|it| it.files()));
            }
            Storage::Extents(extents) => {
                files.extend(extents.iter().filter_map(|it| match &it.storage {
                    ExtentStorage::Flat(file, _) | ExtentStorage::Sparse(file) => {
                        Some(file.as_path())
                    }
                    ExtentStorage::Zero => None,
                }));
            }
            Storage::Container { .. } => {}
        }
        files
    }

    /// Whether `qemu-img` must convert the image before it can be read.
    pub fn needs_conversion(&self) -> bool {
        match &self.storage {
            Storage::Flat { .. } => false,
            Storage::Qcow2 {
                backing,
                needs_qemu,
                ..
            } => {
                let is_foreign =
                    |it: &Layout| !matches!(it.format, ImageFormat::Raw | ImageFormat::Qcow2);
                *needs_qemu
                    || backing
                        .as_deref()
                        .is_some_and(|it| is_foreign(it) || it.needs_conversion())
            }
            Storage::Extents(_) | Storage::Container { .. } => true,
        }
    }
}

fn examine(
    path: &Path,
    declared: Option<ImageFormat>,
    origin: Origin,
) -> Result<Layout, CheckError> {
    let file = ImageFile::open(path)?;
    let head = file.head(HEAD_BYTES as u64)?;
    let tail_bytes = file.bytes.min(SECTOR_BYTES);
    let footer = vhd::Footer::find(&file.read(file.bytes - tail_bytes, tail_bytes)?);
    let declared = declared.or(Some(ImageFormat::Raw).filter(|raw| raw.is_named_by(path)));
    let format = format_of(path, (&head, footer, file.bytes), declared)?;
    let is_stated = declared.is_some() || format.is_named_by(path);
    let origin = Origin {
        unstated: (!is_stated).then_some(format),
        ..origin
    };
    let flat = Storage::Flat {
        file: path.to_owned(),
        start: 0,
    };
    let container = Storage::Container { has_log: false };
    let (size_bytes, storage) = match format {
        ImageFormat::Raw => (file.bytes, flat),
        ImageFormat::Qcow2 => examine_qcow2(&file, origin)?,
        ImageFormat::Vmdk if head.starts_with(vmdk::MAGIC) => {
            (vmdk::check_monolithic(&file)?, container)
        }
        ImageFormat::Vmdk => examine_descriptor(&file, origin)?,
        ImageFormat::Vhd => {
            let footer = footer.ok_or(Defect::Truncated)?;
            footer.check()?;
            if footer.is_fixed() {
                file.require(footer.size_bytes, SECTOR_BYTES - 1)?;
            }
            (
                footer.size_bytes,
                if footer.is_fixed() { flat } else { container },
            )
        }
        ImageFormat::Vhdx => {
            let vhdx::Vhdx {
                size_bytes,
                has_log,
            } = vhdx::check(&file)?;
            (size_bytes, Storage::Container { has_log })
        }
        ImageFormat::Vdi => (minor_formats::check_vdi(&file)?, container),
        ImageFormat::Qed => (minor_formats::check_qed(&file)?, container),
        ImageFormat::Parallels => (minor_formats::check_parallels(&file)?, container),
    };
    if size_bytes > DISK_BYTES_MAX {
        return Err(Defect::Damaged("its disk size is invalid").into());
    }
    Ok(Layout {
        path: path.to_owned(),
        format,
        size_bytes,
        storage,
    })
}

fn format_of(
    path: &Path,
    (head, footer, file_bytes): (&[u8], Option<vhd::Footer>, u64),
    declared: Option<ImageFormat>,
) -> Result<ImageFormat, Defect> {
    // A guest controls the first bytes of a raw disk and of a fixed VHD, so they prove nothing there.
    if declared == Some(ImageFormat::Raw) && file_bytes > 0 {
        return Ok(ImageFormat::Raw);
    }
    let is_fixed_vhd = footer.is_some_and(|it| {
        it.is_fixed() && file_bytes.checked_sub(it.size_bytes) == Some(SECTOR_BYTES)
    });
    let found = if is_fixed_vhd {
        Signature::Image(ImageFormat::Vhd)
    } else {
        signature::identify(head, file_bytes)?
    };
    let found = match found {
        Signature::Image(format) => Some(format),
        Signature::Unknown => footer.map(|_| ImageFormat::Vhd),
        Signature::Compressed(_) => {
            return Err(Defect::NotADisk {
                what: "a compressed file",
                advice: "decompress it first",
            });
        }
    };
    let is_named_vhd = path
        .extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("vhd"));
    match (declared, found) {
        (None, Some(found)) => Ok(found),
        (None, None) if !is_named_vhd => Ok(ImageFormat::Raw),
        (None | Some(ImageFormat::Vhd), None) => Err(Defect::NoVhdFooter),
        (Some(declared), _) if found == Some(declared) => Ok(declared),
        (Some(declared), _) => Err(Defect::Mismatch { declared, found }),
    }
}

fn examine_qcow2(file: &ImageFile, origin: Origin) -> Result<(u64, Storage), CheckError> {
    let head = file.head(qcow2::HEADER_BYTES_MAX)?;
    let header = qcow2::Header::parse(&head)?;
    let references = header.references(&head)?;
    let data_file = references
        .data_file
        .map(|name| origin.resolve(name))
        .transpose()?;
    let data = data_file
        .as_deref()
        .map(|path| ImageFile::open(path).map_err(|error| error.at(path)));
    header.check_complete(file, data.transpose()?.as_ref().unwrap_or(file))?;
    let mut backing = None;
    if let Some(name) = references.backing {
        if origin.depth == BACKING_FILES_MAX {
            return Err(CheckError::from(Defect::LongChain(BACKING_FILES_MAX))
                .at(origin.top)
                .into());
        }
        let parse = |name| ImageFormat::from_name(&String::from_utf8_lossy(name));
        let unknown = Defect::Damaged("the format of its backing file is unknown");
        let declared = references
            .backing_format
            .map(|name| parse(name).ok_or(unknown));
        let path = origin.resolve(name)?;
        let origin = Origin {
            file: &path,
            depth: origin.depth + 1,
            ..origin
        };
        let layout = examine(&path, declared.transpose()?, origin);
        backing = Some(Box::new(layout.map_err(|error| error.at(&path))?));
    }
    let storage = Storage::Qcow2 {
        backing,
        data_file,
        needs_qemu: header.needs_qemu(),
    };
    Ok((header.size_bytes, storage))
}

fn examine_descriptor(file: &ImageFile, origin: Origin) -> Result<(u64, Storage), CheckError> {
    if file.bytes > descriptor::BYTES_MAX {
        return Err(Defect::Damaged("its descriptor is larger than 1 MiB").into());
    }
    let (mut extents, mut total_bytes) = (Vec::new(), 0_u64);
    for Extent {
        size_bytes,
        storage,
    } in Descriptor::parse(&file.read(0, file.bytes)?)?.extents
    {
        let storage = match storage {
            ExtentStorage::Flat(name, start) => {
                let path = origin.extent(&name, |file| Ok(file.require(start, size_bytes)?))?;
                ExtentStorage::Flat(path, start)
            }
            ExtentStorage::Sparse(name) => ExtentStorage::Sparse(origin.extent(&name, |file| {
                if vmdk::check_extent(file)? == size_bytes {
                    Ok(())
                } else {
                    Err(Defect::Damaged("its size differs from the descriptor's").into())
                }
            })?),
            ExtentStorage::Zero => ExtentStorage::Zero,
        };
        total_bytes = total_bytes.saturating_add(size_bytes);
        extents.push(Extent {
            size_bytes,
            storage,
        });
    }
    let storage = match &extents[..] {
        [] => return Err(Defect::Damaged("its descriptor has no extents").into()),
        [
            Extent {
                storage: ExtentStorage::Flat(file, start),
                ..
            },
        ] => Storage::Flat {
            file: file.clone(),
            start: *start,
        },
        _ => Storage::Extents(extents),
    };
    Ok((total_bytes, storage))
}

/// The place from which an image's file names are resolved.
#[derive(Clone, Copy)]
struct Origin<'a> {
    /// The image that the user gave. Its directory is the boundary.
    top: &'a Path,
    /// The file that holds the name.
    file: &'a Path,
    /// The number of backing files between the two.
    depth: usize,
    /// The format of `file`, if only its contents tell it.
    unstated: Option<ImageFormat>,
}

impl Origin<'_> {
    /// Finds a named file. An image that was copied from another host may record a path that is no longer valid, so a file
    /// of the same name beside the image is the second choice.
    fn resolve(self, name: &[u8]) -> Result<PathBuf, CheckError> {
        if let Some(format) = self.unstated {
            return Err(Defect::UnstatedFormat(format).into());
        }
        let shown = String::from_utf8_lossy(name).chars().take(256).collect();
        let (Ok(top), Ok(file)) = (self.top.canonicalize(), self.file.canonicalize()) else {
            return Err(Defect::Missing(shown).into());
        };
        let (boundary, directory) = (top.parent().unwrap_or(&top), file.parent().unwrap_or(&file));
        let recorded = Path::new(OsStr::from_bytes(name));
        let last = name
            .rsplit(|byte| b"/\\".contains(byte))
            .next()
            .unwrap_or(name);
        let mut is_outside = recorded
            .components()
            .any(|it| matches!(it, Component::RootDir | Component::ParentDir));
        let mut is_itself = false;
        for candidate in [recorded, Path::new(OsStr::from_bytes(last))] {
            match directory.join(candidate).canonicalize() {
                Ok(real) if !real.starts_with(boundary) => is_outside = true,
                Ok(real) if real != file => return Ok(real),
                Ok(_) => is_itself = true,
                Err(_) => {}
            }
        }
        Err(if is_outside {
            Defect::Outside(shown)
        } else if is_itself {
            Defect::Damaged("its backing chain or data file leads back to itself")
        } else {
            Defect::Missing(shown)
        }
        .into())
    }

    /// Finds and checks an extent's file.
    fn extent(
        self,
        name: &[u8],
        check: impl Fn(&ImageFile) -> Result<(), CheckError>,
    ) -> Result<PathBuf, CheckError> {
        let path = self.resolve(name)?;
        let checked = ImageFile::open(&path).and_then(|file| check(&file));
        checked.map_err(|error| error.at(&path))?;
        Ok(path)
    }
}
