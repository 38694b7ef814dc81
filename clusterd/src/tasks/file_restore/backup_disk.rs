//! A disk of a backup as a read-only [`Disk`], which the NBD server can export.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use storage_disk::disk::{
    Disk, DiskError, DiskState, DiskStatistics, DiskStatus, DrainError, Drained, RekeyError,
};
use tokio::sync::watch;
use vm_backup::DiskReader;

pub(super) struct BackupDisk {
    reader: DiskReader,
    status: watch::Sender<DiskStatus>,
}

impl BackupDisk {
    pub(super) fn new(reader: DiskReader) -> BackupDisk {
        let status = watch::Sender::new(DiskStatus {
            state: DiskState::Ready,
            token: Token::default(),
        });
        BackupDisk { reader, status }
    }
}

impl fmt::Debug for BackupDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupDisk").finish_non_exhaustive()
    }
}

fn read_only() -> DiskError {
    let reason = "a backup is read-only".into();
    DiskError::Failed { reason }
}

// A backup has no owner, so there is nothing to hold, drain or re-key.
#[async_trait]
impl Disk for BackupDisk {
    fn size_bytes(&self) -> u64 {
        self.reader.size_bytes()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let data = self.reader.read(offset, length.into()).await;
        data.map_err(|error| {
            tracing::warn!(%error, "cannot read a backup for a file-level restore");
            let reason = error.to_string();
            DiskError::Failed { reason }
        })
    }

    async fn write(&self, _: u64, _: Bytes) -> Result<(), DiskError> {
        Err(read_only())
    }

    async fn flush(&self) -> Result<(), DiskError> {
        Ok(())
    }

    fn hold(&self) {}

    fn release(&self) {}

    fn is_held(&self) -> bool {
        false
    }

    fn give_back(&self, _: bool) {}

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        false
    }

    async fn rekey(&self, _: Token, _: Duration) -> Result<(), RekeyError> {
        Err(read_only().into())
    }

    async fn drain(&self, _: Duration) -> Result<Drained, DrainError> {
        Ok(Drained)
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics::default()
    }
}
