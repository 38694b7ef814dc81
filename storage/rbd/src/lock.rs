//! A disk's lock: RBD's exclusive lock, and a record of its holder.
//!
//! RBD's lock alone is no fence. OSDs do not check it, and librbd breaks the lock of an owner that has stopped watching,
//! even one that took it just after our check. So the header also records who may be writing:
//!
//! ```text
//!   free ──acquire──▶ owned ──record "ADDRESS NONCE"──▶ writing ──record "- NONCE"──▶ owned ──release──▶ free
//! ```
//!
//! A session records itself only if the record and token are still those that it read before it acquired the lock. If
//! that record named a client although the lock was free, the client never said that it had stopped, and is fenced first.

use std::sync::Arc;

use futures::FutureExt;
use session_store::{Result, StoreError};

use crate::catalog::{self, HOLDER_KEY, Header, TOKEN_KEY, header_object, token_value};
use crate::connection::{Connection, random_id};
use crate::eviction::{fence, in_foreign_use, lock_owner};
use crate::ffi::{Change, EXCLUSIVE_LOCK, Errno, Geometry, Image};
use crate::{registry, removal};

/// Each further attempt means that another session held the lock in the meantime.
const ATTEMPTS_MAX: usize = 4;
const NOBODY: &str = "-";

/// A writable handle of an image.
#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) connection: Arc<Connection>,
    pub(crate) id: String,
    pub(crate) image: Arc<Image>,
}

/// The evidence of a held lock.
pub(crate) struct Held {
    record: String,
    token: u32,
    /// As it was when the lock was taken.
    pub(crate) geometry: Geometry,
}

impl Held {
    /// Makes a change of the header depend on our still being its holder.
    fn guard<'a>(&'a self, change: Change<'a>) -> [Change<'a>; 3] {
        [
            Change::RequireObject,
            Change::Expect(HOLDER_KEY, self.record.as_bytes()),
            change,
        ]
    }
}

impl Writer {
    pub(crate) async fn open(connection: &Arc<Connection>, id: &str) -> Result<Writer> {
        // An unregistered watcher would look like another program.
        registry::register(connection).await?;
        let owned_id = id.to_owned();
        let image = connection
            .query(connection.blocking(move |client| client.open_image(&owned_id, true)))
            .await?;
        Ok(Writer {
            connection: connection.clone(),
            id: id.to_owned(),
            image,
        })
    }

    pub(crate) async fn lock(&mut self, name: &str, token: u32) -> Result<Held> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(header) = self.prepare(name, token).await? else {
                continue;
            };
            let geometry = self.acquire().await?;
            // A handle that missed a notification would cut writes off at the old size.
            let is_current = geometry.size_bytes == header.size_bytes;
            let recorded = if is_current {
                self.record(&header, token).await
            } else {
                Ok(None)
            };
            if let Ok(Some(record)) = recorded {
                return Ok(Held {
                    record,
                    token,
                    geometry,
                });
            }
            self.release().await?;
            recorded?;
            if !is_current {
                *self = Writer::open(&self.connection, &self.id).await?;
            }
        }
        Err(contended())
    }

    pub(crate) async fn raise_token(&self, held: &mut Held, token: u32) -> Result<()> {
        if held.token > token {
            return Err(StoreError::NewerToken(held.token));
        }
        let (connection, header) = (&self.connection, header_object(&self.id));
        let value = token_value(token, &self.id);
        let changes = held.guard(Change::Set(TOKEN_KEY, &value));
        if !connection
            .change(connection.client.update(&header, &changes))
            .await?
        {
            return Err(self.lost());
        }
        held.token = token;
        Ok(())
    }

    /// No write may be in flight. A failure ends the session, because the lock's state is then unknown.
    pub(crate) async fn unlock(&self, held: Held) -> Result<()> {
        let (connection, header) = (&self.connection, header_object(&self.id));
        let record = format!("{NOBODY} {}", random_id());
        let changes = held.guard(Change::Set(HOLDER_KEY, record.as_bytes()));
        let unlocked = async {
            // The lock is on the same object, so its release cannot overtake the record and need not wait for it.
            let recorded = connection
                .change(connection.client.send_update(&header, &changes))
                .await?;
            let (is_recorded, released) = tokio::join!(connection.change(recorded), self.release());
            if is_recorded? {
                released
            } else {
                Err(self.lost())
            }
        };
        unlocked
            .await
            .map_err(|error| connection.end(&format!("cannot release a lock: {error}")))
    }

    /// Fails if another session has had the lock since this one took it.
    pub(crate) async fn confirm(&self, held: &Held) -> Result<()> {
        let (connection, header) = (&self.connection, header_object(&self.id));
        match connection
            .read(connection.client.value(&header, HOLDER_KEY))
            .await?
        {
            Some(record) if record == held.record.as_bytes() => Ok(()),
            _ => Err(self.lost()),
        }
    }

    /// Takes only RBD's lock, which is enough for an image that no other session knows.
    pub(crate) async fn acquire(&self) -> Result<Geometry> {
        let image = self.image.clone();
        let acquired = self
            .connection
            .blocking(move |_| match image.acquire_lock() {
                // An owner that appeared after the check has refused to hand the lock over.
                Err(Errno(libc::EROFS | libc::EBUSY | libc::EAGAIN)) => Ok(None),
                Err(error) => Err(error),
                Ok(()) => Ok(Some(
                    image.geometry().inspect_err(|_| _ = image.release_lock())?,
                )),
            });
        self.connection
            .change(acquired)
            .await?
            .ok_or_else(contended)
    }

    pub(crate) async fn resize(&self, size_bytes: u64, may_shrink: bool) -> Result<()> {
        let image = self.image.clone();
        self.connection
            .change(
                self.connection
                    .blocking(move |_| image.resize(size_bytes, may_shrink)),
            )
            .await
    }

    pub(crate) async fn release(&self) -> Result<()> {
        let (connection, image) = (&self.connection, self.image.clone());
        let released = connection
            .change(connection.blocking(move |_| image.release_lock()))
            .await;
        released.map_err(|error| connection.end(&format!("cannot release a lock: {error}")))
    }

    /// Checks that the lock may be taken, and fences a holder that did not leave. `None` asks for another attempt.
    async fn prepare(&self, name: &str, token: u32) -> Result<Option<Header>> {
        let (connection, client) = (&self.connection, &self.connection.client);
        let read_header = || connection.query(Header::read(client, &self.id));
        let (header, owner) = tokio::try_join!(read_header(), lock_owner(connection, &self.id))?;
        match owner {
            Some(owner)
                if owner.address == client.address()
                    && connection.releasing.try_write().is_err() =>
            {
                connection
                    .query(connection.releasing.write().map(|_| Ok(())))
                    .await?;
                return Ok(None);
            }
            Some(owner) => return Err(self.locked_by(&owner.address).await?),
            None if header.token > token => return Err(StoreError::NewerToken(header.token)),
            None => {}
        }
        if let Some(holder) =
            holder_address(&header.holder_value).filter(|it| *it != client.address())
        {
            // The two reads above have no order. Only a record that spans a moment without an owner proves a loss.
            if lock_owner(connection, &self.id).await?.is_some()
                || read_header().await?.holder_value != header.holder_value
            {
                return Ok(None);
            }
            // After an eviction by another session, this gives our client the map with the entry.
            fence(connection, holder).await?;
        }
        if header.token == 0 {
            self.refuse_foreign_watchers().await?;
            removal::prepare_trash(connection).await?;
        }
        if header.features & EXCLUSIVE_LOCK == 0 {
            self.enable_lock(name).await?;
        }
        Ok(Some(header))
    }

    /// Stores the holder and the token, unless either has changed since `header` was read. Returns the record.
    async fn record(&self, header: &Header, token: u32) -> Result<Option<String>> {
        let (connection, client) = (&self.connection, &self.connection.client);
        let record = format!("{} {}", client.address(), random_id());
        let (object, token) = (header_object(&self.id), token_value(token, &self.id));
        let changes = [
            Change::RequireObject,
            Change::Expect(HOLDER_KEY, &header.holder_value),
            Change::Expect(TOKEN_KEY, &header.token_value),
            Change::Set(HOLDER_KEY, record.as_bytes()),
            Change::Set(TOKEN_KEY, &token),
        ];
        connection
            .query(catalog::require_image(client, &self.id))
            .await?;
        Ok(connection
            .change(client.update(&object, &changes))
            .await?
            .then_some(record))
    }

    /// QEMU takes the lock only at its first write, and not at all without the feature, but it always watches.
    async fn refuse_foreign_watchers(&self) -> Result<()> {
        let (connection, image) = (&self.connection, self.image.clone());
        for address in connection
            .query(connection.blocking(move |_| image.watchers()))
            .await?
        {
            if registry::get(connection, &address).await?.is_none() {
                return Err(in_foreign_use(&address));
            }
        }
        Ok(())
    }

    async fn enable_lock(&self, name: &str) -> Result<()> {
        let (connection, image) = (&self.connection, self.image.clone());
        // Reading the geometry makes librbd load the new features.
        let enabled = connection.blocking(move |_| {
            image
                .enable_exclusive_lock()
                .and_then(|()| image.geometry())
        });
        match connection.change(enabled).await {
            Err(StoreError::Invalid(_) | StoreError::Unavailable(_)) => {
                Err(StoreError::Invalid(format!(
                    "the RBD image lacks a feature that fencing needs: run `rbd feature enable {}/{name} exclusive-lock`",
                    connection.settings().place()
                )))
            }
            other => other.map(drop),
        }
    }

    async fn locked_by(&self, address: &str) -> Result<StoreError> {
        Ok(match registry::get(&self.connection, address).await? {
            Some(owner) => StoreError::Locked(format!(
                "the disk is locked by host {} (Ceph client {address})",
                owner.host_id
            )),
            None => in_foreign_use(address),
        })
    }

    fn lost(&self) -> StoreError {
        self.connection
            .end("another session has taken an image's lock")
    }
}

fn holder_address(record: &[u8]) -> Option<&str> {
    let (address, _nonce) = str::from_utf8(record).ok()?.split_once(' ')?;
    (address != NOBODY).then_some(address)
}

fn contended() -> StoreError {
    StoreError::Locked("another Ceph client is taking the disk's lock".into())
}
