//! A volume on an NFS server: its connection, identity file and disk files.

mod delete;
mod operations;

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use host_util::lock::MutexExt;
use nfs3_types::nfs3::fattr3;

use super::{ConnectionPair, DiskStat, LISTED_MAX, VolumeError, VolumeRef};
use crate::dialer::Dialer;
use crate::fence::write_all;
use crate::lun::wire::Failure;
use crate::nfs::client::{ListCursor, SetAttributes};
use crate::nfs::{
    Attributes, Credential, FileHandle, MountError, NfsClient, NfsError, Stable, Status, mount,
};
use crate::volume::{DiskPath, IDENTITY_BYTES_MAX, IDENTITY_FILE, Identity, NfsUrl};

/// The timeout for a metadata call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for each call of a copy. A COMMIT waits for the server's disk, which many copies may share.
const COPY_CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The limit on cached file handles, each of which only saves a LOOKUP.
const HANDLES_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct NfsVolume {
    url: NfsUrl,
    pub(super) name: String,
    pub(super) reference: VolumeRef,
    dialer: Dialer,
    /// Connects without the volume's TLS and relay.
    direct: Dialer,
    connected: tokio::sync::Mutex<Option<Connected>>,
    /// Disks being created by requests that have not ended.
    pub(super) busy: Mutex<HashSet<DiskPath>>,
    /// Whether this process has looked for allocation maps without a disk.
    pub(super) has_swept_maps: AtomicBool,
}

#[derive(Clone, Debug)]
pub(super) struct Connected {
    client: NfsClient,
    handles: std::sync::Arc<Mutex<HashMap<DiskPath, FileHandle>>>,
    /// Set once the identity file has shown that the volume belongs to this cluster.
    ours: std::sync::Arc<std::sync::OnceLock<Identity>>,
}

type Result<T> = std::result::Result<T, VolumeError>;

impl NfsVolume {
    pub(super) fn new(url: NfsUrl, reference: VolumeRef, direct: Dialer) -> NfsVolume {
        NfsVolume {
            name: url.to_string(),
            url,
            dialer: direct
                .with_tls(reference.tls.clone())
                .through(reference.relay.clone()),
            direct,
            reference,
            connected: tokio::sync::Mutex::new(None),
            busy: Mutex::new(HashSet::new()),
            has_swept_maps: AtomicBool::new(false),
        }
    }

    /// Returns the credential for metadata operations.
    pub(super) fn broker(&self) -> Credential {
        Credential {
            uid: self.reference.broker_uid,
            gid: self.reference.broker_uid,
        }
    }

    pub(super) fn failed(&self, what: &str, source: NfsError) -> VolumeError {
        VolumeError::from_nfs(&self.name, self.reference.broker_uid, what, source)
    }

    /// Returns the shared connection, reconnecting if necessary. Concurrent requests wait for one attempt.
    async fn connect(&self) -> Result<Connected> {
        let mut connected = self.connected.lock().await;
        if let Some(connected) = connected.as_ref()
            && !connected.client.connection().is_closed()
        {
            return Ok(connected.clone());
        }
        let client = mount(&self.url, &self.dialer, CALL_TIMEOUT).await?;
        let new = Connected {
            client,
            handles: std::sync::Arc::default(),
            ours: std::sync::Arc::default(),
        };
        *connected = Some(new.clone());
        Ok(new)
    }

    /// Returns the shared connection, after checking that the volume belongs to this cluster.
    async fn ours(&self) -> Result<Connected> {
        let connected = self.connect().await?;
        if connected.ours.get().is_none() {
            let identity = match self.read_identity(&connected.client).await? {
                Some(IdentityFile {
                    identity: Some(identity),
                    ..
                }) => identity,
                _ => {
                    return Err(VolumeError::NotAdopted {
                        volume: self.name.clone(),
                    });
                }
            };
            self.check_owner(&identity)?;
            let _ = connected.ours.set(identity);
        }
        Ok(connected)
    }

    pub(super) async fn client(&self) -> Result<NfsClient> {
        Ok(self.ours().await?.client)
    }

    /// Opens a separate connection for a copy, which must not delay or break the claims on the shared one.
    pub(super) async fn copy_client(&self) -> Result<NfsClient> {
        self.ours().await?;
        Ok(mount(&self.url, &self.dialer, COPY_CALL_TIMEOUT).await?)
    }

    fn check_owner(&self, identity: &Identity) -> Result<()> {
        if identity.cluster_id == self.reference.cluster_id {
            return Ok(());
        }
        let owner = identity
            .cluster_id
            .chars()
            .filter(|c| !c.is_control())
            .take(100)
            .collect();
        Err(VolumeError::OtherCluster {
            volume: self.name.clone(),
            owner,
        })
    }

    async fn read_identity(&self, client: &NfsClient) -> Result<Option<IdentityFile>> {
        let broker = self.broker();
        let file = match client.lookup(broker, client.root(), IDENTITY_FILE).await {
            Ok(file) => file,
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => return Ok(None),
            Err(error) => {
                let refused = MountError::of_lookup(&self.url, &error);
                if refused.is_some() || matches!(error, NfsError::Call { .. }) {
                    // The next connection may get a reserved port.
                    client.connection().close(&error.to_string());
                }
                return Err(refused.map_or_else(
                    || self.failed("look up the identity file", error),
                    VolumeError::Mount,
                ));
            }
        };
        let attributes = client
            .getattr(broker, &file)
            .await
            .map_err(|error| self.failed("inspect the identity file", error))?;
        let content = client
            .read(broker, &file, 0, IDENTITY_BYTES_MAX as u32)
            .await
            .map_err(|error| self.failed("read the identity file", error))?;
        let bad = |problem: String| VolumeError::BadIdentity {
            volume: self.name.clone(),
            problem,
        };
        if !content.eof && content.data.len() >= IDENTITY_BYTES_MAX {
            return Err(bad("it is too long".into()));
        }
        let identity =
            Identity::from_json(&content.data).map_err(|error| bad(error.to_string()))?;
        Ok(Some(IdentityFile {
            file,
            uid: attributes.uid,
            identity,
        }))
    }

    /// Writes the identity file of a volume that has none. Of two clusters that try at once, the
    /// server lets one create the file.
    async fn write_identity(&self, volume_uuid: &str) -> Result<String> {
        let client = self.connect().await?.client;
        let broker = self.broker();
        let file = match self.read_identity(&client).await? {
            Some(IdentityFile {
                identity: Some(identity),
                ..
            }) => {
                self.check_owner(&identity)?;
                return Ok(identity.volume_uuid);
            }
            // The file's creator died before writing it. Each cluster has a random broker uid, so the owner shows that
            // this cluster made the attempt.
            Some(unfinished) if unfinished.uid == self.reference.broker_uid => unfinished.file,
            Some(_) => {
                return Err(VolumeError::BadIdentity {
                    volume: self.name.clone(),
                    problem: "it is empty and belongs to another user: if no cluster is being \
                              set up on this volume, delete it"
                        .into(),
                });
            }
            None => {
                let attributes = SetAttributes {
                    mode: Some(0o644),
                    ..SetAttributes::default()
                };
                client
                    .create(broker, client.root(), IDENTITY_FILE, attributes)
                    .await
                    .map_err(|error| self.failed("create the identity file", error))?
            }
        };
        let identity = Identity {
            cluster_id: self.reference.cluster_id.clone(),
            volume_uuid: volume_uuid.to_owned(),
        };
        write_all(
            &client,
            broker,
            &file,
            0,
            Bytes::from(identity.to_json()),
            Stable::FILE_SYNC,
        )
        .await
        .map_err(|error| self.failed("write the identity file", error))?;
        match self.read_identity(&client).await? {
            Some(IdentityFile {
                identity: Some(read),
                ..
            }) => {
                self.check_owner(&read)?;
                Ok(read.volume_uuid)
            }
            _ => Err(VolumeError::BadIdentity {
                volume: self.name.clone(),
                problem: "it cannot be read back".into(),
            }),
        }
    }

    async fn connection_pair(&self) -> Result<ConnectionPair> {
        Ok(ConnectionPair {
            volume: self.name.clone(),
            owner_side: self.client().await?,
            // A separate connection, as another node would have.
            holder_side: mount(&self.url, &self.dialer, CALL_TIMEOUT).await?,
            broker_uid: self.reference.broker_uid,
        })
    }

    /// Looks up a file. Handles are cached per connection.
    async fn find(&self, connected: &Connected, path: &DiskPath) -> Result<Option<FileHandle>> {
        let known = connected.handles.locked().get(path).cloned();
        if known.is_some() {
            return Ok(known);
        }
        match crate::disk::find(&connected.client, self.broker(), path).await {
            Ok(file) => {
                let mut handles = connected.handles.locked();
                if handles.len() >= HANDLES_MAX {
                    handles.clear();
                }
                handles.insert(path.clone(), file.clone());
                Ok(Some(file))
            }
            Err(error)
                if matches!(
                    error.status(),
                    Some(Status::NFS3ERR_NOENT | Status::NFS3ERR_NOTDIR)
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(self.failed(&format!("look up `{path}`"), error)),
        }
    }

    /// Returns a file and its current attributes. These calls are safe to repeat, so one retry here recovers from a
    /// stale handle or a dead connection.
    pub(super) async fn inspect(
        &self,
        path: &DiskPath,
    ) -> Result<Option<(Connected, FileHandle, Attributes)>> {
        let mut tries = 0;
        loop {
            tries += 1;
            let connected = self.ours().await?;
            let found = self.find(&connected, path).await;
            let error = match found {
                Ok(None) => return Ok(None),
                Ok(Some(file)) => match connected.client.getattr(self.broker(), &file).await {
                    Ok(attributes) => return Ok(Some((connected, file, attributes))),
                    Err(error) => self.failed(&format!("inspect `{path}`"), error),
                },
                Err(error) => error,
            };
            connected.handles.locked().remove(path);
            if tries == 2 {
                return Err(error);
            }
        }
    }

    pub(super) fn forget(&self, path: &DiskPath) {
        if let Ok(connected) = self.connected.try_lock()
            && let Some(connected) = connected.as_ref()
        {
            connected.handles.locked().remove(path);
        }
    }

    /// Lists the files in a directory that the broker owns.
    pub(super) async fn list_in(
        &self,
        client: &NfsClient,
        directory: &FileHandle,
    ) -> Result<Vec<(String, DiskStat)>> {
        let files = self.list_raw(client, directory, "").await?.into_iter();
        Ok(files
            .map(|(name, found)| (name, stat(&Attributes::from(found))))
            .collect())
    }

    /// Like [`Self::list_in`], with all attributes, for the names that start with `prefix`.
    pub(super) async fn list_raw(
        &self,
        client: &NfsClient,
        directory: &FileHandle,
        prefix: &str,
    ) -> Result<Vec<(String, fattr3)>> {
        let broker = self.broker();
        let (mut files, mut from) = (Vec::new(), Some(ListCursor::default()));
        while let Some(place) = from {
            // `.` and `..` do not count.
            if files.len() > LISTED_MAX + 2 {
                // Callers take a partial listing, and some a permanent error, for the absence of files.
                let why =
                    format!("a directory has more than {LISTED_MAX} files; delete or move some");
                let error = std::io::Error::other(Failure::Unavailable(why));
                return Err(VolumeError::from_io(&self.name, "list files", error));
            }
            let (entries, next) = client
                .list_raw(broker, directory, &place)
                .await
                .map_err(|error| self.failed("list files", error))?;
            // Stop at an empty page, or a faulty server could keep the listing running forever.
            from = next.filter(|_| !entries.is_empty());
            for (name, attributes) in entries {
                let Some(attributes) = attributes else {
                    continue;
                };
                if attributes.uid == self.reference.broker_uid && name.starts_with(prefix) {
                    files.push((name, attributes));
                }
            }
        }
        Ok(files)
    }

    /// Removes a file that may be gone already.
    pub(super) async fn remove(
        &self,
        client: &NfsClient,
        place: &FileHandle,
        name: &str,
        what: &str,
    ) -> Result<()> {
        match client.remove(self.broker(), place, name).await {
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => Ok(()),
            removed => removed.map_err(|error| self.failed(what, error)),
        }
    }
}

fn stat(attributes: &Attributes) -> DiskStat {
    DiskStat {
        size_bytes: attributes.size_bytes,
        uid: attributes.uid,
        gid: attributes.gid,
        mode: attributes.mode,
    }
}

struct IdentityFile {
    file: FileHandle,
    uid: u32,
    identity: Option<Identity>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nfs::scripted_server::ScriptedServer;
    use crate::store::Store;
    use crate::volume::VolumeAddress;

    fn reference(server: &ScriptedServer) -> VolumeRef {
        let url = VolumeAddress::Nfs(server.url());
        VolumeRef::parse(&url.to_string(), "", "cluster-one", 50_000).unwrap()
    }

    #[tokio::test]
    async fn a_listing_beyond_the_limit_fails() {
        let server = ScriptedServer::start(4096, 1).await;
        let volume = NfsVolume::new(server.url(), reference(&server), Dialer::default());
        let client = volume.connect().await.unwrap().client;
        let error = volume
            .list_in(&client, client.root())
            .await
            .map(drop)
            .unwrap_err();
        assert!(error.to_string().contains("more than 100000"), "{error}");
        assert!(!error.is_unsupported());
        let last = volume.list_raw(&client, client.root(), "100999").await;
        assert_eq!(last.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn unwritable_export_gives_advice() {
        for (status, advice) in [
            (Status::NFS3ERR_ROFS, "export or mount it read-write"),
            (Status::NFS3ERR_NOSPC, "free space"),
            (Status::NFS3ERR_DQUOT, "raise the quota"),
            (Status::NFS3ERR_ACCES, "chown 50000"),
            (Status::NFS3ERR_IO, "NFS3ERR_IO"),
        ] {
            let server = ScriptedServer::start(4096, 1).await;
            server.world().create_status = status;
            let store = Store::new(Dialer::default());
            let error = store
                .adopt(&reference(&server), "u")
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(advice), "{status}: {error}");
            assert!(error.contains(&server.url().to_string()), "{error}");
        }
    }

    #[tokio::test]
    async fn probe_detects_read_only_without_writing() {
        let server = ScriptedServer::start(4096, 1).await;
        let store = Store::new(Dialer::default());
        let probe = store.probe(&reference(&server)).await.unwrap();
        let room = (probe.size_bytes, probe.free_bytes);
        assert_eq!(
            (probe.identity, room, probe.writable),
            (None, (900, 300), true)
        );
        server.world().access = nfs3_types::nfs3::ACCESS3_LOOKUP;
        assert!(!store.probe(&reference(&server)).await.unwrap().writable);
        assert!(server.world().seen.is_empty());
        assert_eq!(server.world().setattrs, 0);
    }
}
