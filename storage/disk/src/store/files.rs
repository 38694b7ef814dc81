//! Private files on a volume, such as VM backups. They lie in reserved directories, so no disk can share their paths, and
//! only the cluster's broker uid may access them.

mod directory;
mod export;

use std::fmt;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::try_join;
use futures::{SinkExt, Stream, StreamExt};

use super::{Store, VolumeError, VolumeRef};
use crate::volume::{DiskPath, RESERVED_PREFIX};

/// The longest read, in bytes.
pub const READ_BYTES_MAX: u32 = 8 << 20;

pub(super) const FILE_MODE: u32 = 0o600;
pub(super) const DIRECTORY_MODE: u32 = 0o700;

type Result<T> = std::result::Result<T, VolumeError>;

/// The path of a private file or directory: a reserved directory, then up to two plain names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrivatePath {
    parts: Vec<String>,
}

/// A path that does not name a private file.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not the path of a private file")]
pub struct PrivatePathError(String);

impl PrivatePath {
    /// Parses a path such as `.baton-vm-backups/db/db-1.json`.
    ///
    /// # Errors
    /// If the path is outside the reserved directories or too deep, or has unusual characters.
    pub fn parse(text: &str) -> std::result::Result<PrivatePath, PrivatePathError> {
        let is_plain = |part: &str| {
            let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            !matches!(part, "" | "." | "..") && part.len() <= 200 && part.bytes().all(allowed)
        };
        let parts: Vec<String> = text.split('/').map(str::to_owned).collect();
        if text.starts_with(RESERVED_PREFIX)
            && parts.len() <= 3
            && parts.iter().all(|part| is_plain(part))
        {
            return Ok(PrivatePath { parts });
        }
        Err(PrivatePathError(text.chars().take(100).collect()))
    }

    /// Whether the path is inside a reserved directory, as a file's must be.
    pub fn has_parent(&self) -> bool {
        self.parts.len() > 1
    }

    /// The path of another file in the same directory.
    ///
    /// # Errors
    /// If `name` is not a plain name.
    pub fn sibling(&self, name: &str) -> std::result::Result<PrivatePath, PrivatePathError> {
        let sibling = PrivatePath::parse(&format!("{}/{name}", self.parents().join("/")))?;
        if sibling.parents() == self.parents() {
            Ok(sibling)
        } else {
            Err(PrivatePathError(name.to_owned()))
        }
    }

    fn parents(&self) -> &[String] {
        self.parts.split_last().map_or(&[], |(_, parents)| parents)
    }

    fn name(&self) -> &str {
        self.parts.last().map_or("", String::as_str)
    }

    pub(super) fn not_found(&self, volume: &str) -> VolumeError {
        match self.name().parse::<DiskPath>() {
            Ok(path) => VolumeError::NotFound {
                volume: volume.to_owned(),
                path,
            },
            Err(error) => error.into(),
        }
    }
}

impl fmt::Display for PrivatePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.parts.join("/"))
    }
}

impl Store {
    /// Lists the names and sizes in a directory. One that does not exist is empty.
    pub async fn list_files(
        &self,
        volume: &VolumeRef,
        directory: &PrivatePath,
    ) -> Result<Vec<(String, u64)>> {
        let files = self.list_versions(volume, directory).await?.into_iter();
        Ok(files
            .map(|(name, size_bytes, _)| (name, size_bytes))
            .collect())
    }

    /// Like [`Store::list_files`], with a version that changes when a file is written or replaced. It is empty except on NFS.
    pub async fn list_versions(
        &self,
        volume: &VolumeRef,
        directory: &PrivatePath,
    ) -> Result<Vec<(String, u64, String)>> {
        let mut entries = self.open(volume).files()?.list_versions(directory).await?;
        entries.retain(|(name, ..)| name != "." && name != "..");
        entries.sort();
        Ok(entries)
    }

    /// Reads up to [`READ_BYTES_MAX`]. The result is short only at the end of the file.
    pub async fn read_file(
        &self,
        volume: &VolumeRef,
        path: &PrivatePath,
        offset: u64,
        length: u32,
    ) -> Result<Bytes> {
        let length = length.min(READ_BYTES_MAX);
        self.open(volume)
            .files()?
            .read_file(path, offset, length)
            .await
    }

    /// Writes chunks, each at its offset, into a new file that replaces any other of that name, and syncs it.
    /// A stalled earlier writer therefore reaches only the old file.
    pub async fn write_file(
        &self,
        volume: &VolumeRef,
        path: &PrivatePath,
        mut chunks: impl Stream<Item = (u64, Bytes)> + Unpin,
    ) -> Result<()> {
        let open = self.open(volume);
        // The caller's stream need not be `Send`, so it cannot be passed on as a trait object.
        let (mut sender, received) = mpsc::channel(0);
        let forward = async move {
            // If the writer stops early, its own result says why.
            while let Some(chunk) = chunks.next().await
                && sender.feed(chunk).await.is_ok()
            {}
            Ok(())
        };
        let write = open.files()?.write_file(path, received.boxed());
        try_join(forward, write).await.map(drop)
    }

    /// Renames a file to a [sibling](PrivatePath::sibling).
    pub async fn rename_file(
        &self,
        volume: &VolumeRef,
        from: &PrivatePath,
        to: &PrivatePath,
    ) -> Result<()> {
        self.open(volume).files()?.rename_file(from, to).await
    }

    /// Removes a file, which may already be gone.
    pub async fn remove_file(&self, volume: &VolumeRef, path: &PrivatePath) -> Result<()> {
        self.open(volume).files()?.remove_file(path).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_path_cannot_escape() {
        let path = PrivatePath::parse(".baton-vm-backups/db/a.json").unwrap();
        assert_eq!(
            path.sibling("b.json").unwrap().to_string(),
            ".baton-vm-backups/db/b.json"
        );
        for name in ["../b", "..", "", "a/b"] {
            assert!(path.sibling(name).is_err(), "{name}");
        }
        for text in [
            "db.raw",
            "/.baton-a",
            ".baton-a/../db.raw",
            ".baton-a/b/c/d",
        ] {
            assert!(PrivatePath::parse(text).is_err(), "{text}");
        }
    }
}
