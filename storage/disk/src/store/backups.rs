//! Stores backups of the cluster state on a volume, in a directory that cannot contain disks.
//!
//! A backup is written under a temporary name and renamed once it is on stable storage, so a file with a backup's name is complete.
//! No fencing token is needed: a backup is written once and belongs to no VM.

use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use async_trait::async_trait;

use super::backend::StateBackups;
use super::image::Image;
use super::listing::existing;
use super::nfs::NfsVolume;
use super::{DISK_BYTES_MAX, Store, VolumeError, VolumeRef, dir::DirVolume};
use crate::nfs::client::SetAttributes;
use crate::nfs::{FileHandle, NfsClient, Status};
use crate::volume::DiskPath;

/// The name is reserved, so no disk can have it.
pub(super) const DIRECTORY: &str = ".baton-backups";
const MODE: u32 = 0o600;
/// The suffix of an unfinished backup.
const UNFINISHED: &str = ".new";
const READ_BYTES: u32 = 1 << 18;

/// A backup of the cluster state on a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBackup {
    pub name: String,
    pub size_bytes: u64,
}

type Result<T> = std::result::Result<T, VolumeError>;

impl Store {
    /// Lists the complete backups in name order.
    pub async fn backups(&self, volume: &VolumeRef) -> Result<Vec<StoredBackup>> {
        let mut kept = self.open(volume).files()?.backups().await?;
        kept.retain(|one| !one.name.starts_with('.') && !one.name.ends_with(UNFINISHED));
        kept.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(kept)
    }

    /// Copies a local file to the volume, replacing any backup of that name.
    pub async fn add_backup(&self, volume: &VolumeRef, name: &DiskPath, file: &Path) -> Result<()> {
        self.open(volume)
            .files()?
            .add_backup(plain(name)?, file)
            .await
    }

    /// Removes a backup, which may already be gone.
    pub async fn remove_backup(&self, volume: &VolumeRef, name: &DiskPath) -> Result<()> {
        self.open(volume).files()?.remove_backup(plain(name)?).await
    }

    /// Copies a backup to a local file, which must not exist. Only its owner can read it, because it has secrets.
    pub async fn read_backup(&self, volume: &VolumeRef, name: &DiskPath, to: &Path) -> Result<()> {
        let file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(to)
            .map_err(|error| {
                VolumeError::from_io(&to.display().to_string(), "create the file", error)
            })?;
        self.open(volume)
            .files()?
            .read_backup(plain(name)?, file)
            .await
    }
}

/// Returns the name, unless it has a directory part.
fn plain(name: &DiskPath) -> Result<&str> {
    match name.parts() {
        (directories, name) if directories.is_empty() => Ok(name),
        _ => Err(VolumeError::NotFound {
            volume: DIRECTORY.into(),
            path: name.clone(),
        }),
    }
}

impl NfsVolume {
    async fn backup_directory(&self, client: &NfsClient) -> Result<Option<FileHandle>> {
        match client.lookup(self.broker(), client.root(), DIRECTORY).await {
            Ok(directory) => Ok(Some(directory)),
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => Ok(None),
            Err(error) => Err(self.failed("look up the backups", error)),
        }
    }
}

#[async_trait]
impl StateBackups for NfsVolume {
    async fn backups(&self) -> Result<Vec<StoredBackup>> {
        let client = self.client().await?;
        let Some(directory) = self.backup_directory(&client).await? else {
            return Ok(Vec::new());
        };
        let files = self.list_in(&client, &directory).await?;
        Ok(files
            .into_iter()
            .map(|(name, stat)| StoredBackup {
                name,
                size_bytes: stat.size_bytes,
            })
            .collect())
    }

    async fn add_backup(&self, name: &str, from: &Path) -> Result<()> {
        let image = Image::open_verbatim(from, DISK_BYTES_MAX).await?;
        let what = format!("write the backup `{name}`");
        let failed = |error| self.failed(&what, error);
        let (client, broker) = (self.copy_client().await?, self.broker());
        let directory = self
            .directory(&client, client.root(), DIRECTORY)
            .await
            .map_err(failed)?;
        let new = format!("{name}{UNFINISHED}");
        self.remove(&client, &directory, &new, &what).await?;
        let attributes = SetAttributes {
            mode: Some(MODE),
            ..SetAttributes::default()
        };
        let file = client
            .create(broker, &directory, &new, attributes)
            .await
            .map_err(failed)?;
        let size = SetAttributes {
            size_bytes: Some(image.size_bytes),
            ..SetAttributes::default()
        };
        client.setattr(broker, &file, size).await.map_err(failed)?;
        self.copy(&client, broker, &file, &image, &what).await?;
        client
            .rename(broker, &directory, &new, name)
            .await
            .map_err(failed)
    }

    async fn remove_backup(&self, name: &str) -> Result<()> {
        let client = self.client().await?;
        let what = format!("remove the backup `{name}`");
        match self.backup_directory(&client).await? {
            Some(directory) => self.remove(&client, &directory, name, &what).await,
            None => Ok(()),
        }
    }

    async fn read_backup(&self, name: &str, to: std::fs::File) -> Result<()> {
        let what = format!("read the backup `{name}`");
        let failed = |error| self.failed(&what, error);
        let (client, broker) = (self.client().await?, self.broker());
        let directory = client
            .lookup(broker, client.root(), DIRECTORY)
            .await
            .map_err(failed)?;
        let file = client
            .lookup(broker, &directory, name)
            .await
            .map_err(failed)?;
        let mut at = 0;
        loop {
            let part = client
                .read(broker, &file, at, READ_BYTES)
                .await
                .map_err(failed)?;
            to.write_all_at(&part.data, at)
                .map_err(|error| VolumeError::from_io(&self.name, &what, error))?;
            at += part.data.len() as u64;
            if part.eof || part.data.is_empty() {
                return Ok(());
            }
        }
    }
}

#[async_trait]
impl StateBackups for DirVolume {
    async fn backups(&self) -> Result<Vec<StoredBackup>> {
        self.work("list backups", |volume| {
            volume.check_ours()?;
            let listed = volume.host_path(DIRECTORY).read_dir().and_then(|entries| {
                let kept = existing(entries).map(|entry| {
                    let (name, metadata) = entry?;
                    Ok(StoredBackup {
                        name: name.to_string_lossy().into_owned(),
                        size_bytes: metadata.len(),
                    })
                });
                kept.collect::<io::Result<Vec<StoredBackup>>>()
            });
            match listed {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                listed => listed.map_err(volume.failed("list backups")),
            }
        })
        .await
    }

    async fn add_backup(&self, name: &str, from: &Path) -> Result<()> {
        let (name, from) = (name.to_owned(), from.to_owned());
        self.work("write a backup", move |volume| {
            volume.check_ours()?;
            let directory = volume.host_path(DIRECTORY);
            let write = || {
                std::fs::create_dir_all(&directory)?;
                let new = directory.join(format!("{name}{UNFINISHED}"));
                std::fs::copy(&from, &new)?;
                std::fs::File::open(&new)?.sync_all()?;
                std::fs::rename(&new, directory.join(&name))?;
                std::fs::File::open(&directory)?.sync_all()
            };
            write().map_err(volume.failed("write a backup"))
        })
        .await
    }

    async fn remove_backup(&self, name: &str) -> Result<()> {
        let place = self.host_path(DIRECTORY).join(name);
        self.work("remove a backup", move |volume| {
            volume.check_ours()?;
            super::dir::remove(&place).map_err(volume.failed("remove a backup"))
        })
        .await
    }

    async fn read_backup(&self, name: &str, mut to: std::fs::File) -> Result<()> {
        let place: PathBuf = self.host_path(DIRECTORY).join(name);
        self.work("read a backup", move |volume| {
            let copied = std::fs::File::open(&place)
                .and_then(|mut from| io::copy(&mut from, &mut to).map(drop));
            copied.map_err(volume.failed("read a backup"))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialer::Dialer;

    #[tokio::test]
    async fn backup_is_atomic_and_not_listed_as_a_disk() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("dir:{}", directory.path().display());
        let volume = VolumeRef::parse(&url, "", "cluster-one", 50_000).unwrap();
        let store = Store::new(Dialer::default());
        store.adopt(&volume, "1111").await.unwrap();
        assert_eq!(store.backups(&volume).await.unwrap(), []);
        let file = directory.path().join("file");
        std::fs::write(&file, b"content").unwrap();
        let name: DiskPath = "lab-1-2.backup".parse().unwrap();
        store.add_backup(&volume, &name, &file).await.unwrap();
        store.add_backup(&volume, &name, &file).await.unwrap();
        // A crashed writer left this file.
        std::fs::write(directory.path().join(DIRECTORY).join("x.new"), b"").unwrap();
        let kept = store.backups(&volume).await.unwrap();
        assert_eq!(kept.len(), 1);
        assert_eq!((&*kept[0].name, kept[0].size_bytes), ("lab-1-2.backup", 7));
        assert_eq!(store.list(&volume).await.unwrap(), []);
        let back = directory.path().join("back");
        store.read_backup(&volume, &name, &back).await.unwrap();
        assert_eq!(std::fs::read(&back).unwrap(), b"content");
        assert!(store.read_backup(&volume, &name, &back).await.is_err());
        store.remove_backup(&volume, &name).await.unwrap();
        store.remove_backup(&volume, &name).await.unwrap();
        assert_eq!(store.backups(&volume).await.unwrap(), []);
        let elsewhere: DiskPath = "a/b.backup".parse().unwrap();
        assert!(store.add_backup(&volume, &elsewhere, &file).await.is_err());
    }
}
