//! Reads one disk of a backup that is on a volume.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use storage_disk::store::files::PrivatePath;
use storage_disk::store::{Store, VolumeError, VolumeRef};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use vm_backup::{BackupError, Directory, DiskBackup, Repository};

use crate::parse::to_status;

/// The next part of a disk that is being copied.
pub(crate) enum Part {
    /// Data at an offset. An empty chunk only advances the position.
    Chunk(u64, Bytes),
    /// The source is complete and verified.
    End,
}

/// The private directory that holds a VM's backups.
pub(crate) struct BackupDirectory {
    pub(crate) store: Arc<Store>,
    pub(crate) volume: VolumeRef,
    pub(crate) path: PrivatePath,
}

/// Sends the disk in batches, until its end, an error, or the loss of the receiver. `report` receives the position.
pub(crate) async fn read(
    directory: BackupDirectory,
    disk: DiskBackup,
    batches: mpsc::Sender<Vec<Result<Part, Status>>>,
    mut report: impl FnMut(u64),
) {
    let repository = Repository::new(directory);
    let read = async {
        let mut chain = repository.open(&disk).await?;
        while let Some(extents) = repository.read_next(&mut chain).await? {
            report(chain.position());
            let chunks = extents.into_iter().map(|it| (it.offset, it.data));
            let chunks = chunks.chain([(chain.position(), Bytes::new())]);
            let batch = chunks.map(|(offset, data)| Ok(Part::Chunk(offset, data)));
            let batch: Vec<_> = batch.collect();
            if batches.send(batch).await.is_err() {
                break;
            }
        }
        Ok(Part::End)
    };
    let last = read.await.map_err(status_of);
    let _ = batches.send(vec![last]).await;
}

fn status_of(error: BackupError) -> Status {
    let code = match &error {
        BackupError::Io { source, .. } => {
            let cause = source
                .get_ref()
                .and_then(|it| it.downcast_ref::<StorageError>());
            cause.map_or(Code::InvalidArgument, |cause| cause.0.code())
        }
        _ => Code::DataLoss,
    };
    Status::new(code, error.to_string())
}

/// Carries the status of a storage error through the [`Directory`] interface.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message())]
struct StorageError(Status);

fn io_error(error: VolumeError) -> io::Error {
    let status = to_status(error);
    let kind = match status.code() {
        Code::NotFound => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, StorageError(status))
}

impl BackupDirectory {
    fn file(&self, name: &str) -> io::Result<PrivatePath> {
        PrivatePath::parse(&format!("{}/{name}", self.path)).map_err(io::Error::other)
    }
}

#[async_trait]
impl Directory for BackupDirectory {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let files = self.store.list_files(&self.volume, &self.path).await;
        files.map_err(io_error)
    }

    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        let file = self.file(name)?;
        let data = self.store.read_file(&self.volume, &file, offset, length);
        data.await.map_err(io_error)
    }

    async fn write(&self, name: &str, chunks: mpsc::Receiver<(u64, Bytes)>) -> io::Result<()> {
        let (file, chunks) = (self.file(name)?, ReceiverStream::new(chunks));
        let written = self.store.write_file(&self.volume, &file, chunks).await;
        written.map_err(io_error)
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.file(from)?, self.file(to)?);
        let renamed = self.store.rename_file(&self.volume, &from, &to).await;
        renamed.map_err(io_error)
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let file = self.file(name)?;
        let removed = self.store.remove_file(&self.volume, &file).await;
        removed.map_err(io_error)
    }
}
