//! The contents of a private file, as RADOS objects.
//!
//! `baton_data.ID.NUMBER` holds one chunk. The omap of the manifest `baton_data.ID` lists each chunk before it is
//! written, so a sparse file is searched and deleted without asking for its holes. A deletion first marks the manifest;
//! a reader that misses a chunk trusts the hole only if the manifest is still unmarked afterwards.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use session_store::Result;

use crate::connection::Connection;
use crate::ffi::{Answer, Change, Errno, optional};
use crate::reader::first_run;

/// The same as RBD's default object size.
const CHUNK_BYTES: u64 = 4 << 20;
const CHUNK_PREFIX: &str = "chunk.";
const DELETED_KEY: &str = "deleted";
/// The same order as librbd's `rbd_concurrent_management_ops`.
const PARALLEL_DELETIONS: usize = 16;

#[derive(Clone)]
pub(crate) struct Chunks {
    pub(crate) connection: Arc<Connection>,
    pub(crate) id: String,
}

/// The part of a request that lies in one chunk.
pub(crate) struct Piece {
    pub(crate) chunk: u64,
    pub(crate) offset: u64,
    /// Its place in the request's buffer.
    pub(crate) within: Range<usize>,
}

pub(crate) fn pieces(offset: u64, length: usize) -> impl Iterator<Item = Piece> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let position = offset + done as u64;
        let (chunk, offset) = (position / CHUNK_BYTES, position % CHUNK_BYTES);
        let within = done..length.min(done + (CHUNK_BYTES - offset) as usize);
        done = within.end;
        (!within.is_empty()).then_some(Piece {
            chunk,
            offset,
            within,
        })
    })
}

impl Chunks {
    pub(crate) fn new(connection: &Arc<Connection>, id: &str) -> Chunks {
        Chunks {
            connection: connection.clone(),
            id: id.to_owned(),
        }
    }

    pub(crate) async fn create(&self) -> Result<()> {
        self.connection
            .change(
                self.connection
                    .client
                    .update(&self.manifest(), &[Change::Create]),
            )
            .await
            .map(drop)
    }

    /// Lists a chunk in the manifest.
    pub(crate) async fn announce(&self, chunk: u64) -> Result<()> {
        let key = chunk_key(chunk);
        let changes = [Change::RequireObject, Change::Set(&key, b"")];
        self.connection
            .write(self.connection.client.update(&self.manifest(), &changes))
            .await
            .map(drop)
    }

    /// Writes to a chunk that has been announced.
    pub(crate) async fn write(&self, chunk: u64, offset: u64, data: &[u8]) -> Result<()> {
        let changes = [Change::Write(offset, data)];
        self.connection
            .write(self.connection.client.update(&self.object(chunk), &changes))
            .await
            .map(drop)
    }

    pub(crate) async fn read(&self, offset: u64, length: usize) -> Result<Bytes> {
        let reads = pieces(offset, length).map(|piece| async move {
            let object = self.object(piece.chunk);
            let data = optional(
                self.connection
                    .client
                    .read(&object, piece.offset, piece.within.len())
                    .await,
            )?;
            Ok((piece.within.end, data))
        });
        let parts = self.connection.read(try_join_all(reads)).await?;
        if parts.iter().any(|(_, data)| data.is_none()) {
            self.connection.read(self.require_intact()).await?;
        }
        let mut buffer = Vec::new();
        for (end, data) in parts {
            match data {
                Some(data) if buffer.is_empty() => buffer = data,
                data => buffer.extend(data.unwrap_or_default()),
            }
            buffer.resize(end, 0);
        }
        Ok(buffer.into())
    }

    /// Returns the first run of chunks within `window`.
    pub(crate) async fn next_data(&self, window: Range<u64>) -> Result<Option<Range<u64>>> {
        let previous = (window.start / CHUNK_BYTES).checked_sub(1);
        let (manifest, after) = (self.manifest(), previous.map(chunk_key).unwrap_or_default());
        // The manifest keeps all its entries until it is deleted, so a page that can be read is complete.
        let (page, _) = self
            .connection
            .query(self.connection.client.page(&manifest, CHUNK_PREFIX, &after))
            .await?;
        let chunks = page
            .keys()
            .filter_map(|key| parse_number(key.strip_prefix(CHUNK_PREFIX)?));
        Ok(first_run(
            chunks.map(|it| it * CHUNK_BYTES..(it + 1).saturating_mul(CHUNK_BYTES)),
            window,
        ))
    }

    /// Counts whole chunks.
    pub(crate) async fn used_bytes(&self) -> Result<u64> {
        Ok(self.list().await?.len() as u64 * CHUNK_BYTES)
    }

    /// Deletes all objects. It can be repeated after an interruption.
    pub(crate) async fn delete(&self) -> Result<()> {
        self.change_if_present(self.manifest(), Change::Set(DELETED_KEY, b"1"))
            .await?;
        let removals = stream::iter(self.list().await?)
            .map(|it| self.change_if_present(self.object(it), Change::Remove));
        removals
            .buffer_unordered(PARALLEL_DELETIONS)
            .try_collect::<()>()
            .await?;
        self.change_if_present(self.manifest(), Change::Remove)
            .await
    }

    /// No deadline applies, because a late deletion does no harm and should not end the session.
    async fn change_if_present(&self, object: String, change: Change<'static>) -> Result<()> {
        let changed = async {
            optional(
                self.connection
                    .client
                    .update(&object, &[Change::RequireObject, change])
                    .await,
            )
        };
        self.connection.write(changed).await.map(drop)
    }

    async fn require_intact(&self) -> Answer<()> {
        match self
            .connection
            .client
            .value(&self.manifest(), DELETED_KEY)
            .await?
        {
            Some(_) => Err(Errno::NOT_FOUND),
            None => Ok(()),
        }
    }

    async fn list(&self) -> Result<Vec<u64>> {
        let entries = self
            .connection
            .entries(&self.manifest(), CHUNK_PREFIX)
            .await?;
        Ok(entries.keys().filter_map(|it| parse_number(it)).collect())
    }

    fn manifest(&self) -> String {
        format!("baton_data.{}", self.id)
    }

    fn object(&self, chunk: u64) -> String {
        format!("baton_data.{}.{chunk:016x}", self.id)
    }
}

fn chunk_key(chunk: u64) -> String {
    format!("{CHUNK_PREFIX}{chunk:016x}")
}

fn parse_number(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
