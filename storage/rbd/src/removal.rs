//! Deletes images in two steps: a hidden name at once, and the data later.

use std::sync::Arc;
use std::time::Duration;

use host_util::lock::MutexExt;
use session_store::{Result, StoreError};
use tokio::task::JoinHandle;

use crate::catalog::{
    self, DIRECTORY, REMOVED_PREFIX, decode_string, encode_string, header_object, id_object,
};
use crate::connection::Connection;
use crate::ffi::{Change, Errno, optional};

/// A caller waits this long for a deletion, so that a small file's space is free on return.
const FOREGROUND: Duration = Duration::from_secs(2);
/// The header entry of an image in an RBD group.
const GROUP_KEY: &str = "rbd_group_ref";
/// librbd moves an image to RBD's trash while it deletes it.
const TRASH: &str = "rbd_trash";

/// Creates RBD's trash while there is space. librbd 16 cannot delete from a full pool that has none.
pub(crate) async fn prepare_trash(connection: &Connection) -> Result<()> {
    match connection
        .change(connection.client.update(TRASH, &[Change::Create]))
        .await
    {
        Ok(_) | Err(StoreError::Full(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Refuses an image that librbd would not delete.
pub(crate) async fn check_removable(connection: &Connection, name: &str, id: &str) -> Result<()> {
    let (header, place) = (header_object(id), connection.settings().place());
    if !connection.entries(&header, "snapshot_").await?.is_empty() {
        return Err(StoreError::Invalid(format!(
            "the RBD image has snapshots: flatten any clones of them, and run `rbd snap purge {place}/{name}`"
        )));
    }
    if connection
        .query(connection.client.value(&header, GROUP_KEY))
        .await?
        .is_some()
    {
        return Err(StoreError::Invalid(format!(
            "the RBD image {place}/{name} is in a group: remove it with `rbd group image rm`"
        )));
    }
    Ok(())
}

/// Renames an image for deletion, unless it has lost `name`. `rbd_rename` would fail in a full pool, because it creates
/// an object, and would wait for dead watchers.
pub(crate) async fn hide(connection: &Connection, name: &str, id: &str) -> Result<String> {
    let hidden = format!("{REMOVED_PREFIX}{id}");
    let input = [name, &hidden, id].map(encode_string).concat();
    let rename = [Change::CallRbd(c"dir_rename_image", &input)];
    connection
        .change(connection.client.update(DIRECTORY, &rename))
        .await?;
    remove_id_object(connection, name, id).await?;
    Ok(hidden)
}

/// Frees a name that an interrupted rename has left pointing to a deleted image. Returns whether it was such a name.
pub(crate) async fn free_stale_name(connection: &Connection, name: &str) -> Result<bool> {
    /// An image ID has about 14 characters.
    const ID_OBJECT_BYTES_MAX: usize = 256;
    let (client, object) = (&connection.client, id_object(name));
    let contents =
        connection.query(async { optional(client.read(&object, 0, ID_OBJECT_BYTES_MAX).await) });
    let Some(id) = contents.await?.and_then(|it| decode_string(&it)) else {
        return Ok(false);
    };
    if connection
        .query(catalog::name_of(client, &id))
        .await?
        .is_some()
    {
        return Ok(false);
    }
    remove_id_object(connection, name, &id).await.map(|()| true)
}

async fn remove_id_object(connection: &Connection, name: &str, id: &str) -> Result<()> {
    let (object, contents) = (id_object(name), encode_string(id));
    let changes = [
        Change::RequireObject,
        Change::ExpectContents(&contents),
        Change::Remove,
    ];
    connection
        .change(async { optional(connection.client.update(&object, &changes).await) })
        .await
        .map(drop)
}

/// Starts to delete a hidden image. One that is still watched, or that fails, is left for `tidy`.
pub(crate) fn delete(connection: &Arc<Connection>, hidden: String) -> JoinHandle<()> {
    let connection = connection.clone();
    host_util::spawn(async move {
        let pool = &connection.pool;
        if !pool.deleting.locked().insert(hidden.clone()) {
            return;
        }
        let _slot = pool.deletion_slots.acquire().await;
        let name = hidden.clone();
        match connection
            .blocking(move |client| client.remove_image(&name))
            .await
        {
            Ok(()) | Err(Errno::NOT_FOUND) => {}
            Err(Errno(libc::EBUSY)) => {
                tracing::debug!(image = hidden, "a removed RBD image is still open")
            }
            Err(error) => {
                tracing::warn!(image = hidden, %error, "cannot delete a removed RBD image yet")
            }
        }
        pool.deleting.locked().remove(&hidden);
    })
}

/// Waits briefly for deletions. The others continue in the background.
pub(crate) async fn wait_briefly(deletions: impl IntoIterator<Item = JoinHandle<()>>) {
    let _ = tokio::time::timeout(FOREGROUND, futures::future::join_all(deletions)).await;
}

/// Returns the hidden images whose deletion was interrupted.
pub(crate) async fn interrupted(connection: &Connection) -> Result<Vec<String>> {
    /// An entry begins with two versions, a length and the reason for the move.
    const NAME_OFFSET: usize = 7;
    let entries = connection.entries(TRASH, "id_").await?.into_values();
    let names = entries.filter_map(|entry| decode_string(entry.get(NAME_OFFSET..)?));
    Ok(names
        .filter(|name| name.starts_with(REMOVED_PREFIX))
        .collect())
}
