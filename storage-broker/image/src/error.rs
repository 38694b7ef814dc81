//! Why a file cannot be used as a disk image.

use std::io;
use std::path::{Path, PathBuf};

use crate::format::ImageFormat;

/// Why an image cannot become a disk.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The file cannot be read.
    #[error("cannot read the disk image {}: {source}", path.display())]
    Read {
        /// The image.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The path names a directory, a device or a FIFO.
    #[error("the disk image {} is not a regular file", path.display())]
    NotAFile {
        /// The image.
        path: PathBuf,
    },
    /// The image must be converted before it can be read.
    #[error(
        "the disk image {} has the unsupported format {format}: import it (`clusterctl image import`), or convert it (`qemu-img convert -O qcow2`)", path.display()
    )]
    Format {
        /// The image.
        path: PathBuf,
        /// The name of its format.
        format: &'static str,
    },
    /// The image does not fit.
    #[error(
        "the disk image {} has {image_bytes} bytes, more than the disk's {disk_bytes}: use a larger disk", path.display()
    )]
    TooLarge {
        /// The image.
        path: PathBuf,
        /// The image's size.
        image_bytes: u64,
        /// The disk's size.
        disk_bytes: u64,
    },
    /// The file does not hold a whole, readable disk.
    #[error("{} {defect}", path.display())]
    Unusable {
        /// The image, or a file that it refers to.
        path: PathBuf,
        /// What is wrong with that file.
        defect: Defect,
    },
}

/// What is wrong with a file. Each message is a predicate for the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// It has no bytes.
    #[error("is empty; copy or download it again")]
    Empty,
    /// It ends before data that its tables refer to.
    #[error("is truncated; copy or download it again")]
    Truncated,
    /// A fixed VHD is only recognizable by its last sector.
    #[error(
        "has no VHD footer, so it is truncated; copy or download it again, or import a raw disk with --format raw"
    )]
    NoVhdFooter,
    /// Its metadata is invalid.
    #[error("is damaged: {0}")]
    Damaged(&'static str),
    /// It cannot be read without a key.
    #[error("is encrypted; {advice}")]
    Encrypted {
        /// How to decrypt it.
        advice: &'static str,
    },
    /// QEMU holds its write lock.
    #[error("is in use: QEMU has locked it for writing; shut down the VM that uses it first")]
    InUse,
    /// It is another kind of file.
    #[error("is {what}, not a disk image; {advice}")]
    NotADisk {
        /// The kind of file, with its article.
        what: &'static str,
        /// The next step.
        advice: &'static str,
    },
    /// It holds only the changes since a snapshot.
    #[error("is {what}: it is based on another disk, and contains only the changes; {advice}")]
    Delta {
        /// The kind of file, with its article.
        what: &'static str,
        /// How to merge it.
        advice: &'static str,
    },
    /// It is a valid image of a kind that cannot be read.
    #[error("is {what}, which is not supported; {advice}")]
    Unsupported {
        /// The kind of image, with its article.
        what: &'static str,
        /// The next step.
        advice: &'static str,
    },
    /// Its signature contradicts the declared format.
    #[error("is declared as {declared}, but {}; correct the format", found.map_or("has no known signature".into(), |it| format!("is {it}")))]
    Mismatch {
        /// The declared format.
        declared: ImageFormat,
        /// The format of its signature.
        found: Option<ImageFormat>,
    },
    /// It names a file that it may not read.
    #[error(
        "refers to {0:?}, which is outside the image's directory; copy that file beside the image"
    )]
    Outside(String),
    /// It names a file that does not exist.
    #[error("refers to {0:?}, which is missing; copy that file beside the image")]
    Missing(String),
    /// Its backing chain is too long, or circular.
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
