//! The list of Baton's clients in a pool. Only a listed client is ever blocklisted.
//!
//! A client registers before it first watches or writes anything. It unregisters after its last request has been
//! answered, which a blocklisted client cannot do. A client that is not listed is therefore foreign, or harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use host_util::lock::MutexExt;
use serde::{Deserialize, Serialize};
use session_store::{Result, StoreError};

use crate::connection::Connection;
use crate::ffi::{Change, optional};
use crate::liveness::Process;

/// Maps a client's address to its [`Registration`] in JSON.
const OBJECT: &str = "baton_clients";

/// The session IDs of this process's registered clients that have not shut down.
static RUNNING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) session: String,
    pub(crate) host_id: String,
    #[serde(flatten)]
    pub(crate) process: Process,
    /// See [`crate::liveness::Evidence`].
    pub(crate) ended_seconds: Option<u64>,
}

impl Registration {
    /// For a client of this host and boot.
    pub(crate) fn is_running(&self, current: &Process) -> bool {
        if self.process == *current {
            RUNNING.locked().contains(&self.session)
        } else {
            self.process.is_running()
        }
    }
}

/// Registers the session's client, unless it is registered.
pub(crate) async fn register(connection: &Connection) -> Result<()> {
    let first_time = || async {
        let registration = Registration {
            session: connection.id.clone(),
            host_id: connection.settings().host_id.clone(),
            process: Process::current().map_err(unreadable_proc)?,
            ended_seconds: None,
        };
        let session = connection.id.clone();
        RUNNING.locked().insert(session.clone());
        connection.client.before_shutdown(move |client| {
            let changes = [Change::RequireObject, Change::Unset(client.address())];
            if let Err(error) = futures::executor::block_on(client.update(OBJECT, &changes)) {
                tracing::debug!(%error, address = client.address(), "a Ceph client stays registered");
            }
            RUNNING.locked().remove(&session);
        });
        put(connection, connection.client.address(), &registration).await
    };
    connection
        .registered
        .get_or_try_init(first_time)
        .await
        .copied()
}

pub(crate) async fn get(connection: &Connection, address: &str) -> Result<Option<Registration>> {
    let value =
        connection.query(async { optional(connection.client.value(OBJECT, address).await) });
    value
        .await?
        .flatten()
        .map(|it| parse(address, &it))
        .transpose()
}

pub(crate) async fn list(connection: &Connection) -> Result<BTreeMap<String, Registration>> {
    let entries = connection.entries(OBJECT, "").await?.into_iter();
    entries
        .map(|(address, value)| parse(&address, &value).map(|it| (address, it)))
        .collect()
}

pub(crate) async fn put(
    connection: &Connection,
    address: &str,
    registration: &Registration,
) -> Result<()> {
    let value =
        serde_json::to_vec(registration).expect("a registration has only strings and numbers");
    connection
        .change(
            connection
                .client
                .update(OBJECT, &[Change::Set(address, &value)]),
        )
        .await
        .map(drop)
}

pub(crate) async fn remove(connection: &Connection, address: &str) -> Result<()> {
    connection
        .change(connection.client.update(OBJECT, &[Change::Unset(address)]))
        .await
        .map(drop)
}

pub(crate) fn unreadable_proc(error: std::io::Error) -> StoreError {
    StoreError::Unavailable(format!(
        "cannot read this process's identity from /proc: {error}"
    ))
}

/// A damaged entry is an error, because ignoring it would leave its client unfenced.
fn parse(address: &str, value: &[u8]) -> Result<Registration> {
    serde_json::from_slice(value).map_err(|error| {
        StoreError::Unavailable(format!(
            "the entry {address} in the RADOS object {OBJECT} is damaged: {error}"
        ))
    })
}
