//! The file that holds a disk's fencing token, called its sidecar.
//!
//! The sidecar is part of the lock, so it cannot be replaced by a rename. It is overwritten with one write that lies
//! within one sector and keeps the file's size.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use session_store::{Result, StoreError};
use smb2::msg::create_context::CreateContext;

use crate::compound::Step;
use crate::contents::read_data;
use crate::handle::{Handle, visit};
use crate::layout::SharePath;
use crate::request::{self, Mode};
use crate::status::found;
use crate::tree::Tree;

/// A record is padded with spaces to this length, which fits every token.
const RECORD_BYTES: usize = 32;
/// The largest record that is read.
const RECORD_BYTES_MAX: u32 = 4096;

#[derive(Serialize, Deserialize)]
struct Record {
    token: u32,
}

/// Reads a disk's token without a lock. Returns `None` if it has none.
pub(crate) async fn read(tree: &Arc<Tree>, disk: &SharePath) -> Result<Option<u32>> {
    let path = disk.sidecar();
    let request = Step::read(0, RECORD_BYTES_MAX);
    match found(visit(tree, &path, Mode::Read, Some(request)).await)? {
        Some((_, reply)) => parse(&path, &read_data(tree, &path, reply)?),
        None => Ok(None),
    }
}

/// A sidecar that is open exclusively.
pub(crate) struct Sidecar {
    pub(crate) handle: Handle,
    content: Bytes,
}

impl Sidecar {
    /// Opens or creates the sidecar, and reads it.
    pub(crate) async fn open(
        marker: &Arc<Handle>,
        disk: &SharePath,
        contexts: &[CreateContext],
    ) -> Result<Sidecar> {
        let (tree, path) = (&marker.tree, disk.sidecar());
        let create = request::create(&path, Mode::ExclusiveOrNew, contexts);
        let steps = vec![Step::read(0, RECORD_BYTES_MAX)];
        let opening = Handle::open_with(tree, &path, create, steps, Some(marker.clone()));
        let (handle, mut replies) = opening.await?;
        match read_data(tree, &path, replies.remove(0)) {
            Ok(content) => Ok(Sidecar { handle, content }),
            Err(error) => handle.close().await.and(Err(error)),
        }
    }

    pub(crate) fn token(&self) -> Result<Option<u32>> {
        parse(&self.handle.path, &self.content)
    }

    /// Durably stores `token`.
    pub(crate) async fn store(&mut self, token: u32) -> Result<()> {
        // A directory volume does not pad its records. A longer token must not appear before the size that it needs.
        if (1..RECORD_BYTES).contains(&self.content.len()) {
            self.overwrite(self.content.to_vec()).await?;
        }
        let record = serde_json::to_vec(&Record { token }).expect("a number serializes");
        self.overwrite(record).await
    }

    /// Closes the sidecar. If it has never had a token, it is deleted, because a directory volume could not parse it.
    pub(crate) async fn close(self) -> Result<()> {
        if self.content.is_empty() {
            let request = request::set_delete_on_close(self.handle.id, true);
            self.handle.send(request).await?;
        }
        self.handle.close().await
    }

    /// Puts back what [`Sidecar::token`] returned earlier.
    pub(crate) async fn restore(&mut self, token: Option<u32>) -> Result<()> {
        match token {
            Some(token) => self.store(token).await,
            None => {
                self.content.clear();
                self.handle.set_size(0).await
            }
        }
    }

    async fn overwrite(&mut self, mut record: Vec<u8>) -> Result<()> {
        record.resize(self.content.len().max(RECORD_BYTES), b' ');
        // An unchanged record is flushed too, because its writer may have ended before its flush.
        if record != self.content {
            let record = Bytes::from(record);
            self.handle.write(0, record.clone()).await?;
            self.content = record;
        }
        self.handle.flush().await
    }
}

fn parse(path: &SharePath, content: &[u8]) -> Result<Option<u32>> {
    // A sidecar is empty between its creation and its first write.
    if content.is_empty() {
        return Ok(None);
    }
    let record: Record = serde_json::from_slice(content).map_err(|error| {
        StoreError::Unavailable(format!(
            "the token file `{}` is damaged ({error}); stop the disk's VM and delete that file",
            path.as_str()
        ))
    })?;
    Ok(Some(record.token))
}
