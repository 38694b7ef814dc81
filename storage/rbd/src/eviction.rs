//! Takes a disk's lock away from another session: first the blocklist entry, then the lock.

use session_store::{Result, StoreError};

use crate::catalog::header_object;
use crate::connection::Connection;
use crate::ffi::{LockOwner, optional};
use crate::{blocklist, registry};

/// Each further round means that another session took the lock in the meantime.
const ROUNDS_MAX: usize = 8;

pub(crate) async fn evict(connection: &Connection, id: &str) -> Result<()> {
    let mut unregistered = None;
    for _ in 0..ROUNDS_MAX {
        let owner = lock_owner(connection, id).await?;
        let Some(owner) = owner.filter(|it| it.address != connection.client.address()) else {
            return Ok(());
        };
        if fence(connection, &owner.address).await? {
            break_lock(connection, id, owner).await?;
        } else if unregistered.as_ref() == Some(&owner) {
            return Err(in_foreign_use(&owner.address));
        } else {
            // One of Baton's clients may have released the lock and unregistered just now.
            unregistered = Some(owner);
        }
    }
    Err(StoreError::Unavailable(
        "other sessions keep taking the disk's lock".into(),
    ))
}

/// Stops a client's writes for good. Returns `false`, and does nothing, if the client is not registered.
pub(crate) async fn fence(connection: &Connection, address: &str) -> Result<bool> {
    let Some(registration) = registry::get(connection, address).await? else {
        return Ok(false);
    };
    blocklist::add(connection, address).await?;
    // The client may have unregistered meanwhile, but its host finds the entry only through the registration.
    if registry::get(connection, address).await?.is_none() {
        registry::put(connection, address, &registration).await?;
    }
    Ok(true)
}

pub(crate) async fn lock_owner(connection: &Connection, id: &str) -> Result<Option<LockOwner>> {
    let header = header_object(id);
    connection
        .query(connection.blocking(move |client| client.lock_owner(&header)))
        .await
}

/// The owner must be fenced or gone.
pub(crate) async fn break_lock(connection: &Connection, id: &str, owner: LockOwner) -> Result<()> {
    let header = header_object(id);
    let broken = connection.blocking(move |client| optional(client.break_lock(&header, &owner)));
    connection.change(broken).await.map(drop)
}

pub(crate) fn in_foreign_use(address: &str) -> StoreError {
    StoreError::Locked(format!(
        "the RBD image is in use by another program, the Ceph client at {address}: stop it first. \
         If it has crashed, see `rbd status` and `rbd lock ls`"
    ))
}
