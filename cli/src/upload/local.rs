//! Opens a local file as a disk: decompresses it, checks it, and converts it if necessary.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use disk_image::signature::{self, HEAD_BYTES, Signature};
use disk_image::{Compression, Defect, DiskImage, ImageFormat, Layout};
use proto::admin::ImageKind;

use super::error::OpenError;
use super::scratch::Scratch;
use super::unzip::Archive;
use super::{convert, decompress};
use crate::client::CliError;
use crate::output;

/// The size of the smallest disk.
const DISK_BYTES_MIN: u64 = 64 << 10;
const SECTOR_BYTES: u64 = 512;

/// An open local image. Its temporary files have no names, and disappear with it.
#[derive(Debug)]
pub struct LocalImage {
    pub(super) image: DiskImage,
    /// The file or URL, for messages.
    name: PathBuf,
    disk_bytes_min: u64,
}

/// The result of [`inspect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The image's format. For a zip archive, this is the declared format or raw.
    pub format: ImageFormat,
    /// The disk's size, unless only decompressing the file would tell.
    pub size_bytes: Option<u64>,
}

/// Checks an image without copying it. Only the start of a compressed file is checked.
pub fn inspect(path: &Path, declared: Option<ImageFormat>) -> Result<Inspection, CliError> {
    check_current(path)?;
    let format = match compressed(path, declared)? {
        None => {
            let layout = Layout::of(path, declared).map_err(OpenError::from)?;
            return Ok(Inspection {
                format: layout.format,
                size_bytes: Some(layout.size_bytes),
            });
        }
        Some((Compression::Zip, file)) => Archive::open(path, file).map(|_| ImageFormat::Raw)?,
        Some((_, file)) => open_stream(path, file, declared)?.0,
    };
    Ok(Inspection {
        format: declared.unwrap_or(format),
        size_bytes: None,
    })
}

impl LocalImage {
    /// Opens an image in any supported format, compressed or not.
    pub fn open(path: &Path) -> Result<LocalImage, CliError> {
        LocalImage::open_as(path, None)
    }

    /// Like [`LocalImage::open`], but requires the `declared` format.
    pub fn open_as(path: &Path, declared: Option<ImageFormat>) -> Result<LocalImage, CliError> {
        LocalImage::open_named(path, path, declared)
    }

    /// Opens a file that messages call `name`.
    pub(crate) fn open_named(
        path: &Path,
        name: &Path,
        declared: Option<ImageFormat>,
    ) -> Result<LocalImage, CliError> {
        Ok(LocalImage {
            image: open_image(path, declared).map_err(|error| error.renamed(path, name))?,
            name: name.to_owned(),
            disk_bytes_min: DISK_BYTES_MIN,
        })
    }

    /// Extends the disk with zeroes to at least `size_bytes`.
    #[must_use]
    pub fn grow_to(mut self, size_bytes: u64) -> LocalImage {
        self.disk_bytes_min = self.disk_bytes_min.max(size_bytes);
        self
    }

    /// Whether the first sector has the boot signature, as on every disk that a PC boots from with BIOS or UEFI.
    pub fn has_boot_record(&self) -> io::Result<bool> {
        if self.image.size_bytes() < SECTOR_BYTES {
            return Ok(false);
        }
        let mut sector = [0; SECTOR_BYTES as usize];
        self.image.read(&mut sector, 0)?;
        Ok(sector.ends_with(&[0x55, 0xaa]))
    }

    /// Checks that the contents fit the kind of image. The error continues a sentence that starts with the file's name.
    pub fn is(&self, kind: ImageKind) -> Result<(), &'static str> {
        match kind {
            ImageKind::Disk => Ok(()),
            ImageKind::Iso => {
                let head = self.image.head();
                signature::check_iso(&head)?;
                signature::check_iso_length(&head, self.image.size_bytes())
            }
            ImageKind::Firmware => self.image.check_firmware(),
        }
    }

    /// The size of the disk that it fills.
    pub fn disk_bytes(&self) -> u64 {
        let bytes = self.image.size_bytes().max(self.disk_bytes_min);
        bytes.next_multiple_of(SECTOR_BYTES)
    }

    /// Refuses a disk that ends before its partition table says. A backup is not checked, because its guest wrote that table.
    pub(crate) fn check_length(&self) -> Result<(), CliError> {
        match signature::partitioned_bytes(&self.image.head()) {
            Some(needed) if needed > self.disk_bytes() => Err(CliError::Local(format!(
                "{} is truncated: its partition table describes a disk of {needed} bytes, but it has {}; copy it again, or if no data is missing, extend a copy with `qemu-img resize`",
                self.name.display(),
                self.disk_bytes()
            ))),
            _ => Ok(()),
        }
    }

    /// Signs that a valid disk image is not the one that the user wants.
    pub(crate) fn warnings(&self, is_boot_disk: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        if is_boot_disk && signature::partitioned_bytes(&self.image.head()).is_none() {
            warnings.push(format!(
                "{} has no boot record or partition table, so a VM cannot boot from it",
                self.name.display()
            ));
        }
        warnings
    }
}

fn open_image(path: &Path, declared: Option<ImageFormat>) -> Result<DiskImage, OpenError> {
    check_current(path)?;
    if declared.is_none() && is_flat_extent(path) {
        let defect = Defect::Unsupported {
            what: "one extent of a split VMDK",
            advice: "specify the descriptor, the small file without a number in its name",
        };
        return Err(OpenError::unusable(path, defect));
    }
    let open = |copy: &Path, original: &Path| {
        let layout = Layout::of_copy(copy, original, declared)?;
        if layout.needs_conversion() {
            convert::convert(&layout)
        } else {
            Ok(DiskImage::of(&layout)?)
        }
    };
    let Some((compression, file)) = compressed(path, declared)? else {
        return open(path, path);
    };
    if output::interactive() {
        eprintln!("decompressing {} data", compression.name());
    }
    let scratch = Scratch::new()?;
    if compression == Compression::Zip {
        let copy = Archive::open(path, file)?.extract(&scratch)?;
        return open(&copy, &copy).map_err(|error| error.renamed(&copy, path));
    }
    let (_, contents) = open_stream(path, file, declared)?;
    let copy = scratch.store(&decompress::without_suffix(path), contents, path)?;
    open(&copy, path).map_err(|error| error.renamed(&copy, path))
}

/// Whether the file is named `NAME-f001.vmdk`. Nothing in its contents tells such a part from a whole raw disk.
fn is_flat_extent(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parts = name
        .strip_suffix(".vmdk")
        .and_then(|it| it.rsplit_once("-f"));
    parts.is_some_and(|(_, it)| it.len() == 3 && it.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Opens the file if it is compressed.
fn compressed(
    path: &Path,
    declared: Option<ImageFormat>,
) -> Result<Option<(Compression, File)>, OpenError> {
    // A guest can write any signature to its raw disk or fixed VHD, so such a file must also be named as compressed.
    let is_flat = matches!(declared, Some(ImageFormat::Raw | ImageFormat::Vhd))
        || (declared.is_none() && ImageFormat::Raw.is_named_by(path));
    if !path.is_file() || (is_flat && decompress::without_suffix(path) == path) {
        return Ok(None);
    }
    let open = || {
        let (file, mut head) = (File::open(path)?, [0; 16]);
        let length = file.read_at(&mut head, 0)?;
        Ok(Compression::of(&head[..length]).map(|compression| (compression, file)))
    };
    open().map_err(|error| OpenError::read(path, error))
}

/// Starts to decompress a file, and refuses it at once if its contents are not a disk.
fn open_stream(
    path: &Path,
    file: File,
    declared: Option<ImageFormat>,
) -> Result<(ImageFormat, impl Read + use<>), OpenError> {
    let failed = |error| OpenError::decompress(path, error);
    let (mut contents, mut head) = (decompress::reader(file).map_err(failed)?, Vec::new());
    contents
        .by_ref()
        .take(HEAD_BYTES as u64)
        .read_to_end(&mut head)
        .map_err(failed)?;
    let is_named_raw = ImageFormat::Raw.is_named_by(&decompress::without_suffix(path));
    let format = match signature::identify(&head, head.len() as u64) {
        _ if declared.map_or(is_named_raw, |it| it == ImageFormat::Raw) => ImageFormat::Raw,
        Ok(Signature::Image(format)) => format,
        Ok(Signature::Compressed(_) | Signature::Unknown) => ImageFormat::Raw,
        Err(defect) => return Err(OpenError::unusable(path, defect)),
    };
    Ok((format, io::Cursor::new(head).chain(contents)))
}

/// Refuses the base of a snapshot, which lacks everything that the guest has written since.
fn check_current(path: &Path) -> Result<(), OpenError> {
    match snapshot_beside(path) {
        Some(snapshot) => Err(OpenError::Outdated {
            path: path.to_owned(),
            snapshot,
        }),
        None => Ok(()),
    }
}

/// Finds a file that is named as Hyper-V or VMware names a snapshot of the disk: `NAME_GUID.avhdx` or `NAME-000001.vmdk`.
fn snapshot_beside(path: &Path) -> Option<String> {
    const GUID_CHARACTERS: usize = 36;
    let path = path.canonicalize().ok()?;
    let stem = path.file_stem()?.to_str()?.trim_end_matches("-flat");
    // A file of another format was converted, perhaps from the snapshot.
    let extension = path.extension()?.to_str()?.to_ascii_lowercase();
    let is_snapshot = |name: &String| match name
        .strip_prefix(stem)
        .and_then(|rest| rest.split_once('.'))
    {
        Some((id, "avhdx" | "avhd")) if extension.starts_with("vhd") => id
            .strip_prefix('_')
            .is_some_and(|it| it.len() == GUID_CHARACTERS),
        Some((id, "vmdk")) if extension == "vmdk" => {
            id.strip_prefix("-000").is_some_and(|it| it.len() == 3)
        }
        _ => false,
    };
    let entries = path.parent()?.read_dir().ok()?.flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .find(is_snapshot)
}
