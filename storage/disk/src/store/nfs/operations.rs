//! The volume interface on NFS, where a file's group is its fence.

use std::slice;

use async_trait::async_trait;
use cluster_model::ids::Token;

use super::{CALL_TIMEOUT, NfsVolume, Result, stat};
use crate::fence::{self, Claimed, data_credential};
use crate::nfs::FileHandle;
use crate::nfs::client::SetAttributes;
use crate::nfs::mount::ask_root;
use crate::store::backend::{Fence, Files, Volume};
use crate::store::image::Image;
use crate::store::{Adopted, DiskStat, DiskToDelete, NewDisk, Probe, VolumeError};
use crate::volume::{DiskPath, VolumeAddress};

/// The rights needed to create a file in a directory.
const MAY_CREATE: u32 = nfs3_types::nfs3::ACCESS3_MODIFY | nfs3_types::nfs3::ACCESS3_EXTEND;

#[async_trait]
impl Volume for NfsVolume {
    async fn probe(&self) -> Result<Probe> {
        let client = self.connect().await?.client;
        let file = self.read_identity(&client).await?;
        let owner_uid = file.as_ref().map_or(0, |file| file.uid);
        let identity = file.and_then(|file| file.identity);
        let broker = self.broker();
        let room = client
            .fsstat(broker)
            .await
            .map_err(|error| self.failed("query the free space (FSSTAT)", error))?;
        let access = client
            .access(broker, client.root(), MAY_CREATE)
            .await
            .map_err(|error| self.failed("check access", error))?;
        Ok(Probe {
            identity,
            owner_uid,
            size_bytes: room.size_bytes,
            free_bytes: room.free_bytes,
            writable: access & MAY_CREATE == MAY_CREATE,
        })
    }

    async fn pinned_url(&self) -> Result<VolumeAddress> {
        let root = ask_root(&self.url, &self.direct, CALL_TIMEOUT).await?;
        let mut url = self.url.clone();
        url.root = Some(root.0[..].into());
        Ok(VolumeAddress::Nfs(url))
    }

    async fn offers_tls(&self) -> bool {
        let asked = self.direct.offers_tls(&self.url.host, self.url.nfs_port());
        asked.await.unwrap_or(false)
    }

    async fn adopt(&self, volume_uuid: &str) -> Result<(Adopted, String)> {
        let uuid = self.write_identity(volume_uuid).await?;
        Ok((Adopted::Nfs(self.connection_pair().await?), uuid))
    }

    async fn stat(&self, path: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>> {
        // A cached handle stays valid after its file has been renamed, and on some servers after its deletion.
        self.forget(path);
        let found = self.inspect(path).await?;
        Ok(found.map(|(_, file, attributes)| (file, stat(&attributes))))
    }

    async fn modified_ns(&self, path: &DiskPath) -> Result<Option<u64>> {
        let Some((file, _)) = Volume::stat(self, path).await? else {
            return Ok(None);
        };
        let stamp = self.client().await?.stamp(self.broker(), &file).await;
        let failed = |error| self.failed(&format!("inspect `{path}`"), error);
        Ok(Some(stamp.map_err(failed)?.modified_ns))
    }

    async fn fence(&self, path: &DiskPath, claim: Option<Token>) -> Result<Box<dyn Fence>> {
        let Some((connected, file, attributes)) = self.inspect(path).await? else {
            return Err(VolumeError::NotFound {
                volume: self.name.clone(),
                path: path.clone(),
            });
        };
        if let (Some(offered), Some(present)) = (claim, Token::from_gid(attributes.gid))
            && present > offered
        {
            return Err(VolumeError::NewerToken {
                path: path.clone(),
                present,
                offered,
            });
        }
        Ok(Box::new(Claimed {
            path: path.to_string(),
            client: connected.client,
            file,
            broker_uid: self.reference.broker_uid,
        }))
    }

    fn files(&self) -> Result<&dyn Files> {
        Ok(self)
    }
}

#[async_trait]
impl Files for NfsVolume {
    async fn list(&self) -> Result<Vec<(String, DiskStat)>> {
        let client = self.client().await?;
        self.list_in(&client, client.root()).await
    }

    /// Extends a file under `token`. The server rejects the call once the token has changed, so a late call cannot
    /// truncate a disk that has grown since.
    async fn grow_disk(&self, path: &DiskPath, size_bytes: u64, token: Token) -> Result<()> {
        let (file, now) = self
            .stat(path)
            .await?
            .ok_or_else(|| VolumeError::NotFound {
                volume: self.name.clone(),
                path: path.clone(),
            })?;
        if now.size_bytes >= size_bytes {
            return Ok(());
        }
        let size = SetAttributes {
            size_bytes: Some(size_bytes),
            ..SetAttributes::default()
        };
        let owner = data_credential(self.reference.broker_uid, token);
        let client = self.client().await?;
        let grown = client.setattr(owner, &file, size).await;
        grown
            .map(drop)
            .map_err(|error| self.failed(&format!("grow disk `{path}`"), error))
    }

    async fn create_disk(&self, disk: &NewDisk, image: Option<&Image>) -> Result<()> {
        self.create(disk, image).await
    }

    async fn delete_disk(&self, disk: &DiskToDelete) -> Result<()> {
        self.delete(disk).await
    }
}

#[async_trait]
impl Fence for Claimed {
    fn is_enforced(&self) -> bool {
        true
    }

    async fn claim(&self, token: Token) -> Result<()> {
        Ok(fence::claim(slice::from_ref(self), token).await?)
    }

    async fn verify_and_commit(&self, token: Token) -> Result<()> {
        fence::verify_group(slice::from_ref(self), token).await?;
        Ok(fence::commit_whole(slice::from_ref(self), token).await?)
    }
}
