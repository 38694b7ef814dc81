//! Writes and reads the heartbeats of nodes. They have their own connections, so that a timeout cannot break a claim.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use host_util::lock::MutexExt;

use super::files::{DIRECTORY_MODE, FILE_MODE};
use super::{Store, VolumeRef};
use crate::disk::dial_broker;
use crate::fence::write_all;
use crate::heartbeat::{DIRECTORY, HEARTBEAT_BYTES, HeartbeatSlot};
use crate::lun::connection::Connection;
use crate::lun::wire::{Failure, Request};
use crate::nfs::client::SetAttributes;
use crate::nfs::{Credential, FileHandle, NfsClient, NfsError, Stable, Status, mount};
use crate::on_demand::OnDemand;
use crate::volume::{NfsUrl, VolumeAddress};

/// The silence after which a connection is replaced.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which a writer looks its file up again. Some servers accept writes to a deleted file.
const HANDLE_LIFE: Duration = Duration::from_secs(3);

type Result<T> = std::result::Result<T, HeartbeatError>;
type NfsResult<T> = std::result::Result<T, NfsError>;

/// A failure to write or read a heartbeat.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HeartbeatError {
    #[error("the volume cannot store heartbeats")]
    Unsupported,
    #[error("a heartbeat must have {HEARTBEAT_BYTES} bytes, not {0}")]
    Length(usize),
    #[error("{0}")]
    Unreachable(String),
    #[error(transparent)]
    Nfs(#[from] NfsError),
    #[error(transparent)]
    Broker(#[from] Failure),
}

#[derive(Debug, Default)]
pub(super) struct Connections {
    exports: OnDemand<VolumeRef, Export>,
    brokers: OnDemand<VolumeRef, Connection>,
}

#[derive(Debug)]
struct Export {
    client: NfsClient,
    broker: Credential,
    /// The slot that was written last, its file, and the time of that file's lookup.
    written: Mutex<Option<(HeartbeatSlot, FileHandle, Instant)>>,
}

impl Store {
    /// Overwrites a heartbeat. Other hosts can read it on return, but it need not survive a crash of the storage.
    pub async fn write_heartbeat(
        &self,
        volume: &VolumeRef,
        slot: HeartbeatSlot,
        data: Bytes,
    ) -> Result<()> {
        if data.len() != HEARTBEAT_BYTES as usize {
            return Err(HeartbeatError::Length(data.len()));
        }
        match &volume.url {
            VolumeAddress::Nfs(url) => {
                Ok(self.export(volume, url).await?.write(slot, data).await?)
            }
            VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {
                Err(HeartbeatError::Unsupported)
            }
            VolumeAddress::Session(_) | VolumeAddress::Lun(_) => {
                let written = self.ask_broker(volume, Request::WriteHeartbeat(slot), data);
                written.await.map(drop)
            }
        }
    }

    /// Reads a heartbeat from the storage. Returns `None` if the slot has never been written.
    pub async fn read_heartbeat(
        &self,
        volume: &VolumeRef,
        slot: HeartbeatSlot,
    ) -> Result<Option<Bytes>> {
        let data = match &volume.url {
            VolumeAddress::Nfs(url) => self.export(volume, url).await?.read(&slot).await?,
            VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {
                return Err(HeartbeatError::Unsupported);
            }
            VolumeAddress::Session(_) | VolumeAddress::Lun(_) => {
                let read = self.ask_broker(volume, Request::ReadHeartbeat(slot), Bytes::new());
                read.await?
            }
        };
        match data.len() {
            _ if data.iter().all(|byte| *byte == 0) => Ok(None),
            length if length == HEARTBEAT_BYTES as usize => Ok(Some(data)),
            length => Err(HeartbeatError::Length(length)),
        }
    }

    async fn ask_broker(&self, volume: &VolumeRef, request: Request, data: Bytes) -> Result<Bytes> {
        let (dialer, relay) = (self.dialer.clone(), volume.relay.clone());
        let connect = async move {
            let dialed = dial_broker(&dialer, relay.as_ref(), CALL_TIMEOUT).await;
            dialed.map_err(|failure| failure.to_string())
        };
        let brokers = &self.heartbeats.brokers;
        let connection = brokers.get(volume, Connection::is_open, connect).await;
        let connection = connection.map_err(HeartbeatError::Unreachable)?;
        let reply = connection.call(request, data).await;
        Ok(reply.map_err(Failure::from)?.1)
    }

    async fn export(&self, volume: &VolumeRef, url: &NfsUrl) -> Result<Arc<Export>> {
        let (known, url) = (self.open_export(volume, url), url.clone());
        let dialer = self.dialer.with_tls(volume.tls.clone());
        let dialer = dialer.through(volume.relay.clone());
        let connect = async move {
            // This checks the volume's identity.
            known.client().await.map_err(|error| error.to_string())?;
            let client = mount(&url, &dialer, CALL_TIMEOUT).await;
            Ok(Export {
                client: client.map_err(|error| error.to_string())?,
                broker: known.broker(),
                written: Mutex::default(),
            })
        };
        let is_open = |it: &Export| !it.client.connection().is_closed();
        let export = self.heartbeats.exports.get(volume, is_open, connect).await;
        export.map_err(HeartbeatError::Unreachable)
    }
}

impl Export {
    async fn write(&self, slot: HeartbeatSlot, data: Bytes) -> NfsResult<()> {
        let (client, broker, offset) = (&self.client, self.broker, slot.offset());
        let known = self.written.locked().clone();
        let known = known.filter(|(known, _, at)| *known == slot && at.elapsed() < HANDLE_LIFE);
        if let Some((_, file, _)) = known {
            let written = write_all(
                client,
                broker,
                &file,
                offset,
                data.clone(),
                Stable::UNSTABLE,
            );
            match written.await {
                Err(error) if error.status().is_some() => {}
                written => return written,
            }
        }
        let file = match self.find(&slot).await? {
            Some(file) => file,
            None => self.create(&slot).await?,
        };
        *self.written.locked() = Some((slot, file.clone(), Instant::now()));
        write_all(client, broker, &file, offset, data, Stable::UNSTABLE).await
    }

    async fn read(&self, slot: &HeartbeatSlot) -> NfsResult<Bytes> {
        let Some(file) = self.find(slot).await? else {
            return Ok(Bytes::new());
        };
        let (client, broker) = (&self.client, self.broker);
        let read = client.read(broker, &file, slot.offset(), HEARTBEAT_BYTES);
        Ok(read.await?.data)
    }

    async fn find(&self, slot: &HeartbeatSlot) -> NfsResult<Option<FileHandle>> {
        let (client, broker) = (&self.client, self.broker);
        let found = async {
            let directory = client.lookup(broker, client.root(), DIRECTORY).await?;
            client.lookup(broker, &directory, &slot.cluster).await
        };
        match found.await {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => Ok(None),
            // The next connection may get a new root handle, or a reserved port.
            Err(error) => {
                client.connection().close(&error.to_string());
                Err(error)
            }
        }
    }

    /// Other nodes may be creating the same directory and file.
    async fn create(&self, slot: &HeartbeatSlot) -> NfsResult<FileHandle> {
        let (client, broker, root) = (&self.client, self.broker, self.client.root());
        let exists = |error: &NfsError| error.status() == Some(Status::NFS3ERR_EXIST);
        let directory = match client.mkdir(broker, root, DIRECTORY, DIRECTORY_MODE).await {
            Err(error) if exists(&error) => client.lookup(broker, root, DIRECTORY).await?,
            created => created?,
        };
        let attributes = SetAttributes {
            mode: Some(FILE_MODE),
            ..SetAttributes::default()
        };
        let name = &slot.cluster;
        match client.create(broker, &directory, name, attributes).await {
            Err(error) if exists(&error) => client.lookup(broker, &directory, name).await,
            created => created,
        }
    }
}
