//! The client of the storage broker's `Files` service: private files on volumes, and bulk writes into new disks.

pub(crate) mod copies;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use cluster_model::{ClusterState, Snapshot, SnapshotKind, Token, Volume, VolumeKind};
use proto::broker as wire;
use proto::broker::broker_client::BrokerClient;
use proto::broker::files_client::FilesClient;
use proto::broker::write_file_request::Part;
use storage_disk::disk::DataRanges;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::resources::host::broker::{self, Broker, BrokerError};

/// The timeout of all calls except listings, disk reads and write streams.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest reply: a read of 8 MiB, or the names of 100,000 files.
const REPLY_BYTES_MAX: usize = 32 << 20;
/// The size of one read of a small file.
const SMALL_FILE_BYTES_MAX: u32 = 1 << 20;

/// Data to write, each chunk with its offset.
pub type Chunks = mpsc::Receiver<(u64, Bytes)>;

/// The files of one volume, as this node reaches them. A private path begins with a directory named `.baton-*`.
#[derive(Clone, Debug)]
pub struct VolumeFiles {
    broker: Broker,
    channel: Channel,
    volume: wire::Volume,
}

/// Whether the same request may succeed later.
pub fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::TimedOut | io::ErrorKind::ConnectionAborted
    )
}

fn to_error(status: Status) -> io::Error {
    let kind = match status.code() {
        Code::NotFound => io::ErrorKind::NotFound,
        Code::ResourceExhausted => io::ErrorKind::StorageFull,
        Code::PermissionDenied => io::ErrorKind::PermissionDenied,
        Code::DataLoss => io::ErrorKind::InvalidData,
        Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists => {
            io::ErrorKind::Other
        }
        _ => io::ErrorKind::ConnectionAborted,
    };
    io::Error::new(kind, status.message().to_owned())
}

impl VolumeFiles {
    /// The files of one of the cluster's volumes.
    pub fn new(broker: &Broker, state: &ClusterState, volume: &Volume) -> VolumeFiles {
        VolumeFiles::on(broker, broker::volume(state, volume, broker.relays()))
    }

    fn on(broker: &Broker, volume: wire::Volume) -> VolumeFiles {
        VolumeFiles {
            broker: broker.clone(),
            channel: proto::unix::channel(broker.socket()),
            volume,
        }
    }

    /// The files of another cluster's volume, accessed under that cluster's uid.
    ///
    /// # Errors
    /// If the URL is unreachable or was never a volume.
    pub async fn foreign(
        broker: &Broker,
        state: &ClusterState,
        url: &str,
    ) -> io::Result<VolumeFiles> {
        if VolumeKind::of(url) == VolumeKind::Lun {
            return Err(io::Error::other(
                "a LUN cannot be read by its address; if its cluster is permanently gone, add it as a volume to a cluster that was created with: clusterctl cluster init NAME --takes-over URL",
            ));
        }
        let cluster = state.cluster.as_ref();
        let request = wire::ProbeVolumeRequest {
            url: url.to_owned(),
            cluster_id: cluster.map(|it| it.id.clone()).unwrap_or_default(),
            broker_uid: cluster.map_or(0, |it| it.broker_uid),
            ..Default::default()
        };
        let probe = broker.probe_volume(request).await;
        let probe = probe.map_err(|error| io::Error::other(error.to_string()))?;
        if probe.owner_cluster_id.is_empty() {
            return Err(io::Error::other(match probe.error.as_str() {
                "" => format!("{url} is not a volume of any cluster"),
                error => error.to_owned(),
            }));
        }
        let volume = wire::Volume {
            url: url.to_owned(),
            cluster_id: probe.owner_cluster_id,
            broker_uid: probe.owner_uid,
            ..Default::default()
        };
        Ok(VolumeFiles::on(broker, volume))
    }

    /// The files of another cluster's SMB share or RBD pool, accessed with one of this cluster's accounts.
    pub(crate) async fn foreign_as(
        broker: &Broker,
        url: &str,
        account: wire::Account,
    ) -> io::Result<VolumeFiles> {
        let request = wire::SignInRequest {
            url: url.to_owned(),
            account: Some(account),
            writes: false,
        };
        let reply = broker.sign_in(request).await.map_err(io::Error::other)?;
        let probe = reply.probe.unwrap_or_default();
        if probe.owner_cluster_id.is_empty() {
            return Err(io::Error::other(format!(
                "{url} is not a volume of any cluster"
            )));
        }
        let volume = wire::Volume {
            url: url.to_owned(),
            cluster_id: probe.owner_cluster_id,
            relay: reply.relay,
            ..Default::default()
        };
        Ok(VolumeFiles::on(broker, volume))
    }

    fn file(&self, path: &str) -> wire::File {
        wire::File {
            volume: Some(self.volume.clone()),
            path: path.to_owned(),
        }
    }

    async fn ensure_broker(&self) -> io::Result<()> {
        let started = self.broker.ensure().await;
        started.map_err(|error| io::Error::new(io::ErrorKind::ConnectionAborted, error.to_string()))
    }

    async fn client(&self) -> io::Result<FilesClient<Channel>> {
        self.ensure_broker().await?;
        Ok(FilesClient::new(self.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX))
    }

    async fn disk_client(&self) -> io::Result<BrokerClient<Channel>> {
        self.ensure_broker().await?;
        Ok(BrokerClient::new(self.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX))
    }

    /// Lists the names and sizes in a private directory. One that does not exist is empty.
    ///
    /// # Errors
    /// If the storage fails, as for all of these. See [`is_transient`].
    pub async fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let mut client = self.client().await?;
        let listed = client.list(self.file(directory));
        let reply = self.long_call("list a directory", listed).await?;
        let entries = reply.entries.into_iter();
        Ok(entries.map(|it| (it.name, it.size_bytes)).collect())
    }

    /// Lists the names and versions in a private directory. An empty version is unknown.
    pub(crate) async fn versions(&self, directory: &str) -> io::Result<Vec<(String, String)>> {
        let mut client = self.client().await?;
        let listed = client.list(self.file(directory));
        let reply = self.long_call("list a directory", listed).await?;
        let entries = reply.entries.into_iter();
        Ok(entries.map(|it| (it.name, it.version)).collect())
    }

    /// Reads up to 8 MiB of a private file. The result is short only at the end of the file.
    pub async fn read(&self, path: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        let request = wire::ReadFileRequest {
            file: Some(self.file(path)),
            offset,
            length,
        };
        Ok(in_time(self.client().await?.read(request)).await?.data)
    }

    /// Reads a private file of up to 8 MiB.
    pub async fn read_small(&self, path: &str) -> io::Result<Bytes> {
        let data = self.read(path, 0, SMALL_FILE_BYTES_MAX).await?;
        if data.len() < SMALL_FILE_BYTES_MAX as usize {
            return Ok(data);
        }
        self.read(path, 0, storage_disk::store::files::READ_BYTES_MAX)
            .await
    }

    /// Replaces a private file with the chunks, and syncs it.
    pub async fn write(&self, path: &str, chunks: Chunks) -> io::Result<()> {
        self.stream(Part::File(self.file(path)), chunks).await
    }

    /// Atomically replaces a small private file.
    pub async fn replace(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.replace_via(path, &format!("{path}.new"), data).await
    }

    /// Atomically replaces a small private file, through a temporary one in the same directory.
    pub(crate) async fn replace_via(
        &self,
        path: &str,
        temporary: &str,
        data: Bytes,
    ) -> io::Result<()> {
        let (send, chunks) = mpsc::channel(1);
        let _ = send.try_send((0, data));
        drop(send);
        let written = tokio::time::timeout(CALL_TIMEOUT, self.write(temporary, chunks)).await;
        written.map_err(|_| timed_out())??;
        let name = path.rsplit('/').next().unwrap_or(path);
        self.rename(temporary, name).await
    }

    /// Renames a private file within its directory.
    pub async fn rename(&self, path: &str, new_name: &str) -> io::Result<()> {
        let request = wire::RenameFileRequest {
            file: Some(self.file(path)),
            new_name: new_name.to_owned(),
        };
        in_time(self.client().await?.rename(request))
            .await
            .map(drop)
    }

    /// Removes a private file, which may already be gone.
    pub async fn remove(&self, path: &str) -> io::Result<()> {
        let removed = in_time(self.client().await?.remove(self.file(path))).await;
        removed.map(drop)
    }

    /// Creates a blank disk under `token`, unless it exists.
    pub async fn create_disk(&self, path: &str, size_bytes: u64, token: Token) -> io::Result<()> {
        let request = wire::CreateDiskRequest {
            volume: Some(self.volume.clone()),
            path: path.to_owned(),
            size_bytes,
            token: token.0,
            ..Default::default()
        };
        let created = in_time(self.disk_client().await?.create_disk(request)).await;
        created.map(drop)
    }

    /// The space that a disk or snapshot file occupies.
    pub(crate) async fn used_bytes(&self, path: &str) -> io::Result<u64> {
        let request = wire::MeasureFilesRequest {
            files: vec![self.file(path)],
        };
        Ok(in_time(self.disk_client().await?.measure_files(request))
            .await?
            .used_bytes
            .iter()
            .sum())
    }

    /// The real size of a disk or snapshot file.
    pub async fn disk_bytes(&self, path: &str) -> io::Result<u64> {
        let request = wire::StatDisksRequest {
            files: vec![self.file(path)],
        };
        let reply = in_time(self.disk_client().await?.stat_disks(request)).await?;
        let stat = reply.stats.into_iter().next().unwrap_or_default();
        match (stat.found, stat.error.is_empty()) {
            (true, _) => Ok(stat.size_bytes),
            (false, true) => Err(to_error(Status::not_found(format!("{path} is missing")))),
            (false, false) => Err(to_error(Status::unavailable(stat.error))),
        }
    }

    /// Reads the next part of an idle disk or snapshot file, as the node with that uid.
    pub async fn read_disk(
        &self,
        (path, size_bytes): (&str, u64),
        uid: u32,
        offset: u64,
    ) -> io::Result<wire::ReadDiskReply> {
        self.read_vm_file((path, size_bytes), &[], uid, offset)
            .await
    }

    /// Like [`VolumeFiles::read_disk`], and skips the unused parts of a file that belongs to one of these snapshots.
    pub(crate) async fn read_vm_file(
        &self,
        (path, size_bytes): (&str, u64),
        snapshots: &[Snapshot],
        uid: u32,
        offset: u64,
    ) -> io::Result<wire::ReadDiskReply> {
        let contents = snapshots
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Contents);
        let mut files = contents.flat_map(|it| it.files.iter().zip(&it.disk_bytes));
        let listed = files.find(|(file, _)| file.path == path && file.size_bytes == size_bytes);
        let request = wire::ReadDiskRequest {
            snapshot_disk_bytes: listed.map_or(0, |(_, disk_bytes)| *disk_bytes),
            volume: Some(self.volume.clone()),
            path: path.to_owned(),
            uid,
            disk_bytes: size_bytes,
            offset,
            bytes_max: 8 << 20,
            ..Default::default()
        };
        let mut client = self.disk_client().await?;
        self.long_call("read a disk", client.read_disk(request))
            .await
    }

    async fn long_call<T>(
        &self,
        what: &'static str,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> io::Result<T> {
        let volume = Some(self.volume.clone());
        match self.broker.long_call(what, volume, |_| call).await {
            Ok(reply) => Ok(reply),
            Err(BrokerError::Refused { status, .. }) => Err(to_error(*status)),
            Err(_) => Err(timed_out()),
        }
    }

    /// Writes the chunks into a disk that no VM has, as the node with that uid, and flushes it.
    pub async fn write_disk(
        &self,
        (path, token): (&str, Token),
        uid: u32,
        chunks: Chunks,
    ) -> io::Result<()> {
        let disk = self.opened_disk((path, token), uid);
        self.stream(Part::Disk(disk), chunks).await
    }

    /// Records where a complete copy has data. A failure only makes later copies of it slower.
    ///
    /// Read the lease's `deadline_ns` first, and then check that the copy is still this node's.
    pub(crate) async fn save_allocation(
        &self,
        (path, token): (&str, Token),
        ranges: &DataRanges,
        deadline_ns: u64,
    ) {
        let request = wire::SaveAllocationRequest {
            file: Some(self.file(path)),
            token: token.0,
            ranges: ranges.encode(),
            deadline_ns,
        };
        let save = async { in_time(self.client().await?.save_allocation(request)).await };
        if let Err(error) = save.await {
            tracing::warn!(path, %error, "cannot store the allocation map");
        }
    }

    fn opened_disk(&self, (path, token): (&str, Token), uid: u32) -> wire::OpenedDisk {
        wire::OpenedDisk {
            file: Some(self.file(path)),
            uid,
            token: token.0,
        }
    }

    async fn stream(&self, target: Part, chunks: Chunks) -> io::Result<()> {
        let chunks = ReceiverStream::new(chunks)
            .map(|(offset, data)| Part::Chunk(wire::FileChunk { offset, data }));
        let parts = tokio_stream::once(target).chain(chunks);
        let requests = parts.map(|part| wire::WriteFileRequest { part: Some(part) });
        let written = self.client().await?.write(requests).await;
        written.map(drop).map_err(to_error)
    }
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the storage does not respond")
}

async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> io::Result<T> {
    let reply = tokio::time::timeout(CALL_TIMEOUT, call).await;
    let reply = reply.map_err(|_| timed_out())?;
    reply.map(Response::into_inner).map_err(to_error)
}
