//! Creates a disk on an NFS volume under a temporary name, and links it to its final name when it is complete.
//!
//! ```text
//!  REMOVE `.baton-d.raw.new` ─► CREATE it, group = token ─► size ─► image, COMMIT ─► LINK to `d.raw` ─► REMOVE
//! ```
//!
//! Several nodes may try to create one disk: one that died, one that stalled, and their successor, whose guest is already writing.
//! Each fills its own file, and the server gives the name to the first complete one, so no node waits for another. A call that the
//! server executes long after its sender gave up is also harmless:
//!
//! - *size, WRITE, COMMIT* address the creator's own file by its handle. LINK is sent only after all of them were answered, so a
//!   file with calls in flight never becomes a disk.
//! - *LINK* replaces nothing: it names a complete disk, or fails. If the VM was deleted meanwhile, a file is left over, and a new
//!   disk of that name is refused until an administrator removes it.
//! - *CREATE, REMOVE* affect only the temporary name. At worst another creator's unfinished file loses it; that creator's LINK then
//!   fails, and it starts again.

use std::collections::HashSet;
use std::sync::Mutex;

use super::image::Image;
use super::nfs::NfsVolume;
use super::{NewDisk, VolumeError, check_existing, sidecar_name};
use crate::disk::DataRanges;
use crate::disk::allocation::record::Record;
use crate::fence::{DISK_MODE, create_file, data_credential};
use crate::nfs::client::SetAttributes;
use crate::nfs::{FileHandle, NfsClient, NfsError, Status};
use crate::volume::DiskPath;
use cluster_model::ids::Token;
use host_util::lock::MutexExt;

/// The mode of directories created for disks. Every node's uid must be able to search them.
const DIRECTORY_MODE: u32 = 0o755;

/// Prevents two requests from creating the same disk concurrently.
struct Busy<'a>(&'a Mutex<HashSet<DiskPath>>, &'a DiskPath);

impl<'a> Busy<'a> {
    fn take(busy: &'a Mutex<HashSet<DiskPath>>, path: &'a DiskPath) -> Result<Self, VolumeError> {
        let mut paths = busy.locked();
        if !paths.insert(path.clone()) {
            return Err(VolumeError::Busy { path: path.clone() });
        }
        Ok(Busy(busy, path))
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.locked().remove(self.1);
    }
}

impl NfsVolume {
    pub(super) async fn create(
        &self,
        disk: &NewDisk,
        image: Option<&Image>,
    ) -> Result<(), VolumeError> {
        let _busy = Busy::take(&self.busy, &disk.path)?;
        let what = format!("create disk `{}`", disk.path);
        let client = match image {
            Some(_) => self.copy_client().await?,
            None => self.client().await?,
        };
        let (directories, name) = disk.path.parts();
        let mut place = client.root().clone();
        for directory in directories {
            place = self
                .directory(&client, &place, directory)
                .await
                .map_err(|error| self.failed(&what, error))?;
        }
        if self.already_exists(&client, &place, disk).await? {
            return Ok(());
        }
        let new = sidecar_name(name, "new");
        self.remove(&client, &place, &new, &what).await?;
        let file = create_file(&client, &place, &new, self.reference.broker_uid, disk.token)
            .await
            .map_err(|error| self.failed(&what, error))?;
        let data = data_credential(self.reference.broker_uid, disk.token);
        let size = SetAttributes {
            size_bytes: Some(disk.size_bytes),
            ..SetAttributes::default()
        };
        client
            .setattr(data, &file, size)
            .await
            .map_err(|error| self.failed(&what, error))?;
        let ranges = match image {
            Some(image) => self.copy(&client, data, &file, image, &what).await?,
            None => DataRanges::default(),
        };
        // Read the attributes back: some servers map groups, which would defeat fencing.
        match self.existing(&client, &file, disk).await {
            Err(VolumeError::Exists { .. }) => {
                return Err(VolumeError::BadIdentity {
                    volume: self.name.clone(),
                    problem: format!(
                        "the server did not preserve the owner, group and mode of the new disk `{}`; export the volume without all_squash or ID mapping",
                        disk.path
                    ),
                });
            }
            kept => kept?,
        }
        // Nobody else writes the file before it has its name.
        let version = self.settled_version(&client, &file, disk.token).await;
        if let Err(error) = client.link(self.broker(), &file, &place, name).await {
            // If another creator was faster, its disk is equivalent.
            let taken = error.status() == Some(Status::NFS3ERR_EXIST);
            if !taken || !self.already_exists(&client, &place, disk).await? {
                return Err(self.failed(&what, error));
            }
        } else if let Some(version) = version {
            self.write_map(&client, &disk.path, Record::settled(version, ranges))
                .await;
        }
        self.remove(&client, &place, &new, &what).await
    }

    /// Whether the disk exists already. Fails if a different file has its name.
    async fn already_exists(
        &self,
        client: &NfsClient,
        place: &FileHandle,
        disk: &NewDisk,
    ) -> Result<bool, VolumeError> {
        let file = match client
            .lookup(self.broker(), place, disk.path.parts().1)
            .await
        {
            Ok(file) => file,
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => return Ok(false),
            Err(error) => return Err(self.failed(&format!("look up `{}`", disk.path), error)),
        };
        self.existing(client, &file, disk).await.map(|()| true)
    }

    pub(super) async fn directory(
        &self,
        client: &NfsClient,
        place: &FileHandle,
        name: &str,
    ) -> Result<FileHandle, NfsError> {
        let broker = self.broker();
        match client.lookup(broker, place, name).await {
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => {}
            found => return found,
        }
        match client.mkdir(broker, place, name, DIRECTORY_MODE).await {
            // Another request created the directory meanwhile.
            Err(error) if error.status() == Some(Status::NFS3ERR_EXIST) => {
                client.lookup(broker, place, name).await
            }
            made => made,
        }
    }

    async fn existing(
        &self,
        client: &NfsClient,
        file: &FileHandle,
        disk: &NewDisk,
    ) -> Result<(), VolumeError> {
        let what = format!("inspect `{}`", disk.path);
        let found = client
            .getattr(self.broker(), file)
            .await
            .map_err(|error| self.failed(&what, error))?;
        let ours =
            found.is_file && found.uid == self.reference.broker_uid && found.mode == DISK_MODE;
        let token = Token::from_gid(found.gid);
        check_existing(ours, found.size_bytes, token, disk).map_err(|why| VolumeError::Exists {
            volume: self.name.clone(),
            path: disk.path.clone(),
            why,
        })
    }
}
