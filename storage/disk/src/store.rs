//! Metadata operations on volumes: probe, adopt, create, delete, claim and verify.
//!
//! Every operation is idempotent, so it can be repeated after a crash or a lost reply. Connections and file handles are only cached.

mod allocation;
mod backend;
mod backups;
mod brokered;
mod copy;
mod create;
mod data_map;
mod device;
pub(crate) mod dir;
mod error;
pub mod files;
mod heartbeats;
pub(crate) mod image;
mod listing;
mod nfs;
mod outside_writes;
mod space;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use cluster_model::VolumeKind;
use cluster_model::ids::Token;
use futures::future::join_all;
use host_util::lock::MutexExt;

use self::backend::{Fence, Volume};
use crate::dialer::Dialer;
use crate::disk::Disk;
use crate::nfs::{FileHandle, NfsClient, NfsError};
use crate::relay::Relay;
use crate::tls::ClientTls;
use crate::volume::{
    DiskPath, DiskPathError, NfsUrl, RESERVED_PREFIX, VolumeAddress, VolumeUrlError,
};

pub use backups::StoredBackup;
pub use data_map::DataMap;
pub use error::VolumeError;
pub use heartbeats::HeartbeatError;
pub use image::ImageError;

/// The limit on cached volume connections. A node has only a few.
const VOLUMES_MAX: usize = 256;

/// The largest disk: 64 TiB.
pub const DISK_BYTES_MAX: u64 = 1 << 46;

/// A volume, as a request specifies it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeRef {
    pub url: VolumeAddress,
    /// The TLS configuration; `None` for plain TCP.
    pub tls: Option<ClientTls>,
    /// The relay to connect through; `None` for a direct connection.
    pub relay: Option<Relay>,
    /// The cluster to which the volume must belong.
    pub cluster_id: String,
    /// The owner of the volume's disk files.
    pub broker_uid: u32,
}

impl VolumeRef {
    /// Parses the fields of a request. `authority` is the server's certificate authority in PEM format, or empty.
    ///
    /// # Errors
    /// If the address is malformed or contradicts the authority, or if servers map the uid to another user.
    pub fn parse(
        url: &str,
        authority: &str,
        cluster_id: &str,
        broker_uid: u32,
    ) -> Result<VolumeRef, VolumeError> {
        let url: VolumeAddress = url.parse().map_err(VolumeError::from)?;
        let tls = ClientTls::of_volume(&url, authority)?;
        if cluster_id.is_empty() {
            return Err(VolumeError::NoClusterId);
        }
        // Servers squash 0 to 65534, and `u32::MAX` means "no change".
        if url.kind() == VolumeKind::Nfs && matches!(broker_uid, 0 | 65534 | u32::MAX) {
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

/// The result of probing a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// The contents of the identity file, if there is one.
    pub identity: Option<crate::volume::Identity>,
    /// The owner of the identity file, which is its cluster's broker uid.
    pub owner_uid: u32,
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// Whether the broker may create files.
    pub writable: bool,
}

/// An adopted volume, with the inputs for its fencing test.
#[derive(Debug)]
pub enum Adopted {
    Nfs(ConnectionPair),
    /// A directory has no server that could enforce fencing.
    Directory,
    Device {
        /// See [`crate::device::DeviceInfo`].
        is_unique: bool,
    },
}

/// Two connections to one export, as two nodes would have them.
#[derive(Debug)]
pub struct ConnectionPair {
    /// The connection that changes a file's token.
    pub owner_side: NfsClient,
    /// The connection that writes.
    pub holder_side: NfsClient,
    /// The owner of the volume's disk files.
    pub broker_uid: u32,
    /// The volume's name in errors.
    volume: String,
}

impl ConnectionPair {
    /// Converts an NFS error from the fencing test.
    pub fn failed(&self, what: &str, source: NfsError) -> VolumeError {
        VolumeError::from_nfs(&self.volume, self.broker_uid, what, source)
    }
}

/// A disk file's current attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskStat {
    pub size_bytes: u64,
    pub uid: u32,
    /// The group, which encodes the fencing token.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// The limit on files in one listing.
pub const LISTED_MAX: usize = 100_000;

/// A disk that was found and is about to be deleted.
#[derive(Clone, Debug)]
pub struct DiskToDelete {
    pub path: DiskPath,
    /// The identity of the inspected file, because the name may be reused; `None` if no file was found.
    pub file: Option<FileHandle>,
    /// The last token of the VM that had the disk.
    pub token: Token,
    /// The VM's first token.
    pub since: Token,
}

/// The initial contents of a new disk.
#[derive(Clone, Debug)]
pub enum Source {
    /// A raw or qcow2 image on this host.
    File(std::path::PathBuf),
    /// A disk without writers, and its name for messages.
    Disk(Arc<dyn Disk>, String),
}

/// The specification of a disk to create.
#[derive(Clone, Debug)]
pub struct NewDisk {
    pub path: DiskPath,
    pub size_bytes: u64,
    /// The VM's current token.
    pub token: Token,
    /// The VM's first token. A file with an older token belongs to another VM.
    pub since: Token,
    /// The initial contents; `None` for an empty disk.
    pub source: Option<Source>,
}

/// Performs volume operations, and caches their connections.
#[derive(Debug)]
pub struct Store {
    dialer: Dialer,
    volumes: Mutex<HashMap<VolumeRef, Arc<nfs::NfsVolume>>>,
    heartbeats: heartbeats::Connections,
}

impl Store {
    pub fn new(dialer: Dialer) -> Store {
        Store {
            dialer,
            volumes: Mutex::new(HashMap::new()),
            heartbeats: heartbeats::Connections::default(),
        }
    }

    fn open(&self, volume: &VolumeRef) -> Arc<dyn Volume> {
        match volume.url.clone() {
            VolumeAddress::Session(_) | VolumeAddress::Lun(_) => {
                Arc::new(brokered::BrokeredVolume::new(volume, &self.dialer))
            }
            VolumeAddress::Directory(directory) => {
                Arc::new(dir::DirVolume::new(directory, volume.clone()))
            }
            VolumeAddress::Device(url) => Arc::new(device::DeviceVolume::new(url)),
            VolumeAddress::Nfs(url) => self.open_export(volume, &url),
        }
    }

    fn open_export(&self, volume: &VolumeRef, url: &NfsUrl) -> Arc<nfs::NfsVolume> {
        let mut volumes = self.volumes.locked();
        if volumes.len() >= VOLUMES_MAX && !volumes.contains_key(volume) {
            // This is only a cache. The next use reconnects.
            volumes.clear();
        }
        let open = volumes.entry(volume.clone()).or_insert_with(|| {
            Arc::new(nfs::NfsVolume::new(
                url.clone(),
                volume.clone(),
                self.dialer.clone(),
            ))
        });
        open.clone()
    }

    /// Inspects a volume without changing it.
    pub async fn probe(&self, volume: &VolumeRef) -> Result<Probe, VolumeError> {
        self.open(volume).probe().await
    }

    /// Returns the volume with its identifier added to the address: a device's ID, or an export's root handle, which
    /// makes later MOUNT calls unnecessary.
    ///
    /// The handle is requested without TLS, so an attacker on the path could substitute another directory of the
    /// server. This is therefore done only once, when an administrator adds the volume and sees the result.
    pub async fn pin(&self, volume: &VolumeRef) -> Result<VolumeRef, VolumeError> {
        Ok(VolumeRef {
            url: self.open(volume).pinned_url().await?,
            ..volume.clone()
        })
    }

    /// Whether the volume's server offers TLS. Returns `false` if there is no server, or it does not answer.
    pub async fn offers_tls(&self, volume: &VolumeRef) -> bool {
        self.open(volume).offers_tls().await
    }

    /// Adopts a volume that belongs to no other cluster. Also returns its UUID, which is `volume_uuid` unless the
    /// volume already has one.
    pub async fn adopt(
        &self,
        volume: &VolumeRef,
        volume_uuid: &str,
    ) -> Result<(Adopted, String), VolumeError> {
        self.open(volume).adopt(volume_uuid).await
    }

    /// Creates a sparse disk, optionally from an image. A retry finds the finished disk or starts again, and never
    /// modifies an existing disk.
    pub async fn create_disk(&self, volume: &VolumeRef, disk: &NewDisk) -> Result<(), VolumeError> {
        self.create_mapped_disk(volume, disk, DataMap::default())
            .await
    }

    /// Like [`Store::create_disk`], but reads only those parts of a [`Source::Disk`] that are in its `map`.
    pub async fn create_mapped_disk(
        &self,
        volume: &VolumeRef,
        disk: &NewDisk,
        map: DataMap,
    ) -> Result<(), VolumeError> {
        if disk.size_bytes == 0 || disk.size_bytes > DISK_BYTES_MAX {
            return Err(VolumeError::Size {
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
            });
        }
        let open = self.open(volume);
        let files = open.files()?;
        // Opened first, so that a missing image leaves no file behind.
        let image = match &disk.source {
            Some(source) => Some(image::Image::of(source, map, disk.size_bytes).await?),
            None => None,
        };
        files.create_disk(disk, image.as_ref()).await
    }

    /// Creates the block map of a disk that is backed by an image. The holes in `data` need no copy, so their bits are set.
    pub async fn create_block_map(
        &self,
        volume: &VolumeRef,
        map: &NewDisk,
        (data, image_bytes): (&DataMap, u64),
    ) -> Result<(), VolumeError> {
        if map.size_bytes == 0 || map.size_bytes.max(image_bytes) > DISK_BYTES_MAX {
            return Err(VolumeError::Size {
                path: map.path.clone(),
                size_bytes: map.size_bytes,
            });
        }
        let bits = crate::backed::initial_map(image_bytes, &data.ranges_before(image_bytes));
        let contents = image::Image::in_memory(map.path.as_str(), bits, map.size_bytes)?;
        let open = self.open(volume);
        open.files()?.create_disk(map, Some(&contents)).await
    }

    /// Durably extends a disk's file to at least `size_bytes`, keeping it sparse. `token` is the file's current token.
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
        self.open(volume)
            .files()?
            .grow_disk(path, size_bytes, token)
            .await
    }

    /// Deletes a disk that [`Store::stat`] found, and any unfinished file from its creation. Spares a different file
    /// that now has the name, and one whose token is outside the VM's range.
    pub async fn delete_disk(
        &self,
        volume: &VolumeRef,
        disk: &DiskToDelete,
    ) -> Result<(), VolumeError> {
        match self.open(volume).files() {
            Ok(files) => {
                files.delete_disk(disk).await?;
                self.remove_stamp(volume, &disk.path).await;
                Ok(())
            }
            // The cluster never erases a device.
            Err(_) => Ok(()),
        }
    }

    /// Returns a file's identity and attributes, or `None` if it does not exist. Also caches its handle, which saves a
    /// later claim one round trip.
    pub async fn stat(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
    ) -> Result<Option<(FileHandle, DiskStat)>, VolumeError> {
        self.open(volume).stat(path).await
    }

    /// Lists the broker's disk files in name order, without hidden files.
    pub async fn list(&self, volume: &VolumeRef) -> Result<Vec<(String, DiskStat)>, VolumeError> {
        let mut files = match self.open(volume).files() {
            Ok(files) => files.list().await?,
            Err(_) => Vec::new(),
        };
        files.retain(|(name, _)| !name.starts_with('.'));
        files.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(files)
    }

    /// Sets `token` on all of a VM's files, which on NFS takes one SETATTR each and locks out older tokens.
    pub async fn claim(
        &self,
        files: &[(VolumeRef, DiskPath)],
        token: Token,
    ) -> Result<(), VolumeError> {
        let mut fences = self.fences(files, Some(token)).await?;
        // A refusal among these must not lock the present owner out of the other files.
        let recorded: Vec<_> = fences.extract_if(.., |it| !it.is_enforced()).collect();
        for fence in recorded {
            fence.claim(token).await?;
        }
        // Returning at the first error would leave the other claims in doubt.
        let claims = fences.iter().map(|fence| fence.claim(token));
        join_all(claims).await.into_iter().collect()
    }

    /// Checks that every file still has `token`, and makes the former owner's writes durable. Called after the settle
    /// time of a takeover.
    pub async fn verify_and_commit(
        &self,
        files: &[(VolumeRef, DiskPath)],
        token: Token,
    ) -> Result<(), VolumeError> {
        let fences = self.fences(files, None).await?;
        let checks = fences.iter().map(|fence| fence.verify_and_commit(token));
        join_all(checks).await.into_iter().collect()
    }

    /// Looks up all files. A claim is sent only once, so this first checks that the connection and handles work, and
    /// that no file has a newer token.
    async fn fences(
        &self,
        files: &[(VolumeRef, DiskPath)],
        claim: Option<Token>,
    ) -> Result<Vec<Box<dyn Fence>>, VolumeError> {
        let found = files
            .iter()
            .map(|(volume, path)| async move { self.open(volume).fence(path, claim).await });
        join_all(found).await.into_iter().collect()
    }
}

/// Returns the name of an internal file next to a disk, such as `.baton-d.raw.new` for `d.raw`.
fn sidecar_name(name: &str, what: &str) -> String {
    format!("{RESERVED_PREFIX}{name}.{what}")
}

/// Checks by owner, token and size that an existing file is the wanted disk. Otherwise returns the difference, and the
/// file must not be touched.
fn check_existing(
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
    fn existing_disk_must_match_vm_and_size() {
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
            let judged = check_existing(ours, size_bytes, token.map(Token), &wanted);
            assert_eq!(judged.is_ok(), good, "{ours} {size_bytes} {token:?}");
        }
    }
}
