//! An open private file, and the draft of one.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use host_util::lock::MutexExt;
use session_store::{Draft, File, Result, StoreError};

use crate::chunks::{Chunks, pieces};
use crate::connection::{Connection, random_id, uninterrupted};
use crate::index::{self, Entry};
use crate::registry;

pub(crate) struct PrivateFile {
    pub(crate) chunks: Chunks,
    pub(crate) size_bytes: u64,
}

pub(crate) struct PrivateDraft {
    chunks: Chunks,
    announced: Mutex<HashSet<u64>>,
    is_published: bool,
}

impl PrivateFile {
    pub(crate) async fn open(connection: &Arc<Connection>, name: &str) -> Result<PrivateFile> {
        let entry = index::get(connection, name)
            .await?
            .ok_or(StoreError::NotFound)?;
        Ok(PrivateFile {
            chunks: Chunks::new(connection, &entry.id),
            size_bytes: entry.size_bytes,
        })
    }
}

#[async_trait]
impl File for PrivateFile {
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        let length = self.size_bytes.saturating_sub(offset).min(length.into());
        self.chunks.read(offset, length as usize).await
    }

    async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        self.chunks.next_data(offset..self.size_bytes).await
    }

    async fn lock(&mut self, _token: u32) -> Result<()> {
        Err(immutable())
    }

    async fn unlock(&mut self) -> Result<()> {
        Ok(())
    }

    fn needs_flush(&self) -> bool {
        false
    }

    async fn write(&self, _offset: u64, _data: Bytes) -> Result<()> {
        Err(immutable())
    }

    async fn zero(&self, _offset: u64, _length: u64) -> Result<()> {
        Err(immutable())
    }

    async fn flush(&self) -> Result<()> {
        Err(immutable())
    }

    async fn grow(&self, _size_bytes: u64) -> Result<()> {
        Err(immutable())
    }

    async fn remove(self: Box<Self>) -> Result<()> {
        Err(immutable())
    }
}

fn immutable() -> StoreError {
    StoreError::Invalid("a private file cannot be locked or changed".into())
}

impl PrivateDraft {
    pub(crate) async fn create(connection: Arc<Connection>) -> Result<PrivateDraft> {
        registry::register(&connection).await?;
        let chunks = Chunks::new(&connection, &random_id());
        index::add_draft(&connection, &chunks.id).await?;
        let draft = PrivateDraft {
            chunks,
            announced: Mutex::default(),
            is_published: false,
        };
        draft.chunks.create().await?;
        Ok(draft)
    }
}

#[async_trait]
impl Draft for PrivateDraft {
    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        if offset.checked_add(data.len() as u64).is_none() {
            return Err(StoreError::Invalid(format!(
                "the offset {offset} is too large"
            )));
        }
        for piece in pieces(offset, data.len()) {
            if !self.announced.locked().contains(&piece.chunk) {
                self.chunks.announce(piece.chunk).await?;
                self.announced.locked().insert(piece.chunk);
            }
            self.chunks
                .write(piece.chunk, piece.offset, &data[piece.within])
                .await?;
        }
        Ok(())
    }

    async fn publish(
        mut self: Box<Self>,
        name: &str,
        size_bytes: u64,
        replace: bool,
    ) -> Result<()> {
        let (name, entry) = (
            name.to_owned(),
            Entry {
                id: self.chunks.id.clone(),
                size_bytes,
            },
        );
        uninterrupted(async move {
            index::publish(&self.chunks.connection, &name, &entry, replace).await?;
            self.is_published = true;
            Ok(())
        })
        .await
    }
}

impl Drop for PrivateDraft {
    fn drop(&mut self) {
        let Chunks { connection, id } = &self.chunks;
        if !self.is_published {
            index::discard(connection, id, &connection.id);
        }
    }
}
