//! Metadata operations on volumes: probe, adopt, create, delete, claim and verify.
//!
//! Every operation is idempotent, so it can be repeated after a crash or a lost reply. Connections and file handles are only cached.

mod backups;
mod copy;
mod create;
mod device;
pub(crate) mod dir;
mod error;
pub mod files;
pub(crate) mod image;
mod listing;
mod nfs;
mod space;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use cluster_model::ids::Token;

use crate::dialer::Dialer;
use crate::disk::Disk;
use crate::nfs::mount::ask_root;
use crate::nfs::{FileHandle, NfsClient, NfsError};
use crate::relay::Relay;
use crate::tls::ClientTls;
use crate::volume::{DiskPath, DiskPathError, RESERVED_PREFIX, VolumeUrl, VolumeUrlError};

pub use backups::StoredBackup;
pub use error::VolumeError;
pub use image::ImageError;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{ConnectionPair as Sides, DiskToDelete as Doomed, backups::StoredBackup as Kept};

/// Volumes kept connected at most; a node has a handful.
const VOLUMES_MAX: usize = 256;

/// The largest disk: 64 TiB, well below what file systems take.
pub const DISK_BYTES_MAX: u64 = 1 << 46;

/// A volume as a request names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeRef {
    /// Where it is.
    pub url: VolumeUrl,
    /// What its server must prove; `None` is plain TCP.
    pub tls: Option<ClientTls>,
    /// Through whom its server is reached; `None`: directly.
    pub relay: Option<Relay>,
    /// Whose it must be.
    pub cluster_id: String,
    /// Who owns its disks.
    pub broker_uid: u32,
}

impl VolumeRef {
    /// Parses what came over the wire; `authority` is the PEM text that vouches for the server, or empty.
    ///
    /// # Errors
    /// When the address is malformed, it and the authority contradict each other, or the uid is one that
    /// servers map to somebody else.
    pub fn parse(
        url: &str,
        authority: &str,
        cluster_id: &str,
        broker_uid: u32,
    ) -> Result<VolumeRef, VolumeError> {
        let url: VolumeUrl = url.parse().map_err(VolumeError::from)?;
        let tls = ClientTls::of_volume(&url, authority)?;
        if cluster_id.is_empty() {
            return Err(VolumeError::NoClusterId);
        }
        // 0 is squashed, 65534 is whom squashed users become, the last is "no change".
        if matches!(url, VolumeUrl::Nfs(_)) && matches!(broker_uid, 0 | 65534 | u32::MAX) {
            return Err(VolumeError::BrokerUid { uid: broker_uid });
        }
        Ok(VolumeRef {
            url,
            tls,
            relay: None,
            cluster_id: cluster_id.to_owned(),
            broker_uid,
        })
    }
}

impl From<VolumeUrlError> for VolumeError {
    fn from(error: VolumeUrlError) -> Self {
        VolumeError::Url(error)
    }
}

impl From<DiskPathError> for VolumeError {
    fn from(error: DiskPathError) -> Self {
        VolumeError::Path(error)
    }
}

/// What a look at a volume showed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// Whose it is, and its own id; `None` where it carries no identity.
    pub identity: Option<crate::volume::Identity>,
    /// Who owns its identity file: the broker of its cluster.
    pub owner_uid: u32,
    /// Room in all.
    pub size_bytes: u64,
    /// Room left.
    pub free_bytes: u64,
    /// Whether the broker may create files.
    pub writable: bool,
}

/// What the fence of an adopted volume is tried on.
#[derive(Debug)]
pub enum Adopted {
    /// An export.
    Nfs(ConnectionPair),
    /// A directory: there is no server that could enforce anything.
    Directory,
    /// A device, and whether what tells it from others is its alone.
    Device {
        /// See [`crate::device::DeviceInfo`].
        is_unique: bool,
    },
}

/// Two connections to one export, as two nodes would have them.
#[derive(Debug)]
pub struct ConnectionPair {
    /// The side that changes whose a file is.
    pub owner_side: NfsClient,
    /// The side that writes.
    pub holder_side: NfsClient,
    /// Who owns files here.
    pub broker_uid: u32,
    /// The volume, as errors name it.
    volume: String,
}

impl ConnectionPair {
    /// The error for what the server said while the fence was tried.
    pub fn failed(&self, what: &str, source: NfsError) -> VolumeError {
        VolumeError::from_nfs(&self.volume, self.broker_uid, what, source)
    }
}

/// A file as the server says it is now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskStat {
    /// Bytes.
    pub size_bytes: u64,
    /// Owner.
    pub uid: u32,
    /// Group: carries the token.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// Files of one volume that are listed at most.
pub const LISTED_MAX: usize = 100_000;

/// A disk that was found and is about to be deleted.
#[derive(Clone, Debug)]
pub struct DiskToDelete {
    /// Its name.
    pub path: DiskPath,
    /// Which of the files that have had the name; `None` where none was found.
    pub file: Option<FileHandle>,
    /// The last token of the machine that had it.
    pub token: Token,
    /// The machine's first.
    pub since: Token,
}

/// What a new disk is filled from.
#[derive(Clone, Debug)]
pub enum Source {
    /// An image of this host: raw or qcow2.
    File(std::path::PathBuf),
    /// A disk that nobody writes, and what it is called.
    Disk(Arc<dyn Disk>, String),
}

/// What a new disk is to be.
#[derive(Clone, Debug)]
pub struct NewDisk {
    /// Where on the volume.
    pub path: DiskPath,
    /// Its size.
    pub size_bytes: u64,
    /// The token that its machine is under now.
    pub token: Token,
    /// The oldest token that its machine ever had: what is under it or a later one is the machine's own.
    pub since: Token,
    /// What is copied in.
    pub source: Option<Source>,
}

/// The volumes that this broker has met.
#[derive(Debug)]
pub struct Store {
    dialer: Dialer,
    volumes: Mutex<HashMap<VolumeRef, Arc<nfs::NfsVolume>>>,
}

impl Store {
    /// A store that connects through `dialer`.
    pub fn new(dialer: Dialer) -> Store {
        Store {
            dialer,
            volumes: Mutex::new(HashMap::new()),
        }
    }

    fn open(&self, volume: &VolumeRef) -> Open {
        match &volume.url {
            VolumeUrl::Dir(directory) => {
                let open = dir::DirVolume::new(directory.clone(), volume.clone());
                Open::Dir(Box::new(open))
            }
            VolumeUrl::Device(url) => Open::Device(device::DeviceVolume::new(url.clone())),
            VolumeUrl::Nfs(url) => {
                let mut volumes = self
                    .volumes
                    .lock()
                    .unwrap_or_else(|poisoned| poisoned.into_inner());
                if volumes.len() >= VOLUMES_MAX && !volumes.contains_key(volume) {
                    // They only save time; the next use makes the connection anew.
                    volumes.clear();
                }
                let open = volumes.entry(volume.clone()).or_insert_with(|| {
                    Arc::new(nfs::NfsVolume::new(
                        url.clone(),
                        volume.clone(),
                        self.dialer
                            .with_tls(volume.tls.clone())
                            .through(volume.relay.clone()),
                    ))
                });
                Open::Nfs(open.clone())
            }
        }
    }

    /// Looks at a volume without changing it.
    ///
    /// # Errors
    /// See [`VolumeError`], as for all of these.
    pub async fn probe(&self, volume: &VolumeRef) -> Result<Probe, VolumeError> {
        match self.open(volume) {
            Open::Nfs(open) => open.probe().await,
            Open::Dir(open) => open.probe().await,
            Open::Device(open) => open.probe().await,
        }
    }

    /// The volume with what tells it from others in its address. Of a device: by what the kernel calls it. Of an export: the
    /// file handle of its root, asked for in clear: what follows needs no MOUNT any more. Whoever is on the path at this moment can name another directory of the server, so
    /// it is done once, when a person adds the volume, and what is found there is shown.
    pub async fn pin(&self, volume: &VolumeRef) -> Result<VolumeRef, VolumeError> {
        let mut pinned = volume.clone();
        match &mut pinned.url {
            VolumeUrl::Nfs(url) => {
                let root = ask_root(url, &self.dialer, nfs::CALL_TIMEOUT).await?;
                url.root = Some(root.0[..].into());
            }
            VolumeUrl::Device(url) => {
                let found = device::DeviceVolume::new(url.clone()).look().await?;
                url.id = Some(found.id);
            }
            VolumeUrl::Dir(_) => {}
        }
        Ok(pinned)
    }

    /// Whether the volume's server says that it offers TLS; `false` where there is none, and where nobody says.
    pub async fn offers_tls(&self, volume: &VolumeRef) -> bool {
        match &volume.url {
            VolumeUrl::Dir(_) | VolumeUrl::Device(_) => false,
            VolumeUrl::Nfs(url) => {
                let asked = self.dialer.offers_tls(&url.host, url.nfs_port()).await;
                asked.unwrap_or(false)
            }
        }
    }

    /// Takes a volume that is nobody's (or already ours). Answers with what its fence is tried on, and with its uuid,
    /// which is `volume_uuid` unless it was adopted before.
    pub async fn adopt(
        &self,
        volume: &VolumeRef,
        volume_uuid: &str,
    ) -> Result<(Adopted, String), VolumeError> {
        match self.open(volume) {
            Open::Nfs(open) => {
                let uuid = open.adopt(volume_uuid).await?;
                Ok((Adopted::Nfs(open.sides().await?), uuid))
            }
            Open::Dir(open) => {
                let uuid = open.adopt(volume_uuid).await?;
                Ok((Adopted::Directory, uuid))
            }
            Open::Device(open) => open.adopt(volume_uuid).await,
        }
    }

    /// Creates a disk, sparse, with an image's content if one is given. Asked again it finds the disk, or
    /// begins anew; it never touches a disk that is there.
    pub async fn create_disk(&self, volume: &VolumeRef, disk: &NewDisk) -> Result<(), VolumeError> {
        if disk.size_bytes == 0 || disk.size_bytes > DISK_BYTES_MAX {
            return Err(VolumeError::Size {
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
            });
        }
        match self.open(volume) {
            Open::Nfs(open) => open.create_disk(disk).await,
            Open::Dir(open) => open.create_disk(disk).await,
            Open::Device(open) => Err(open.no_files()),
        }
    }

    /// Has a disk's file be no smaller than that: it is larger, sparse, on stable storage. It is under `token`, its owner's.
    pub async fn grow_disk(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
        size_bytes: u64,
        token: Token,
    ) -> Result<(), VolumeError> {
        if size_bytes > DISK_BYTES_MAX {
            return Err(VolumeError::Size {
                path: path.clone(),
                size_bytes,
            });
        }
        match self.open(volume) {
            Open::Nfs(open) => open.grow_disk(path, size_bytes, token).await,
            Open::Dir(open) => open.grow_disk(path, size_bytes).await,
            Open::Device(open) => Err(open.no_files()),
        }
    }

    /// Deletes a disk that [`Store::stat`] has found, and what its maker left unfinished. A file that has the name by
    /// now and is another is left alone; so is one under a newer token, or under one older than `since`.
    pub async fn delete_disk(
        &self,
        volume: &VolumeRef,
        disk: &DiskToDelete,
    ) -> Result<(), VolumeError> {
        match self.open(volume) {
            Open::Nfs(open) => open.delete_disk(disk).await,
            Open::Dir(open) => open.delete_disk(disk).await,
            // What is on it is not the cluster's to delete.
            Open::Device(_) => Ok(()),
        }
    }

    /// Which file has a name, and its size, owner and group; `None` where there is none. Also finds it in advance, so
    /// that a later claim takes one round trip less.
    pub async fn stat(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
    ) -> Result<Option<(FileHandle, DiskStat)>, VolumeError> {
        match self.open(volume) {
            Open::Nfs(open) => open.stat(path).await,
            Open::Dir(open) => open.stat(path).await,
            Open::Device(open) => open.stat().await.map(Some),
        }
    }

    /// Every disk file of the volume, by name: what belongs to the broker's uid and has no name of our own making.
    pub async fn list(&self, volume: &VolumeRef) -> Result<Vec<(String, DiskStat)>, VolumeError> {
        let mut files = match self.open(volume) {
            Open::Nfs(open) => open.list().await?,
            Open::Dir(open) => open.list().await?,
            Open::Device(_) => Vec::new(),
        };
        files.retain(|(name, _)| !name.starts_with('.'));
        files.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(files)
    }

    /// Moves all of a machine's files to `token`: on NFS with one SETATTR each.
    pub async fn claim(
        &self,
        files: &[(VolumeRef, DiskPath)],
        token: Token,
    ) -> Result<(), VolumeError> {
        let (claimed, directories) = self.prepare(files, Some(token)).await?;
        for (directory, path) in directories {
            directory.claim(&path, token).await?;
        }
        Ok(crate::fence::claim(&claimed, token).await?)
    }

    /// After a takeover's settle time: every file is still under `token`, and all that its former
    /// owner wrote is on stable storage.
    pub async fn verify_and_commit(
        &self,
        files: &[(VolumeRef, DiskPath)],
        token: Token,
    ) -> Result<(), VolumeError> {
        let (claimed, directories) = self.prepare(files, None).await?;
        for (directory, path) in directories {
            directory.verify_and_commit(&path, token).await?;
        }
        crate::fence::verify_group(&claimed, token).await?;
        Ok(crate::fence::commit_whole(&claimed, token).await?)
    }

    /// Finds all files. For a claim it also makes sure, before anything is sent once and for all,
    /// that the connection lives, the handles are good, and no file is under a newer token.
    async fn prepare(
        &self,
        files: &[(VolumeRef, DiskPath)],
        claim: Option<Token>,
    ) -> Result<
        (
            Vec<crate::fence::Claimed>,
            Vec<(Box<dir::DirVolume>, DiskPath)>,
        ),
        VolumeError,
    > {
        let found = files.iter().map(|(volume, path)| async move {
            match self.open(volume) {
                Open::Nfs(open) => open.prepare(path, claim).await.map(Found::Nfs),
                Open::Dir(open) => Ok(Found::Dir(open, path.clone())),
                // It carries no token: the log alone says whose it is.
                Open::Device(open) if claim.is_some() => open.stat().await.map(|_| Found::Device),
                Open::Device(open) => open.commit().await.map(|()| Found::Device),
            }
        });
        let (mut claimed, mut directories) = (Vec::new(), Vec::new());
        for found in futures::future::join_all(found).await {
            match found? {
                Found::Nfs(file) => claimed.push(file),
                Found::Dir(open, path) => directories.push((open, path)),
                Found::Device => {}
            }
        }
        Ok((claimed, directories))
    }
}

enum Open {
    Nfs(Arc<nfs::NfsVolume>),
    Dir(Box<dir::DirVolume>),
    Device(device::DeviceVolume),
}

enum Found {
    Nfs(crate::fence::Claimed),
    Dir(Box<dir::DirVolume>, DiskPath),
    Device,
}

/// A name of our own beside a disk: `d.raw` has `.baton-d.raw.new`.
fn beside(name: &str, what: &str) -> String {
    format!("{RESERVED_PREFIX}{name}.{what}")
}

/// Whether a file that is already there is the disk that is wanted, from whose it is, how large, and under which
/// token; or what it is instead, which must not be touched.
fn judge_existing(
    ours: bool,
    size_bytes: u64,
    token: Option<Token>,
    wanted: &NewDisk,
) -> Result<(), &'static str> {
    if !ours {
        Err("it does not belong to this cluster's broker")
    } else if token.is_none_or(|token| token < wanted.since) {
        Err("it has a fencing token that this VM never had")
    } else if token > Some(wanted.token) {
        Err("it has a newer fencing token")
    } else if size_bytes != wanted.size_bytes {
        Err("it has a different size")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_of_the_same_machine_and_size_is_taken_for_the_one_asked_for() {
        let wanted = NewDisk {
            path: "d.raw".parse().unwrap(),
            size_bytes: 100,
            token: Token(7),
            since: Token(5),
            source: None,
        };
        for (ours, size_bytes, token, good) in [
            (true, 100, Some(7), true),
            (true, 100, Some(5), true),
            (true, 100, Some(4), false),
            (true, 100, Some(8), false),
            (true, 100, None, false),
            (true, 99, Some(7), false),
            (false, 100, Some(7), false),
        ] {
            let judged = judge_existing(ours, size_bytes, token.map(Token), &wanted);
            assert_eq!(judged.is_ok(), good, "{ours} {size_bytes} {token:?}");
        }
    }
}
