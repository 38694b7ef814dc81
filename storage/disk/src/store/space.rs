//! Measures and frees the space of files, without claiming them.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use async_trait::async_trait;
use cluster_model::ids::Token;
use nix::fcntl::OFlag;

use super::backend::{Space, Volume};
use super::dir::DirVolume;
use super::nfs::NfsVolume;
use super::{Store, VolumeError, VolumeRef};
use crate::fence::data_credential;
use crate::nfs::client::SetAttributes;
use crate::nfs::{Credential, FileHandle};
use crate::volume::DiskPath;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

impl Store {
    /// The space that a file occupies; 0 if it does not exist.
    pub async fn used_bytes(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
    ) -> Result<u64, VolumeError> {
        self.open(volume).files()?.used_bytes(path).await
    }

    /// Flushes a file to stable storage, including writes by other clients.
    pub async fn commit(&self, volume: &VolumeRef, path: &DiskPath) -> Result<(), VolumeError> {
        self.open(volume).files()?.commit(path).await
    }

    /// Shortens a file on NFS. Other volumes are left alone: they free space by [`crate::disk::Disk::discard`].
    pub async fn truncate(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
        size_bytes: u64,
    ) -> Result<(), VolumeError> {
        match self.open(volume).files() {
            Ok(files) => files.truncate(path, size_bytes).await,
            Err(_) => Ok(()),
        }
    }
}

#[async_trait]
impl Space for NfsVolume {
    async fn used_bytes(&self, path: &DiskPath) -> Result<u64, VolumeError> {
        let found = self.inspect(path).await?;
        Ok(found.map_or(0, |(_, _, attributes)| attributes.used_bytes))
    }

    async fn commit(&self, path: &DiskPath) -> Result<(), VolumeError> {
        let (file, credential, _) = find(self, path).await?;
        // The shared connection carries claims, which must not wait for the server's disk.
        let committed = self.copy_client().await?.commit(credential, &file).await;
        committed
            .map(drop)
            .map_err(|error| self.failed("commit a file", error))
    }

    async fn truncate(&self, path: &DiskPath, size_bytes: u64) -> Result<(), VolumeError> {
        let (file, credential, present_bytes) = find(self, path).await?;
        if present_bytes <= size_bytes {
            return Ok(());
        }
        let size = SetAttributes {
            size_bytes: Some(size_bytes),
            ..SetAttributes::default()
        };
        let client = self.copy_client().await?;
        let truncated = client.setattr(credential, &file, size).await;
        truncated.map_err(|error| self.failed(&format!("truncate `{path}`"), error))
    }
}

#[async_trait]
impl Space for DirVolume {
    async fn used_bytes(&self, path: &DiskPath) -> Result<u64, VolumeError> {
        let (what, path) = ("measure a file", path.clone());
        self.work(what, move |volume| {
            let file = volume.open(path.as_str(), OFlag::O_RDONLY);
            match file.and_then(|file| file.metadata()) {
                Ok(metadata) => Ok(metadata.blocks() * STAT_BLOCK_BYTES),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
                Err(error) => Err(volume.failed(what)(error)),
            }
        })
        .await
    }

    async fn commit(&self, path: &DiskPath) -> Result<(), VolumeError> {
        let (what, path) = ("commit a file", path.clone());
        self.work(what, move |volume| {
            let file = volume.open(path.as_str(), OFlag::O_RDWR);
            let synced = file.and_then(|file| file.sync_data());
            synced.map_err(volume.failed(what))
        })
        .await
    }
}

/// Returns a file's handle, the credential for its current token, and its size.
async fn find(
    volume: &NfsVolume,
    path: &DiskPath,
) -> Result<(FileHandle, Credential, u64), VolumeError> {
    let missing = || VolumeError::NotFound {
        volume: volume.name.clone(),
        path: path.clone(),
    };
    let (file, stat) = volume.stat(path).await?.ok_or_else(missing)?;
    let token = Token::from_gid(stat.gid).ok_or_else(missing)?;
    let credential = data_credential(volume.reference.broker_uid, token);
    Ok((file, credential, stat.size_bytes))
}
