//! The errors for files that cannot be used as disk images.

use std::io;
use std::path::{Path, PathBuf};

use crate::format::ImageFormat;

/// A failure to use an image as a disk.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("cannot read the disk image {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the disk image {} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    #[error(
        "the disk image {} has the unsupported format {format}: import it (`clusterctl image import`), or convert it (`qemu-img convert -O qcow2`)", path.display()
    )]
    Format { path: PathBuf, format: &'static str },
    #[error(
        "the disk image {} has {image_bytes} bytes, more than the disk's {disk_bytes}: use a larger disk", path.display()
    )]
    TooLarge {
        path: PathBuf,
        image_bytes: u64,
        disk_bytes: u64,
    },
    #[error("{} {defect}", path.display())]
    Unusable {
        /// The image, or a file that it refers to.
        path: PathBuf,
        defect: Defect,
    },
}

/// A problem with a file. Each message is a predicate for the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    #[error("is empty; copy or download it again")]
    Empty,
    /// The file ends before data that its tables refer to.
    #[error("is truncated; copy or download it again")]
    Truncated,
    /// A fixed VHD is only recognizable by its last sector.
    #[error(
        "has no VHD footer, so it is truncated; copy or download it again, or import a raw disk with --format raw"
    )]
    NoVhdFooter,
    #[error("is damaged: {0}")]
    Damaged(&'static str),
    #[error("is encrypted; {advice}")]
    Encrypted { advice: &'static str },
    #[error("is in use: QEMU has locked it for writing; shut down the VM that uses it first")]
    InUse,
    #[error("is {what}, not a disk image; {advice}")]
    NotADisk {
        /// The kind of file, with its article.
        what: &'static str,
        advice: &'static str,
    },
    #[error("is {what}: it is based on another disk, and contains only the changes; {advice}")]
    Delta {
        /// The kind of file, with its article.
        what: &'static str,
        advice: &'static str,
    },
    #[error("is {what}, which is not supported; {advice}")]
    Unsupported {
        /// The kind of image, with its article.
        what: &'static str,
        advice: &'static str,
    },
    #[error("is declared as {declared}, but {}; correct the format", found.map_or("has no known signature".into(), |it| format!("is {it}")))]
    Mismatch {
        declared: ImageFormat,
        found: Option<ImageFormat>,
    },
    #[error(
        "refers to {0:?}, which is outside the image's directory; copy that file beside the image"
    )]
    Outside(String),
    /// Only the file's contents, which a guest may have written, say that it consists of other files.
    #[error(
        "looks like a {0} image that refers to other files, but its name does not state that format; rename it to end in .{end}, or give its format with --format ({end} or raw)",
        end = .0.name().to_lowercase()
    )]
    UnstatedFormat(ImageFormat),
    #[error("refers to {0:?}, which is missing; copy that file beside the image")]
    Missing(String),
    /// The backing chain is too long, or circular.
    #[error(
        "has a backing chain of more than {0} images; merge them with qemu-img convert -O qcow2"
    )]
    LongChain(usize),
}

impl Defect {
    pub(crate) const HYPER_V_CHECKPOINT: Defect = Defect::Delta {
        what: "a Hyper-V checkpoint or differencing disk",
        advice: "merge the checkpoints in Hyper-V (Get-VMSnapshot VM | Remove-VMSnapshot, or Merge-VHD), wait until the .avhdx files are gone, and import the parent disk",
    };
    pub(crate) const VMWARE_SNAPSHOT: Defect = Defect::Delta {
        what: "a VMDK snapshot delta",
        advice: "delete all snapshots of the VM to consolidate its disks, or clone the disk (vmkfstools -i), and import the result",
    };
}

/// A failed check, before it is attributed to a file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Defect(#[from] Defect),
    /// Already attributed, possibly to a file that this one refers to.
    #[error(transparent)]
    Image(#[from] ImageError),
}

impl CheckError {
    pub(crate) fn at(self, path: &Path) -> ImageError {
        let path = path.to_owned();
        match self {
            CheckError::Read(source) => ImageError::Read { path, source },
            CheckError::Defect(defect) => ImageError::Unusable { path, defect },
            CheckError::Image(error) => error,
        }
    }
}
