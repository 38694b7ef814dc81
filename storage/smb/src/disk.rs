//! An open disk.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use session_store::{File, Result, StoreError};
use tokio::sync::Mutex;

use crate::handle::Handle;
use crate::layout::SharePath;
use crate::lock::DiskLock;
use crate::request::Mode;
use crate::tree::Tree;

pub(crate) struct Disk {
    /// Keeps the file readable after another session has deleted it.
    reader: Handle,
    lock: Option<DiskLock>,
    /// Without it, the smaller of two overlapping extensions could shorten the disk.
    growing: Mutex<()>,
}

impl Disk {
    pub(crate) async fn open(tree: &Arc<Tree>, path: &SharePath) -> Result<Disk> {
        Ok(Disk {
            reader: Handle::open(tree, path, Mode::Read).await?,
            lock: None,
            growing: Mutex::default(),
        })
    }

    /// Prefers the lock's handle, so that a read notices if the server has closed it.
    fn readable(&self) -> &Handle {
        self.lock.as_ref().map_or(&self.reader, |it| &it.data)
    }

    fn writable(&self) -> Result<&Handle> {
        let lock = self.lock.as_ref().ok_or_else(|| self.not_locked())?;
        Ok(&lock.data)
    }

    fn not_locked(&self) -> StoreError {
        StoreError::Invalid(format!("`{}` is not locked", self.reader.path.as_str()))
    }
}

#[async_trait]
impl File for Disk {
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        self.readable().read(offset, length).await
    }

    async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        self.readable().next_data(offset).await
    }

    async fn lock(&mut self, token: u32) -> Result<()> {
        self.lock = Some(match self.lock.take() {
            Some(lock) => lock.raise(token).await?,
            None => DiskLock::take(&self.reader, token).await?,
        });
        Ok(())
    }

    async fn unlock(&mut self) -> Result<()> {
        match self.lock.take() {
            Some(lock) => lock.release().await,
            None => Ok(()),
        }
    }

    fn needs_flush(&self) -> bool {
        true
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        self.writable()?.write(offset, data).await
    }

    async fn zero(&self, offset: u64, length: u64) -> Result<()> {
        self.writable()?.zero(offset, length).await
    }

    async fn flush(&self) -> Result<()> {
        self.writable()?.flush().await
    }

    async fn grow(&self, size_bytes: u64) -> Result<()> {
        let data = self.writable()?;
        let _growing = self.growing.lock().await;
        if data.size().await? < size_bytes {
            data.set_size(size_bytes).await?;
        }
        data.flush().await
    }

    async fn remove(mut self: Box<Self>) -> Result<()> {
        let lock = self.lock.take().ok_or_else(|| self.not_locked())?;
        self.reader.close().await?;
        lock.remove().await
    }
}
