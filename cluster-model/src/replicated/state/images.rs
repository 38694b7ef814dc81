//! Defines the records of images: disk templates, ISO files and firmware.

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;
use crate::ids::{NodeId, Token, VolumeId};
use crate::replicated::trust::Sha256;

/// What an image is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageKind {
    /// Disks are made from it.
    #[default]
    Disk,
    /// It goes into CD drives.
    Iso,
    /// Machines begin with it, in place of their nodes' firmware.
    Firmware,
}

/// An image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// What it is for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: ImageKind,
    /// On which volume.
    pub volume: VolumeId,
    /// File name within the volume.
    pub path: String,
    /// Bytes.
    pub size_bytes: u64,
    /// The token that its file is under. Nobody else gets it, so nobody else writes there.
    pub token: Token,
    /// Who brings it in, or did.
    pub through: NodeId,
    /// Since when it is there, or comes; ms since the Unix epoch.
    pub at_ms: u64,
    /// The SHA-256 of all its bytes; `None` while it comes.
    pub content: Option<Sha256>,
}

/// A change of an image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageChange {
    /// One comes.
    Begin {
        /// What it is for.
        #[serde(default, skip_serializing_if = "is_default")]
        kind: ImageKind,
        /// Onto which volume.
        volume: VolumeId,
        /// Bytes.
        size_bytes: u64,
        /// Who brings it in.
        through: NodeId,
    },
    /// All of it is there.
    Whole {
        /// Its own.
        token: Token,
        /// See [`Image::content`].
        content: Sha256,
    },
    /// It becomes no image after all.
    Leave {
        /// Its own.
        token: Token,
        /// Whether its file stays, for a machine that takes it as a disk.
        keep: bool,
    },
    /// It is not wanted any more.
    Delete,
}

impl ImageChange {
    /// Whether it is who brings it in that says so, and not a person who asks.
    pub fn is_carriers(&self) -> bool {
        match self {
            ImageChange::Whole { .. } | ImageChange::Leave { .. } => true,
            ImageChange::Begin { .. } | ImageChange::Delete => false,
        }
    }
}
