//! A new disk: an image with a hidden name, which is renamed when it is complete.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use session_store::{Draft, Result, StoreError};

use crate::catalog::{self, DRAFT_PREFIX, TOKEN_KEY, check_disk_name, header_object, token_value};
use crate::connection::{Connection, random_id, uninterrupted};
use crate::ffi::{Change, Image};
use crate::lock::Writer;
use crate::{registry, removal};

pub(crate) struct DiskDraft {
    connection: Arc<Connection>,
    /// `None` once it is published.
    hidden: Option<String>,
    /// `None` before the image is opened, and after it is closed for the rename.
    writer: Option<Writer>,
    size_bytes: tokio::sync::Mutex<u64>,
}

impl DiskDraft {
    pub(crate) async fn create(
        connection: Arc<Connection>,
        size_bytes: u64,
        token: u32,
    ) -> Result<DiskDraft> {
        registry::register(&connection).await?;
        removal::prepare_trash(&connection).await?;
        let hidden = format!("{DRAFT_PREFIX}{}-{}", connection.id, random_id());
        let mut draft = DiskDraft {
            connection: connection.clone(),
            hidden: Some(hidden.clone()),
            writer: None,
            size_bytes: size_bytes.into(),
        };
        let (client, name) = (&connection.client, hidden.clone());
        connection
            .change(connection.blocking(move |client| client.create_image(&name, size_bytes)))
            .await?;
        let id = connection
            .query(catalog::id_of(client, &hidden))
            .await?
            .ok_or(StoreError::NotFound)?;
        let token = token_value(token, &id);
        let changes = [Change::RequireObject, Change::Set(TOKEN_KEY, &token)];
        connection
            .change(client.update(&header_object(&id), &changes))
            .await?;
        draft
            .writer
            .insert(Writer::open(&connection, &id).await?)
            .acquire()
            .await?;
        Ok(draft)
    }

    fn writer(&self) -> &Writer {
        self.writer.as_ref().expect("an unpublished draft is open")
    }

    async fn finish(&mut self, name: &str, size_bytes: u64) -> Result<()> {
        if size_bytes != *self.size_bytes.get_mut() {
            self.writer().resize(size_bytes, true).await?;
        }
        self.writer().release().await?;
        let image = self.writer.take().map(|it| it.image);
        self.connection.query(close(image).map(Ok)).await?;
        match self.rename(name).await {
            Err(StoreError::Exists) if removal::free_stale_name(&self.connection, name).await? => {
                self.rename(name).await?
            }
            renamed => renamed?,
        }
        self.hidden = None;
        Ok(())
    }

    async fn rename(&self, name: &str) -> Result<()> {
        let (from, to) = (self.hidden.clone().unwrap_or_default(), name.to_owned());
        self.connection
            .change(
                self.connection
                    .blocking(move |client| client.rename_image(&from, &to)),
            )
            .await
    }
}

#[async_trait]
impl Draft for DiskDraft {
    async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let end = offset.saturating_add(data.len() as u64);
        let mut size_bytes = self.size_bytes.lock().await;
        if end > *size_bytes {
            self.writer().resize(end, true).await?;
            *size_bytes = end;
        }
        drop(size_bytes);
        self.connection
            .write(self.writer().image.write(offset, data))
            .await
    }

    async fn publish(
        mut self: Box<Self>,
        name: &str,
        size_bytes: u64,
        replace: bool,
    ) -> Result<()> {
        check_disk_name(name)?;
        if replace {
            return Err(StoreError::Invalid("a disk cannot replace another".into()));
        }
        let name = name.to_owned();
        uninterrupted(async move { self.finish(&name, size_bytes).await }).await
    }
}

impl Drop for DiskDraft {
    fn drop(&mut self) {
        let Some(hidden) = self.hidden.take() else {
            return;
        };
        let (connection, image) = (
            self.connection.clone(),
            self.writer.take().map(|it| it.image),
        );
        self.connection.runtime.spawn(async move {
            close(image).await;
            if let Err(error) = discard(&connection, &hidden).await {
                tracing::debug!(%error, image = hidden, "cannot delete a draft yet");
            }
        });
    }
}

/// Returns the ID of the session that created a draft.
pub(crate) fn owner_of(name: &str) -> Option<&str> {
    Some(name.strip_prefix(DRAFT_PREFIX)?.split_once('-')?.0)
}

async fn discard(connection: &Arc<Connection>, name: &str) -> Result<()> {
    if let Some(id) = connection
        .query(catalog::id_of(&connection.client, name))
        .await?
    {
        removal::delete(connection, removal::hide(connection, name, &id).await?);
    }
    Ok(())
}

async fn close(image: Option<Arc<Image>>) {
    if let Some(image) = image {
        image.close().await;
    }
}
