//! A volume that consists of one block device. This module never writes to the device.

use std::fs::File;

use async_trait::async_trait;
use cluster_model::ids::Token;

use super::backend::{Fence, Files, Volume};
use super::{Adopted, DiskStat, Probe, VolumeError};
use crate::device::{self, DeviceError, DeviceInfo};
use crate::nfs::FileHandle;
use crate::volume::{DeviceUrl, DiskPath, VolumeAddress};

#[derive(Clone, Debug)]
pub(super) struct DeviceVolume {
    url: DeviceUrl,
}

type Result<T> = std::result::Result<T, VolumeError>;

impl DeviceVolume {
    pub(super) fn new(url: DeviceUrl) -> DeviceVolume {
        DeviceVolume { url }
    }

    /// Runs `work` on a blocking thread, because a device that has lost its last path can hang.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DeviceUrl) -> std::result::Result<T, DeviceError> + Send + 'static,
    ) -> Result<T> {
        let url = self.url.clone();
        let path = url.path.clone();
        let worked = host_util::spawn_blocking(move || work(&url)).await;
        let worked = worked.unwrap_or_else(|error| {
            Err(DeviceError::Io {
                path,
                what: "access",
                source: std::io::Error::other(error),
            })
        });
        worked.map_err(VolumeError::Device)
    }

    async fn inspect(&self) -> Result<DeviceInfo> {
        self.work(device::inspect).await
    }
}

#[async_trait]
impl Volume for DeviceVolume {
    async fn probe(&self) -> Result<Probe> {
        let facts = self.inspect().await?;
        Ok(Probe {
            identity: None,
            owner_uid: 0,
            size_bytes: facts.size_bytes,
            free_bytes: 0,
            writable: !facts.read_only,
        })
    }

    async fn pinned_url(&self) -> Result<VolumeAddress> {
        let mut url = self.url.clone();
        url.id = Some(self.inspect().await?.id);
        Ok(VolumeAddress::Device(url))
    }

    /// Checks that the device is unused; no identity is written to it. A globally unique device ID becomes the volume's
    /// UUID, so that the cluster recognizes the device under any path.
    async fn adopt(&self, volume_uuid: &str) -> Result<(Adopted, String)> {
        let facts = self.work(device::check_free).await?;
        let adopted = Adopted::Device {
            is_unique: facts.is_unique,
        };
        if facts.is_unique {
            Ok((adopted, facts.id))
        } else {
            Ok((adopted, volume_uuid.to_owned()))
        }
    }

    async fn stat(&self, _: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>> {
        let facts = self.inspect().await?;
        let stat = DiskStat {
            size_bytes: facts.size_bytes,
            uid: 0,
            gid: 0,
            mode: 0,
        };
        Ok(Some((FileHandle(facts.id.into_bytes().into()), stat)))
    }

    async fn fence(&self, _: &DiskPath, _: Option<Token>) -> Result<Box<dyn Fence>> {
        self.inspect().await?;
        Ok(Box::new(self.clone()))
    }

    fn files(&self) -> Result<&dyn Files> {
        Err(VolumeError::Device(DeviceError::NoFiles {
            path: self.url.path.clone(),
        }))
    }
}

/// A device has no token. Only the Raft log records its owner.
#[async_trait]
impl Fence for DeviceVolume {
    fn is_enforced(&self) -> bool {
        false
    }

    async fn claim(&self, _: Token) -> Result<()> {
        Ok(())
    }

    /// Flushes this host's cached writes to the device.
    async fn verify_and_commit(&self, _: Token) -> Result<()> {
        self.work(|url| {
            let synced = File::open(&url.path).and_then(|file| file.sync_data());
            synced.map_err(|source| DeviceError::Io {
                path: url.path.clone(),
                what: "flush",
                source,
            })
        })
        .await
    }
}
