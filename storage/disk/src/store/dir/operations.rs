//! The volume interface on a directory.

use std::os::unix::fs::MetadataExt;

use async_trait::async_trait;
use cluster_model::ids::Token;
use nix::fcntl::{FallocateFlags, OFlag, fallocate};

use super::{DirVolume, Result, file_identity};
use crate::nfs::FileHandle;
use crate::nfs::client::FreeSpace;
use crate::store::backend::{Fence, Files, Volume};
use crate::store::image::Image;
use crate::store::listing::existing;
use crate::store::{Adopted, DiskStat, DiskToDelete, NewDisk, Probe};
use crate::volume::{DiskPath, VolumeAddress};

#[async_trait]
impl Volume for DirVolume {
    async fn probe(&self) -> Result<Probe> {
        self.work("probe the volume", |volume| {
            let identity = volume.read_identity()?;
            let failed = volume.failed("query the free space");
            let room = nix::sys::statvfs::statvfs(&volume.directory)
                .map_err(|error| failed(error.into()))?;
            let bytes = |blocks: u64| blocks.saturating_mul(room.fragment_size());
            let space = FreeSpace::usable(
                bytes(room.blocks()),
                bytes(room.blocks_free()),
                bytes(room.blocks_available()),
            );
            let writable = nix::unistd::access(&volume.directory, nix::unistd::AccessFlags::W_OK);
            Ok(Probe {
                identity,
                owner_uid: nix::unistd::geteuid().as_raw(),
                size_bytes: space.size_bytes,
                free_bytes: space.free_bytes,
                writable: writable.is_ok(),
            })
        })
        .await
    }

    async fn pinned_url(&self) -> Result<VolumeAddress> {
        Ok(self.reference.url.clone())
    }

    async fn adopt(&self, volume_uuid: &str) -> Result<(Adopted, String)> {
        Ok((Adopted::Directory, self.write_identity(volume_uuid).await?))
    }

    async fn stat(&self, path: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>> {
        let path = path.clone();
        self.work("inspect a disk", move |volume| {
            volume.check_ours()?;
            let Some(size_bytes) = volume.disk_size(&path)? else {
                return Ok(None);
            };
            let metadata = volume
                .open(path.as_str(), OFlag::O_RDONLY)
                .and_then(|file| file.metadata())
                .map_err(volume.failed("inspect a disk"))?;
            let gid = volume
                .record(&path)?
                .map_or(metadata.gid(), |record| record.token.gid());
            let stat = DiskStat {
                size_bytes,
                uid: metadata.uid(),
                gid,
                mode: metadata.mode() & 0o7777,
            };
            Ok(Some((file_identity(&metadata), stat)))
        })
        .await
    }

    async fn modified_ns(&self, path: &DiskPath) -> Result<Option<u64>> {
        let path = path.clone();
        self.work("inspect a disk", move |volume| {
            if volume.disk_size(&path)?.is_none() {
                return Ok(None);
            }
            let metadata = volume
                .open(path.as_str(), OFlag::O_RDONLY)
                .and_then(|file| file.metadata())
                .map_err(volume.failed("inspect a disk"))?;
            let whole_ns = metadata.mtime().wrapping_mul(1_000_000_000);
            Ok(Some(whole_ns.wrapping_add(metadata.mtime_nsec()) as u64))
        })
        .await
    }

    async fn fence(&self, path: &DiskPath, _: Option<Token>) -> Result<Box<dyn Fence>> {
        Ok(Box::new(TokenFile {
            volume: self.clone(),
            disk: path.clone(),
        }))
    }

    fn files(&self) -> Result<&dyn Files> {
        Ok(self)
    }
}

#[async_trait]
impl Files for DirVolume {
    async fn list(&self) -> Result<Vec<(String, DiskStat)>> {
        self.work("list files", |volume| {
            volume.check_ours()?;
            let failed = volume.failed("list files");
            let mut files = Vec::new();
            for entry in existing(volume.directory.read_dir().map_err(&failed)?) {
                let (name, metadata) = entry.map_err(&failed)?;
                let Ok(name) = name.into_string() else {
                    continue;
                };
                let Ok(path) = name.parse::<DiskPath>() else {
                    continue;
                };
                // A file without a record does not belong to the cluster.
                let Some(record) = volume.record(&path)? else {
                    continue;
                };
                let gid = record.token.gid();
                files.push((
                    name,
                    DiskStat {
                        size_bytes: metadata.len(),
                        uid: metadata.uid(),
                        gid,
                        mode: metadata.mode() & 0o7777,
                    },
                ));
            }
            Ok(files)
        })
        .await
    }

    async fn grow_disk(&self, path: &DiskPath, size_bytes: u64, _: Token) -> Result<()> {
        let path = path.clone();
        self.work("grow a disk", move |volume| {
            volume.check_ours()?;
            volume.require(&path)?;
            let grow = || {
                let file = volume.open(path.as_str(), OFlag::O_RDWR)?;
                if file.metadata()?.len() < size_bytes {
                    // Unlike truncation, this cannot shrink the file, however late it runs.
                    let last = size_bytes as i64 - 1;
                    fallocate(&file, FallocateFlags::empty(), last, 1)?;
                    file.sync_all()?;
                }
                Ok(())
            };
            grow().map_err(volume.failed("grow a disk"))
        })
        .await
    }

    async fn create_disk(&self, disk: &NewDisk, image: Option<&Image>) -> Result<()> {
        self.create(disk, image).await
    }

    async fn delete_disk(&self, disk: &DiskToDelete) -> Result<()> {
        self.delete(disk).await
    }
}

/// The record of one disk's token.
struct TokenFile {
    volume: DirVolume,
    disk: DiskPath,
}

#[async_trait]
impl Fence for TokenFile {
    fn is_enforced(&self) -> bool {
        false
    }

    async fn claim(&self, token: Token) -> Result<()> {
        self.volume.claim(&self.disk, token).await
    }

    async fn verify_and_commit(&self, token: Token) -> Result<()> {
        self.volume.verify_and_commit(&self.disk, token).await
    }
}
