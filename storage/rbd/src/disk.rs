//! An open disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use session_store::{File, Result, StoreError};

use crate::connection::Connection;
use crate::lock::{Held, Writer};
use crate::reader::{Reader, may_lack_objects};
use crate::{catalog, removal};

/// librbd sends all of a request's objects at once, and counts its bytes in an `int`.
const ZERO_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Disk {
    connection: Arc<Connection>,
    name: String,
    id: String,
    reader: Reader,
    writer: Option<Writer>,
    held: Option<Held>,
    /// Valid while the lock is held.
    size_bytes: AtomicU64,
    growing: tokio::sync::Mutex<()>,
}

impl Disk {
    pub(crate) async fn open(
        connection: &Arc<Connection>,
        name: &str,
        may_lock: bool,
    ) -> Result<Disk> {
        let id = catalog::find(connection, name).await?;
        let reader = Reader::new(connection, &id);
        let writer = if may_lock {
            Some(Writer::open(connection, &id).await?)
        } else {
            reader.open_now().await.map(|()| None)?
        };
        Ok(Disk {
            connection: connection.clone(),
            name: name.to_owned(),
            id,
            reader,
            writer,
            held: None,
            size_bytes: AtomicU64::new(0),
            growing: tokio::sync::Mutex::default(),
        })
    }

    fn locked(&self) -> Result<(&Writer, &Held)> {
        self.connection.ensure_open()?;
        let locked = self.writer.as_ref().zip(self.held.as_ref());
        locked.ok_or_else(|| StoreError::Lost(format!("the disk {} is not locked", self.name)))
    }

    /// librbd would silently drop the part beyond the end.
    fn check_range(&self, offset: u64, length: u64) -> Result<Range<u64>> {
        let size_bytes = self.size_bytes.load(Ordering::Acquire);
        let end = offset.checked_add(length).filter(|end| *end <= size_bytes);
        end.map(|end| offset..end).ok_or_else(|| {
            StoreError::Invalid(format!(
                "{length} bytes at offset {offset} exceed the disk's {size_bytes} bytes"
            ))
        })
    }

    async fn hide(&self) -> Result<String> {
        let (connection, (writer, held)) = (&self.connection, self.locked()?);
        let name = connection
            .query(catalog::name_of(&connection.client, &self.id))
            .await?;
        let name = name.ok_or(StoreError::NotFound)?;
        removal::check_removable(connection, &name, &self.id).await?;
        writer.confirm(held).await?;
        removal::hide(connection, &name, &self.id).await
    }
}

#[async_trait]
impl File for Disk {
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        let Some((writer, held)) = self.writer.as_ref().zip(self.held.as_ref()) else {
            return self.reader.read(offset, length).await;
        };
        let available = self
            .size_bytes
            .load(Ordering::Acquire)
            .saturating_sub(offset);
        let data = match available.min(length.into()) {
            0 => Bytes::new(),
            length => {
                self.connection
                    .read(writer.image.read(offset, length as usize))
                    .await?
            }
        };
        // librbd answers for a hole from its copy of the object map, also after an eviction that it has not noticed.
        if may_lack_objects(&held.geometry, offset, &data) {
            writer.confirm(held).await?;
        }
        Ok(data)
    }

    async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        self.reader.next_data(offset).await
    }

    async fn lock(&mut self, token: u32) -> Result<()> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            absent => absent.insert(Writer::open(&self.connection, &self.id).await?),
        };
        let held = match self.held.take() {
            Some(mut held) => match writer.raise_token(&mut held, token).await {
                Ok(()) => held,
                Err(error) => return writer.unlock(held).await.and(Err(error)),
            },
            None => {
                let held = writer.lock(&self.name, token).await?;
                *self.size_bytes.get_mut() = held.geometry.size_bytes;
                held
            }
        };
        self.held = Some(held);
        Ok(())
    }

    async fn unlock(&mut self) -> Result<()> {
        match self.writer.as_ref().zip(self.held.take()) {
            Some((writer, held)) => writer.unlock(held).await,
            None => Ok(()),
        }
    }

    fn needs_flush(&self) -> bool {
        false
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        let (writer, _) = self.locked()?;
        if self.check_range(offset, data.len() as u64)?.is_empty() {
            return Ok(());
        }
        self.connection
            .write(writer.image.write(offset, data))
            .await
    }

    async fn zero(&self, offset: u64, length: u64) -> Result<()> {
        let (writer, held) = self.locked()?;
        let mut rest = self.check_range(offset, length)?;
        while !rest.is_empty() {
            // Aligned pieces cover whole objects, which are then deleted.
            let length = (ZERO_BYTES_MAX - rest.start % ZERO_BYTES_MAX).min(rest.end - rest.start);
            self.connection
                .write(writer.image.write_zeroes(rest.start, length as usize))
                .await?;
            rest.start += length;
        }
        // librbd skips what its object map shows as holes, so no OSD may have seen the request.
        writer.confirm(held).await
    }

    async fn flush(&self) -> Result<()> {
        self.locked().map(drop)
    }

    async fn grow(&self, size_bytes: u64) -> Result<()> {
        let (writer, _) = self.locked()?;
        let _growing = self.growing.lock().await;
        if size_bytes > self.size_bytes.load(Ordering::Acquire) {
            writer.resize(size_bytes, false).await?;
            self.size_bytes.store(size_bytes, Ordering::Release);
        }
        Ok(())
    }

    async fn remove(mut self: Box<Self>) -> Result<()> {
        let hidden = self.hide().await;
        let unlocked = self.unlock().await;
        let hidden = hidden?;
        if let (
            Ok(()),
            Some(Writer {
                connection, image, ..
            }),
        ) = (unlocked, self.writer.take())
        {
            let deletion = host_util::spawn(async move {
                // Our own watch would prevent the deletion.
                image.close().await;
                let _ = removal::delete(&connection, hidden).await;
            });
            removal::wait_briefly([deletion]).await;
        }
        Ok(())
    }
}

impl Drop for Disk {
    /// Closing the image would release the lock too, but the next holder would then fence this session.
    fn drop(&mut self) {
        let Some((writer, held)) = self.writer.take().zip(self.held.take()) else {
            return;
        };
        let releasing = self.connection.releasing.clone().try_read_owned();
        self.connection.runtime.spawn(async move {
            let drained = writer.connection.write(writer.image.flush()).await;
            if let Err(error) = async {
                drained?;
                writer.unlock(held).await
            }
            .await
            {
                tracing::debug!(%error, "cannot unlock a dropped disk");
            }
            drop(releasing);
        });
    }
}
