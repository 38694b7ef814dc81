//! The interface that each kind of volume implements. [`Store`](super::Store) validates requests and documents their
//! results, and knows the kinds only where it opens a volume.

use std::fs::File;
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::stream::BoxStream;

use super::files::PrivatePath;
use super::image::Image;
use super::{Adopted, DiskStat, DiskToDelete, NewDisk, Probe, StoredBackup, VolumeError};
use crate::nfs::FileHandle;
use crate::volume::{DiskPath, VolumeAddress};

type Result<T> = std::result::Result<T, VolumeError>;

/// Storage that holds one or more disks.
#[async_trait]
pub(super) trait Volume: Send + Sync {
    async fn probe(&self) -> Result<Probe>;

    /// Returns the address with the storage's own identifier in it, if there is one.
    async fn pinned_url(&self) -> Result<VolumeAddress>;

    async fn offers_tls(&self) -> bool {
        false
    }

    async fn adopt(&self, volume_uuid: &str) -> Result<(Adopted, String)>;

    async fn stat(&self, path: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>>;

    /// A disk's modification time; `None` if it does not exist, or the volume reports none.
    async fn modified_ns(&self, _path: &DiskPath) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Looks a disk up without changing it. With `claim`, this may already refuse a disk that has a newer token.
    async fn fence(&self, path: &DiskPath, claim: Option<Token>) -> Result<Box<dyn Fence>>;

    /// Fails if the volume is a single disk.
    fn files(&self) -> Result<&dyn Files>;
}

/// The mechanism that reserves one disk for the holder of a token.
#[async_trait]
pub(super) trait Fence: Send + Sync {
    /// Whether the storage refuses older tokens after a claim. Otherwise a claim is only a record.
    fn is_enforced(&self) -> bool;

    /// Sets the token, in one attempt. After an error, the claim may still take effect.
    async fn claim(&self, token: Token) -> Result<()>;

    /// Checks that the disk still has the token, and makes its former owner's writes durable.
    async fn verify_and_commit(&self, token: Token) -> Result<()>;
}

/// A volume on which Baton creates the disks.
#[async_trait]
pub(super) trait Files: Space + PrivateFiles + StateBackups {
    async fn list(&self) -> Result<Vec<(String, DiskStat)>>;

    /// `image` is the disk's opened source.
    async fn create_disk(&self, disk: &NewDisk, image: Option<&Image>) -> Result<()>;

    /// Must not shorten the file, however late the storage executes the request.
    async fn grow_disk(&self, path: &DiskPath, size_bytes: u64, token: Token) -> Result<()>;

    async fn delete_disk(&self, disk: &DiskToDelete) -> Result<()>;
}

/// The space of disk files, which is measured and freed without a claim.
#[async_trait]
pub(super) trait Space: Sync {
    async fn used_bytes(&self, path: &DiskPath) -> Result<u64>;

    async fn commit(&self, path: &DiskPath) -> Result<()>;

    /// Only a volume whose disks cannot discard needs this.
    async fn truncate(&self, _path: &DiskPath, _size_bytes: u64) -> Result<()> {
        Ok(())
    }
}

/// Files that belong to no VM and have no token.
#[async_trait]
pub(super) trait PrivateFiles: Sync {
    async fn list_files(&self, directory: &PrivatePath) -> Result<Vec<(String, u64)>>;

    /// Also returns each file's version, which is empty if it is unknown.
    async fn list_versions(&self, directory: &PrivatePath) -> Result<Vec<(String, u64, String)>> {
        let files = self.list_files(directory).await?.into_iter();
        Ok(files
            .map(|(name, size_bytes)| (name, size_bytes, String::new()))
            .collect())
    }

    async fn read_file(&self, path: &PrivatePath, offset: u64, length: u32) -> Result<Bytes>;

    async fn write_file(&self, path: &PrivatePath, chunks: Chunks) -> Result<()>;

    async fn rename_file(&self, from: &PrivatePath, to: &PrivatePath) -> Result<()>;

    async fn remove_file(&self, path: &PrivatePath) -> Result<()>;
}

/// The parts of a file, each with its offset.
pub(super) type Chunks = BoxStream<'static, (u64, Bytes)>;

/// Backups of the cluster state.
#[async_trait]
pub(super) trait StateBackups: Sync {
    async fn backups(&self) -> Result<Vec<StoredBackup>>;

    async fn add_backup(&self, name: &str, from: &Path) -> Result<()>;

    async fn remove_backup(&self, name: &str) -> Result<()>;

    async fn read_backup(&self, name: &str, to: File) -> Result<()>;
}
