//! Defines the sources from which the cluster creates an image by itself.

use serde::{Deserialize, Serialize};

use crate::ids::{SnapshotId, VmId};

/// The origin of a new image's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageSource {
    /// One disk of a VM.
    Disk {
        vm: VmId,
        /// A user's snapshot. Without one, the operation takes a temporary snapshot.
        snapshot: Option<SnapshotId>,
        /// The disk's index in the snapshot.
        disk: u32,
    },
    /// A file on an HTTP server.
    Url {
        /// The query may hold a secret, so show only [`ImageSource::shown_url`].
        url: String,
        /// The file's SHA-256 or SHA-512, in lowercase hexadecimal.
        checksum: Option<String>,
    },
    /// The image of the same name, which moves to another volume.
    Moved,
}

impl ImageSource {
    /// The URL without its query and fragment.
    pub fn shown_url(&self) -> Option<&str> {
        match self {
            ImageSource::Disk { .. } | ImageSource::Moved => None,
            ImageSource::Url { url, .. } => url.split(['?', '#']).next(),
        }
    }

    /// Removes the part of the URL that may hold a secret.
    pub(crate) fn forget_query(&mut self) {
        let length = self.shown_url().map_or(0, str::len);
        if let ImageSource::Url { url, .. } = self {
            url.truncate(length);
        }
    }

    pub(super) fn vm(&self) -> Option<VmId> {
        match self {
            ImageSource::Disk { vm, .. } => Some(*vm),
            ImageSource::Url { .. } | ImageSource::Moved => None,
        }
    }
}
