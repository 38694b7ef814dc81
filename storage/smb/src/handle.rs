//! An open file on the server.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use session_store::{Result, StoreError};
use smb2::Frame;
use smb2::msg::create::{CreateAction, CreateResponse};
use smb2::msg::create_context::{NAME_QFID, OnDiskId, find, parse_contexts};
use smb2::types::FileId;
use smb2::types::flags::FileAttributes;

use crate::compound::{self, Step};
use crate::layout::SharePath;
use crate::link::{decode, detached};
use crate::request::{self, Mode, Request};
use crate::status::malformed;
use crate::tree::Tree;

/// File times count 100 ns from 1601.
const TICKS_PER_MS: u64 = 10_000;
const MS_BEFORE_1970: u64 = 11_644_473_600_000;
/// The last digits of every creation time that Baton sets.
///
/// Servers reuse file numbers, so an identity needs the creation time too. But Samba makes that time up, from times
/// that change, for a file that has none stored. These digits show that it is stored.
const STAMP_TICKS: u64 = 7919;

/// The file attributes in the reply to an open.
#[derive(Clone, Copy)]
pub(crate) struct Attributes {
    pub(crate) identity: u64,
    pub(crate) size_bytes: u64,
    pub(crate) used_bytes: u64,
    pub(crate) is_sparse: bool,
    /// Whether this open created the file.
    pub(crate) is_new: bool,
}

/// An open file, which is closed in the background when this is dropped.
pub(crate) struct Handle {
    pub(crate) tree: Arc<Tree>,
    pub(crate) path: SharePath,
    pub(crate) id: FileId,
    /// As of the open.
    pub(crate) attributes: Attributes,
    /// A file that must stay open until this one is closed.
    outlived_by: Option<Arc<Handle>>,
    is_closed: bool,
}

impl Handle {
    pub(crate) async fn open(tree: &Arc<Tree>, path: &SharePath, mode: Mode) -> Result<Handle> {
        let create = request::create(path, mode, &[]);
        Ok(Handle::open_with(tree, path, create, Vec::new(), None)
            .await?
            .0)
    }

    /// Sends an open and further requests on the same file, and returns the unchecked replies to the latter.
    pub(crate) async fn open_with(
        tree: &Arc<Tree>,
        path: &SharePath,
        create: Request,
        steps: Vec<Step>,
        outlived_by: Option<Arc<Handle>>,
    ) -> Result<(Handle, Vec<Frame>)> {
        let (tree, path) = (tree.clone(), path.clone());
        detached(async move {
            let mut replies = compound::open(&*tree, create, &steps).await?;
            let opened = replies.remove(0);
            tree.check(&opened, &path)?;
            // A file that is open under an unknown ID can only be closed with the session.
            let (id, attributes) = parse_open(&opened).map_err(|it| tree.link.end(it))?;
            let handle = Handle {
                tree,
                path,
                id,
                attributes,
                outlived_by,
                is_closed: false,
            };
            Ok((handle, replies))
        })
        .await
    }

    /// Sends one request, and returns its reply whatever the status.
    pub(crate) async fn send(&self, request: Request) -> Result<Frame> {
        Ok(self.tree.send(vec![request]).await?.remove(0))
    }

    /// Sends one request that must succeed.
    pub(crate) async fn call(&self, request: Request) -> Result<Frame> {
        let reply = self.send(request).await?;
        self.check(&reply)?;
        Ok(reply)
    }

    pub(crate) fn check(&self, reply: &Frame) -> Result<()> {
        self.tree.check(reply, &self.path)
    }

    /// Makes the file durable. A failure ends the session, because the server may have dropped writes that it had
    /// acknowledged, and a second flush would succeed without them.
    pub(crate) async fn flush(&self) -> Result<()> {
        let flushed = self.call(request::flush(self.id)).await;
        flushed.map(drop).map_err(|error| {
            let lost = self.tree.link.end(format!("a flush failed: {error}"));
            match error {
                StoreError::Full(_) => error,
                _ => lost,
            }
        })
    }

    /// Closes the file. A failure ends the session, which closes it too.
    pub(crate) async fn close(mut self) -> Result<()> {
        self.is_closed = true;
        detached(close(self.tree.clone(), self.id, self.outlived_by.take())).await
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.is_closed || !self.tree.link.is_open() {
            return;
        }
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => {
                runtime.spawn(close(self.tree.clone(), self.id, self.outlived_by.take()));
            }
            Err(_) => drop(self.tree.link.end("a file could not be closed")),
        }
    }
}

async fn close(tree: Arc<Tree>, id: FileId, _outlived_by: Option<Arc<Handle>>) -> Result<()> {
    let replies = tree.send_attached(&[request::close(id)]).await?;
    match replies[0].header.status {
        status if status.is_success() => Ok(()),
        status => Err(tree.link.end(format!("closing a file failed ({status})"))),
    }
}

/// Opens a file, sends `step` if there is one, and closes the file, normally in one round trip. The reply is unchecked.
pub(crate) async fn visit(
    tree: &Arc<Tree>,
    path: &SharePath,
    mode: Mode,
    step: Option<Step>,
) -> Result<(Attributes, Frame)> {
    let create = request::create(path, mode, &[]);
    let (tree, path) = (tree.clone(), path.clone());
    detached(async move {
        let mut replies = compound::visit(&*tree, create, step.as_slice()).await?;
        tree.check(&replies[0], &path)?;
        let (_, attributes) = parse_open(&replies[0]).map_err(|it| tree.link.end(it))?;
        Ok((attributes, replies.remove(replies.len() - 1)))
    })
    .await
}

/// Returns the creation time for a new file.
pub(crate) fn creation_stamp() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    (now.unwrap_or_default().as_millis() as u64 + MS_BEFORE_1970) * TICKS_PER_MS + STAMP_TICKS
}

fn parse_open(reply: &Frame) -> Result<(FileId, Attributes)> {
    let opened: CreateResponse = decode(reply)?;
    let contexts = parse_contexts(&opened.create_contexts).map_err(malformed)?;
    let number = find(&contexts, NAME_QFID).and_then(|it| OnDiskId::from_bytes(&it.data).ok());
    let stamp = Some(opened.creation_time.0).filter(|it| it % TICKS_PER_MS == STAMP_TICKS);
    let attributes = Attributes {
        // Both values vary most in their low bits.
        identity: number.map_or(0, |it| it.disk_file_id.reverse_bits()) ^ stamp.unwrap_or(0),
        size_bytes: opened.end_of_file,
        used_bytes: opened.allocation_size,
        is_sparse: opened.file_attributes & FileAttributes::SPARSE_FILE != 0,
        is_new: opened.create_action == CreateAction::FileCreated,
    };
    Ok((opened.file_id, attributes))
}
