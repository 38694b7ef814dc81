//! The names of the files in a volume.
//!
//! ```text
//! a/d.raw                                 a disk
//! a/.baton-d.raw.json                     its token, as on a directory volume
//! .baton-holders/DISK-SESSION-RANDOM      a session that has or is taking a disk's lock
//! .baton-heartbeats/CLUSTER               a shared file
//! .baton-drafts/RANDOM                    a file that has no name yet, or no longer
//! ```

use ring::digest::{SHA256, digest};
use session_store::{PRIVATE_PREFIX, Result, StoreError};

pub(crate) const HOLDERS: &str = ".baton-holders";
pub(crate) const DRAFTS: &str = ".baton-drafts";

/// The longest path. It keeps every length within the protocol's 16-bit fields.
const PATH_BYTES_MAX: usize = 4096;

/// A path from the share's root, separated by `/`, that cannot leave the share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharePath(String);

impl SharePath {
    /// Appends a relative path, which may be empty.
    pub(crate) fn join(&self, name: &str) -> Result<SharePath> {
        if name.is_empty() {
            return Ok(self.clone());
        }
        let is_bad = |part: &str| matches!(part, "" | "." | "..") || part.contains(['\\', '\0']);
        if name.len() > PATH_BYTES_MAX || name.split('/').any(is_bad) {
            let text = format!("`{name}` is not a valid path on an SMB share");
            return Err(StoreError::Invalid(text));
        }
        Ok(self.child(name))
    }

    /// Appends a name that Baton or the server made.
    pub(crate) fn child(&self, name: &str) -> SharePath {
        match self.0.as_str() {
            "" => SharePath(name.into()),
            parent => SharePath(format!("{parent}/{name}")),
        }
    }

    pub(crate) fn parent(&self) -> SharePath {
        SharePath(self.split().0.into())
    }

    /// Returns the path of this disk's token file.
    pub(crate) fn sidecar(&self) -> SharePath {
        self.parent().child(&sidecar_name(self.split().1))
    }

    /// Identifies this disk on every host. Servers ignore case, so this does too.
    pub(crate) fn key(&self) -> u128 {
        let hash = digest(&SHA256, self.0.to_lowercase().as_bytes());
        let bytes = hash.as_ref().iter().take(size_of::<u128>());
        bytes.fold(0, |key, &byte| key << 8 | u128::from(byte))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the protocol's form. Characters that Windows forbids are mapped as the Linux client maps them.
    pub(crate) fn to_wire(&self) -> String {
        let parts: Vec<_> = self.0.split('/').map(smb2::encode_name).collect();
        parts.join("\\")
    }

    fn split(&self) -> (&str, &str) {
        self.0.rsplit_once('/').unwrap_or(("", &self.0))
    }
}

pub(crate) fn is_private(name: &str) -> bool {
    name.starts_with(PRIVATE_PREFIX)
}

pub(crate) fn sidecar_name(disk: &str) -> String {
    format!("{PRIVATE_PREFIX}{disk}.json")
}

/// Returns a new path in [`DRAFTS`].
pub(crate) fn draft(root: &SharePath) -> SharePath {
    root.child(&format!("{DRAFTS}/{:032x}", rand::random::<u128>()))
}

/// Returns a new path for a marker. Each attempt has its own, so that a failed one cannot delete the holder's.
pub(crate) fn marker(root: &SharePath, disk: &SharePath, session_id: u64) -> SharePath {
    let (key, attempt) = (disk.key(), rand::random::<u32>());
    root.child(&format!(
        "{HOLDERS}/{key:032x}-{session_id:016x}-{attempt:08x}"
    ))
}

/// Returns the search pattern for a disk's markers.
pub(crate) fn marker_pattern(disk: &SharePath) -> String {
    format!("{:032x}-*", disk.key())
}

/// Returns the session that a marker names.
pub(crate) fn marked_session(marker: &str) -> Option<u64> {
    u64::from_str_radix(marker.split('-').nth(1)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_leave_the_volume() {
        for name in ["..", "a/../b", "/a", "a/", "a//b", "a\\b", "./a"] {
            assert!(SharePath::default().join(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_marker_names_its_session_and_ignores_case() {
        let root = SharePath::default();
        let marker = marker(&root, &root.child("Disk.raw"), 0xabc);
        let name = marker.split().1;
        assert_eq!(marked_session(name), Some(0xabc));
        let pattern = marker_pattern(&root.child("disk.RAW"));
        assert!(name.starts_with(pattern.trim_end_matches('*')));
    }
}
