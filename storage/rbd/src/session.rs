//! Implements [`Storage`] and [`Session`], by passing each call to the module for disks or for private files.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use session_store::{
    Draft, File, FileInfo, NewFile, PRIVATE_PREFIX, Result, Session, Space, Storage, StoreError,
};

use crate::catalog::{self, DIRECTORY, Header};
use crate::connection::{Connection, Pool, uninterrupted};
use crate::disk::Disk;
use crate::disk_draft::DiskDraft;
use crate::ffi::{Change, optional};
use crate::private::{PrivateDraft, PrivateFile};
use crate::reader::Reader;
use crate::{eviction, index, report, tidy};

/// Lists a thousand images in well under a second, without crowding out other requests.
const PARALLEL_HEADERS: usize = 32;

pub(crate) struct RbdStorage(pub Arc<Pool>);

struct RbdSession(Arc<Connection>);

#[async_trait]
impl Storage for RbdStorage {
    async fn connect(&self) -> Result<Arc<dyn Session>> {
        let connection = Connection::open(&self.0).await?;
        // This also proves that the key has access. `rbd namespace create` creates the directory.
        let directory =
            connection.query(async { optional(connection.client.value(DIRECTORY, "name_").await) });
        let settings = connection.settings();
        if directory.await?.is_none() && !settings.namespace.is_empty() {
            let place = settings.place();
            return Err(StoreError::Invalid(format!(
                "the RBD namespace {place} does not exist: create it with `rbd namespace create {place}`"
            )));
        }
        Ok(Arc::new(RbdSession(connection)))
    }

    async fn tidy(&self) -> Result<()> {
        tidy::tidy(&Connection::open(&self.0).await?).await
    }
}

impl RbdSession {
    async fn disk_info(&self, id: &str) -> Result<Option<FileInfo>> {
        let header = self
            .0
            .query(async { optional(Header::read(&self.0.client, id).await) });
        Ok(header.await?.map(|it| it.info(id)))
    }
}

#[async_trait]
impl Session for RbdSession {
    fn is_open(&self) -> bool {
        self.0.ensure_open().is_ok()
    }

    async fn describe(&self) -> Result<Vec<String>> {
        report::describe(&self.0).await
    }

    async fn space(&self) -> Result<Space> {
        report::space(&self.0).await
    }

    async fn stat(&self, name: &str) -> Result<Option<FileInfo>> {
        if is_private(name) {
            let entry = index::get(&self.0, name).await?;
            return Ok(entry.map(|it| FileInfo {
                identity: catalog::identity(&it.id),
                size_bytes: it.size_bytes,
                token: 0,
            }));
        }
        match catalog::find(&self.0, name).await {
            Err(StoreError::NotFound) => Ok(None),
            id => self.disk_info(&id?).await,
        }
    }

    /// A shared file is one object of that name. A deadline would end the session, although a late write does no harm.
    async fn write_shared(&self, name: &str, offset: u64, data: Bytes) -> Result<()> {
        let changes = [Change::Write(offset, &data)];
        let written = self.0.write(self.0.client.update(name, &changes));
        written.await.map(drop)
    }

    async fn read_shared(&self, name: &str, offset: u64, length: u32) -> Result<Bytes> {
        let read = async { optional(self.0.client.read(name, offset, length as usize).await) };
        Ok(self.0.query(read).await?.unwrap_or_default().into())
    }

    async fn list_disks(&self) -> Result<Vec<(String, FileInfo)>> {
        let mut images = catalog::images(&self.0).await?;
        images.retain(|(name, _)| !is_private(name));
        let disks = stream::iter(images).map(|(name, id)| async move {
            let info = self.disk_info(&id).await?;
            Ok(info.filter(|it| it.token != 0).map(|it| (name, it)))
        });
        let disks: Vec<_> = disks.buffered(PARALLEL_HEADERS).try_collect().await?;
        Ok(disks.into_iter().flatten().collect())
    }

    async fn list_private(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        index::list(&self.0, directory).await
    }

    async fn used_bytes(&self, name: &str) -> Result<u64> {
        if is_private(name) {
            let file = PrivateFile::open(&self.0, name).await?;
            return Ok(file.chunks.used_bytes().await?.min(file.size_bytes));
        }
        Reader::new(&self.0, &catalog::find(&self.0, name).await?)
            .used_bytes()
            .await
    }

    async fn open(&self, name: &str, may_lock: bool) -> Result<Box<dyn File>> {
        Ok(if is_private(name) {
            Box::new(PrivateFile::open(&self.0, name).await?)
        } else {
            Box::new(Disk::open(&self.0, name, may_lock).await?)
        })
    }

    async fn create(&self, file: NewFile) -> Result<Box<dyn Draft>> {
        let connection = self.0.clone();
        Ok(match file {
            NewFile::Disk { size_bytes, token } => {
                Box::new(uninterrupted(DiskDraft::create(connection, size_bytes, token)).await?)
            }
            NewFile::Private => Box::new(uninterrupted(PrivateDraft::create(connection)).await?),
        })
    }

    async fn evict(&self, name: &str) -> Result<()> {
        let (connection, id) = (self.0.clone(), catalog::find(&self.0, name).await?);
        uninterrupted(async move { eviction::evict(&connection, &id).await }).await
    }

    async fn rename_private(&self, from: &str, to: &str) -> Result<()> {
        index::rename(&self.0, from, to).await
    }

    async fn remove_private(&self, name: &str) -> Result<()> {
        index::remove(&self.0, name).await
    }
}

fn is_private(name: &str) -> bool {
    name.starts_with(PRIVATE_PREFIX)
}
