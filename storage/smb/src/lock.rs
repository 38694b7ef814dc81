//! A disk's lock, and the markers that name its holder.
//!
//! ```text
//! create a marker → open the sidecar → check the token → open the disk → store the token, flush both
//! ```
//!
//! Both opens let others only read, so their success proves that no earlier holder can write. The marker exists for
//! longer than they do, so an eviction finds every session that could be in its way. It exists only then, so that a
//! session that merely reads the disk is never evicted.

use std::sync::Arc;

use bytes::BufMut;
use session_store::{Result, StoreError};
use smb2::msg::create_context::CreateContext;
use smb2::types::Dialect;

use crate::directory;
use crate::handle::Handle;
use crate::layout::{self, SharePath};
use crate::request::{self, Mode};
use crate::status::READ_ONLY;
use crate::token::Sidecar;
use crate::tree::Tree;

/// The names of the create contexts (MS-SMB2 2.2.13.2).
const APP_INSTANCE_ID: u128 = 0x45BC_A66A_EFA7_F74A_9008_FA46_2E14_4D74;
const APP_INSTANCE_VERSION: u128 = 0xB982_D0B7_3B56_074F_A07B_524A_8116_A010;

/// The exclusive right to a disk's name and token. The disk need not exist.
pub(crate) struct NameLock {
    pub(crate) sidecar: Sidecar,
    marker: Arc<Handle>,
}

impl NameLock {
    pub(crate) async fn take(
        tree: &Arc<Tree>,
        disk: &SharePath,
        contexts: &[CreateContext],
    ) -> Result<NameLock> {
        // Samba would report the marker as missing. Only a new session learns that the share is writable again.
        if !tree.is_writable {
            tree.link.end(READ_ONLY);
            return Err(StoreError::ReadOnly(READ_ONLY.into()));
        }
        let path = layout::marker(&tree.root, disk, tree.session_id());
        let mark = || Handle::open(tree, &path, Mode::Marker);
        let marker = Arc::new(directory::with_parents(tree, &path, mark).await?);
        match Sidecar::open(&marker, disk, contexts).await {
            Ok(sidecar) => Ok(NameLock { sidecar, marker }),
            Err(error) => {
                unmark(marker).await?;
                Err(match error {
                    StoreError::Locked(_) => held(disk),
                    other => other,
                })
            }
        }
    }

    /// Closes the disk, if it is open, and gives up the name.
    pub(crate) async fn release(self, data: Option<Handle>) -> Result<()> {
        // The disk is closed first, so that the sidecar's next holder can open the disk too.
        if let Some(data) = data {
            data.close().await?;
        }
        self.sidecar.close().await?;
        unmark(self.marker).await
    }

    fn check_token(&self, token: u32) -> Result<()> {
        match self.sidecar.token()? {
            Some(stored) if stored > token => Err(StoreError::NewerToken(stored)),
            _ => Ok(()),
        }
    }
}

/// The exclusive right to write a disk.
pub(crate) struct DiskLock {
    pub(crate) data: Handle,
    name: NameLock,
}

impl DiskLock {
    /// Locks the disk that `reader` has open, and raises its token.
    pub(crate) async fn take(reader: &Handle, token: u32) -> Result<DiskLock> {
        let (tree, path) = (&reader.tree, &reader.path);
        let contexts = app_instance(tree, path, token);
        let name = NameLock::take(tree, path, &contexts).await?;
        let opened = async {
            name.check_token(token)?;
            let create = request::create(path, Mode::Exclusive, &contexts);
            Handle::open_with(tree, path, create, Vec::new(), Some(name.marker.clone())).await
        };
        let lock = match opened.await {
            Ok((data, _)) => DiskLock { data, name },
            Err(error) => return name.release(None).await.and(Err(error)),
        };
        if lock.data.attributes.identity != reader.attributes.identity {
            return lock.release().await.and(Err(StoreError::NotFound));
        }
        if !lock.data.attributes.is_sparse {
            // Another program made the file. If the server refuses, zeroing only frees no space.
            lock.data.send(request::set_sparse(lock.data.id)).await?;
        }
        lock.raise(token).await
    }

    /// Durably raises the token, and flushes what earlier holders wrote. A failure releases the lock.
    pub(crate) async fn raise(mut self, token: u32) -> Result<DiskLock> {
        let raised = async {
            self.name.check_token(token)?;
            let (stored, flushed) = tokio::join!(self.name.sidecar.store(token), self.data.flush());
            flushed.and(stored)
        };
        match raised.await {
            Ok(()) => Ok(self),
            Err(error) => self.release().await.and(Err(error)),
        }
    }

    pub(crate) async fn release(self) -> Result<()> {
        self.name.release(Some(self.data)).await
    }

    /// Deletes the disk and then its sidecar, so that the disk is never seen without its token.
    pub(crate) async fn remove(self) -> Result<()> {
        let removed = async {
            directory::unlink(&self.data).await?;
            directory::unlink(&self.name.sidecar.handle).await?;
            directory::flush(&self.data.tree, &self.data.path.parent()).await
        };
        let removed = removed.await;
        self.release().await.and(removed)
    }
}

/// Returns the other sessions that have or are taking a disk's lock, with their markers.
pub(crate) async fn holders(tree: &Arc<Tree>, disk: &SharePath) -> Result<Vec<(u64, SharePath)>> {
    let markers = tree.root.child(layout::HOLDERS);
    let mut holders = Vec::new();
    for entry in directory::list(tree, &markers, &layout::marker_pattern(disk)).await? {
        let path = markers.child(&entry.name);
        // A marker that nobody has open is from before a crash of the server. Its ID may now be another session's.
        if let Some(session_id) = layout::marked_session(&entry.name)
            && !directory::sweep(tree, &path).await?
            && session_id != tree.session_id()
        {
            holders.push((session_id, path));
        }
    }
    Ok(holders)
}

async fn unmark(marker: Arc<Handle>) -> Result<()> {
    match Arc::into_inner(marker) {
        Some(marker) => marker.close().await,
        // A file that is being closed in the background closes the marker after itself.
        None => Ok(()),
    }
}

fn held(disk: &SharePath) -> StoreError {
    StoreError::Locked(format!(
        "another session has locked `{}`; if a takeover does not end it, check that all hosts use the same account, \
         and close the file on the server (`smbstatus` or `Get-SmbOpenFile` lists it)",
        disk.as_str()
    ))
}

/// Returns the contexts with which Windows closes an open that has a lower token, even on another node of its cluster,
/// and refuses this one otherwise (MS-SMB2 3.3.5.9.13). Samba ignores them.
fn app_instance(tree: &Tree, disk: &SharePath, token: u32) -> Vec<CreateContext> {
    // Older dialects have no version, so a stale host would close the new owner's files.
    if tree.params.dialect != Dialect::Smb3_1_1 {
        return Vec::new();
    }
    // Each begins with its size, and reserved bytes.
    let mut id = 20u32.to_le_bytes().to_vec();
    id.put_u128(disk.key());
    // The high part is 1, so that no server takes token 0 for a missing version.
    let version = [24, 1, u64::from(token)].map(u64::to_le_bytes).concat();
    vec![
        CreateContext::new(&APP_INSTANCE_ID.to_be_bytes(), id),
        CreateContext::new(&APP_INSTANCE_VERSION.to_be_bytes(), version),
    ]
}
