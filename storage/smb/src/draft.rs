//! A file without a name. The server deletes it when it is closed, unless it is published.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use session_store::{Draft, NewFile, Result, StoreError};

use crate::compound::Step;
use crate::directory;
use crate::handle::{Handle, creation_stamp, visit};
use crate::layout::{self, SharePath};
use crate::link::detached;
use crate::lock::NameLock;
use crate::request::{self, Mode};
use crate::status::found;
use crate::tree::Tree;

pub(crate) struct SmbDraft {
    pub(crate) handle: Handle,
    pub(crate) is_sparse: bool,
    kind: NewFile,
}

impl SmbDraft {
    pub(crate) async fn create(tree: &Arc<Tree>, kind: NewFile) -> Result<SmbDraft> {
        let path = layout::draft(&tree.root);
        let create = || {
            // The open's own option to delete on close could not be taken back.
            let open = request::create(&path, Mode::ExclusiveOrNew, &[]);
            let steps = vec![
                Step::new(|file| request::set_delete_on_close(file, true)),
                Step::new(|file| request::set_creation_time(file, creation_stamp())),
                Step::new(request::set_sparse),
            ];
            Handle::open_with(tree, &path, open, steps, None)
        };
        let (handle, replies) = directory::with_parents(tree, &path, create).await?;
        handle.check(&replies[0])?;
        if let NewFile::Disk { size_bytes, .. } = kind {
            handle.set_size(size_bytes).await?;
        }
        Ok(SmbDraft {
            handle,
            is_sparse: replies[2].header.status.is_success(),
            kind,
        })
    }

    async fn publish_private(self, path: &SharePath, replaces: bool) -> Result<()> {
        let named = self.name(path, replaces).await;
        self.handle.close().await.and(named)
    }

    async fn publish_disk(self, path: &SharePath, token: u32) -> Result<()> {
        let tree = &self.handle.tree.clone();
        // Checking before the lock too keeps this session out of the way of an existing disk's holder and evictions.
        check_free(tree, path).await?;
        // An application instance would let this close the files of a disk that has appeared meanwhile.
        let take = || NameLock::take(tree, path, &[]);
        let mut lock = match directory::with_parents(tree, path, take).await {
            Ok(lock) => lock,
            Err(error) => return check_free(tree, path).await.and(Err(error)),
        };
        let named = async {
            check_free(tree, path).await?;
            // A sidecar without a disk is a leftover, even if it is damaged.
            let earlier = lock.sidecar.token().unwrap_or(None);
            lock.sidecar.store(token).await?;
            match self.name(path, false).await {
                Err(error) => lock.sidecar.restore(earlier).await.and(Err(error)),
                Ok(()) => Ok(()),
            }
        };
        let named = named.await;
        lock.release(Some(self.handle)).await.and(named)
    }

    /// Durably moves the file to `path`.
    async fn name(&self, path: &SharePath, replaces: bool) -> Result<()> {
        let file = &self.handle;
        let set_deleted = |deletes| file.call(request::set_delete_on_close(file.id, deletes));
        set_deleted(false).await?;
        if let Err(error) = directory::rename(file, path, replaces).await {
            return set_deleted(true).await.and(Err(error));
        }
        let parent = path.parent();
        tokio::try_join!(file.flush(), directory::flush(&file.tree, &parent)).map(drop)
    }
}

#[async_trait]
impl Draft for SmbDraft {
    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        self.handle.write(offset, data).await
    }

    async fn flush(&self) -> Result<()> {
        self.handle.flush().await
    }

    async fn publish(self: Box<Self>, name: &str, size_bytes: u64, replace: bool) -> Result<()> {
        let path = self.handle.tree.path(name)?;
        let is_private = self.kind == NewFile::Private;
        if is_private != layout::is_private(name) || (replace && !is_private) {
            let text = format!("this kind of file cannot be published as `{name}`");
            return Err(StoreError::Invalid(text));
        }
        self.handle.set_size(size_bytes).await?;
        self.handle.flush().await?;
        // Stopping halfway would leave a token without a disk, or an exclusive open without a marker.
        detached(async move {
            match self.kind {
                NewFile::Private => self.publish_private(&path, replace).await,
                NewFile::Disk { token, .. } => self.publish_disk(&path, token).await,
            }
        })
        .await
    }
}

async fn check_free(tree: &Arc<Tree>, path: &SharePath) -> Result<()> {
    match found(visit(tree, path, Mode::Stat, None).await)? {
        Some(_) => Err(StoreError::Exists),
        None => Ok(()),
    }
}
