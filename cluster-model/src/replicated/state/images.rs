//! Defines the records of images: disk templates, ISO files and firmware.

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;
use crate::ids::Name;
use crate::ids::{NodeId, Token, VolumeId};
use crate::replicated::trust::Sha256;

/// The purpose of an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageKind {
    /// A template for disks.
    #[default]
    Disk,
    /// A medium for CD drives.
    Iso,
    /// A replacement for the node's firmware.
    Firmware,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: ImageKind,
    pub volume: VolumeId,
    /// File name within the volume.
    pub path: String,
    pub size_bytes: u64,
    /// The file's fencing token. No one else receives it, so no one else can write the file.
    pub token: Token,
    /// The importing node.
    pub through: NodeId,
    /// The time of the import, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The checksum; `None` during the import.
    pub content: Option<Sha256>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<ImageFault>,
}

/// The reason that an image must be imported again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageFault {
    /// Its volume does not list the file.
    Missing,
    /// The file failed a verification.
    Damaged,
}

impl ImageFault {
    pub fn as_str(self) -> &'static str {
        match self {
            ImageFault::Missing => "missing",
            ImageFault::Damaged => "damaged",
        }
    }
}

/// Returns `NAME` if the file is called `image-NAME-TOKEN.raw`, as images are.
pub fn image_name_of(path: &str) -> Option<Name> {
    let (name, token) = path
        .strip_prefix("image-")?
        .strip_suffix(".raw")?
        .rsplit_once("-t")?;
    token.parse::<u32>().ok().and(Name::new(name).ok())
}

/// A change of an image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageChange {
    /// Starts an import.
    Begin {
        #[serde(default, skip_serializing_if = "is_default")]
        kind: ImageKind,
        volume: VolumeId,
        size_bytes: u64,
        /// The importing node.
        through: NodeId,
    },
    /// Completes an import.
    Whole {
        token: Token,
        /// See [`Image::content`].
        content: Sha256,
    },
    /// Ends an import without creating an image.
    Leave {
        token: Token,
        /// Whether to keep the file for use as a disk.
        keep: bool,
    },
    /// Deletes an image that no disk reads.
    Delete,
    /// Like `Delete`, but an image that only unfilled disks read is hidden, and deleted after the last of them is filled.
    Retire,
}

impl ImageChange {
    /// Whether the importing node proposes this change, rather than a user.
    pub fn is_carriers(&self) -> bool {
        match self {
            ImageChange::Whole { .. } | ImageChange::Leave { .. } => true,
            ImageChange::Begin { .. } | ImageChange::Delete | ImageChange::Retire => false,
        }
    }
}
