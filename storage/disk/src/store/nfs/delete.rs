//! Deletes a disk on an NFS volume, without destroying a newer disk that reuses its name.

use std::hash::{DefaultHasher, Hash, Hasher};

use cluster_model::ids::Token;

use super::{NfsVolume, Result};
use crate::nfs::{Attributes, FileHandle, NfsClient, Status};
use crate::store::{DiskToDelete, VolumeError, sidecar_name};

impl NfsVolume {
    /// Deletes a disk whose token is between its VM's first and last.
    ///
    /// REMOVE deletes whichever file has the name when it runs. If another node also deletes the disk, that may be a
    /// later VM's. The file is therefore renamed to a unique *tombstone* name, checked again, and removed under that
    /// name.
    ///
    /// The token alone does not identify the file, because a former owner's late claim can give the later VM's disk one
    /// of the deleted VM's tokens. A RENAME that runs after its sender gave up can cost a disk its name, but never its
    /// contents.
    pub(in crate::store) async fn delete(&self, disk: &DiskToDelete) -> Result<()> {
        let path = &disk.path;
        let found = self.inspect(path).await?;
        let is_gone = found.is_none();
        let exists = match found {
            Some((_, file, attributes)) => self.may_delete(disk, &file, &attributes)?,
            None => false,
        };
        let (directories, name) = path.parts();
        let (client, broker) = (self.client().await?, self.broker());
        let what = format!("delete `{path}`");
        let failed = |error| self.failed(&what, error);
        let mut place = client.root().clone();
        for directory in directories {
            place = match client.lookup(broker, &place, directory).await {
                Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => return Ok(()),
                found => found.map_err(failed)?,
            };
        }
        // A crashed creator may have left a temporary file.
        self.remove(&client, &place, &sidecar_name(name, "new"), &what)
            .await?;
        // First, so that a crash leaves no map without its disk.
        if exists || is_gone {
            self.remove_map(&client, &place, name).await;
        }
        if !exists {
            return self.remove_tombstones(&client, &place, disk, &what).await;
        }
        self.forget(path);
        let tombstone = disk.file.as_ref().map(tombstone_prefix).unwrap_or_default();
        let tombstone = sidecar_name(name, &format!("{tombstone}{:016x}", rand::random::<u64>()));
        let what = format!("delete `{path}` (as `{tombstone}`)");
        let failed = |error| self.failed(&what, error);
        match client.rename(broker, &place, name, &tombstone).await {
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => return Ok(()),
            renamed => renamed.map_err(failed)?,
        }
        let file = client
            .lookup(broker, &place, &tombstone)
            .await
            .map_err(failed)?;
        let attributes = client.getattr(broker, &file).await.map_err(failed)?;
        let verdict = self.may_delete(disk, &file, &attributes);
        if !matches!(verdict, Ok(true)) {
            // A different disk took the name after the first check. Restore its name before removing the tombstone.
            client
                .link(broker, &file, &place, name)
                .await
                .map_err(failed)?;
        }
        self.remove(&client, &place, &tombstone, &what).await?;
        verdict.map(drop)
    }

    /// Removes the tombstones of interrupted deletions. Each file must match the hash in its name, because a late
    /// RENAME may have put a later VM's disk there.
    async fn remove_tombstones(
        &self,
        client: &NfsClient,
        place: &FileHandle,
        disk: &DiskToDelete,
        what: &str,
    ) -> Result<()> {
        let begun = sidecar_name(disk.path.parts().1, TOMBSTONE_PREFIX);
        for (name, stat) in self.list_raw(client, place, &begun).await? {
            let token = Token::from_gid(stat.gid);
            let in_range = token.is_some_and(|token| (disk.since..=disk.token).contains(&token));
            if !in_range {
                continue;
            }
            let file = match client.lookup(self.broker(), place, &name).await {
                Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => continue,
                found => found.map_err(|error| self.failed(what, error))?,
            };
            let number =
                name.strip_prefix(&sidecar_name(disk.path.parts().1, &tombstone_prefix(&file)));
            if number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok()) {
                self.remove(client, place, &name, what).await?;
            }
        }
        Ok(())
    }

    /// Whether this is the file to delete. Fails if it is foreign, has a newer token or was replaced.
    fn may_delete(
        &self,
        disk: &DiskToDelete,
        file: &FileHandle,
        attributes: &Attributes,
    ) -> Result<bool> {
        let path = &disk.path;
        if attributes.uid != self.reference.broker_uid {
            return Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: path.clone(),
                why: "it does not belong to this cluster's broker",
            });
        }
        match Token::from_gid(attributes.gid) {
            Some(present) if present > disk.token => Err(VolumeError::NewerToken {
                path: path.clone(),
                present,
                offered: disk.token,
            }),
            present if present < Some(disk.since) => Ok(false),
            _ if disk.file.as_ref() == Some(file) => Ok(true),
            _ => Err(VolumeError::Replaced { path: path.clone() }),
        }
    }
}

/// Marks the name of a disk that is being deleted.
const TOMBSTONE_PREFIX: &str = "deleted-";

/// Returns the tombstone prefix with the hash of the file's handle; a random number follows it. Builds with different
/// hash functions ignore each other's tombstones.
fn tombstone_prefix(file: &FileHandle) -> String {
    let mut hasher = DefaultHasher::new();
    file.hash(&mut hasher);
    format!("{TOMBSTONE_PREFIX}{:016x}-", hasher.finish())
}
