//! One session's client. Every call to Ceph passes through here, for its deadline and its error message.
//!
//! librados retries a request until the cluster answers, and cannot withdraw it. A query that takes too long is
//! abandoned. A change that takes too long may still happen, so it ends the session.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use session_store::{Result, StoreError};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, RwLock, Semaphore, watch};
use tokio::time::timeout;

use crate::config::Settings;
use crate::ffi::{Answer, Client, Entries, Errno, optional};
use crate::sign_in::{sign_in, unreachable};

/// The limit for everything but data. It exceeds the 5 s for which librbd waits for a dead watcher.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// A hung cluster occupies this many of tokio's 512 blocking threads.
const BLOCKING_CALLS_MAX: usize = 48;
/// Deleting an image can take minutes, and loads the cluster.
const DELETIONS_MAX: usize = 2;

/// The state that the sessions of one pool share.
pub(crate) struct Pool {
    pub(crate) settings: Settings,
    threads: Arc<Semaphore>,
    pub(crate) deletion_slots: Semaphore,
    /// The names of the images that are being deleted.
    pub(crate) deleting: Mutex<HashSet<String>>,
}

pub(crate) struct Connection {
    pub(crate) pool: Arc<Pool>,
    pub(crate) client: Arc<Client>,
    /// Marks this session's drafts.
    pub(crate) id: String,
    pub(crate) registered: OnceCell<()>,
    /// Each file that was dropped with its lock holds this shared until the lock is released.
    pub(crate) releasing: Arc<RwLock<()>>,
    /// Runs the cleanup of dropped files, whichever thread drops them.
    pub(crate) runtime: Handle,
    end_reason: watch::Sender<Option<String>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Read,
    Write,
}

impl Pool {
    pub(crate) fn new(settings: Settings) -> Pool {
        Pool {
            settings,
            threads: Arc::new(Semaphore::new(BLOCKING_CALLS_MAX)),
            deletion_slots: Semaphore::new(DELETIONS_MAX),
            deleting: Mutex::default(),
        }
    }

    /// Runs a call on a blocking thread. The thread counts until the call returns, even if the future is dropped.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.threads.clone().acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            call()
        });
        joined(task).await
    }
}

impl Connection {
    pub(crate) async fn open(pool: &Arc<Pool>) -> Result<Arc<Connection>> {
        let shared = pool.clone();
        let client = timeout(DEADLINE, pool.blocking(move || sign_in(&shared.settings))).await;
        Ok(Arc::new(Connection {
            pool: pool.clone(),
            client: client.map_err(|_| unreachable(&pool.settings))??,
            id: random_id(),
            registered: OnceCell::new(),
            releasing: Arc::default(),
            runtime: Handle::current(),
            end_reason: watch::Sender::new(None),
        }))
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.pool.settings
    }

    pub(crate) fn ensure_open(&self) -> Result<()> {
        let reason = self.end_reason.borrow().clone();
        reason.map_or(Ok(()), |reason| Err(StoreError::Lost(reason)))
    }

    /// Ends the session for good, and fails its waiting calls. The first reason is kept.
    pub(crate) fn end(&self, cause: &str) -> StoreError {
        let mut reason = format!(
            "the Ceph session {} has ended: {cause}",
            self.client.address()
        );
        self.end_reason
            .send_modify(|first| reason = first.get_or_insert(reason.clone()).clone());
        StoreError::Lost(reason)
    }

    /// Prepares a blocking call, for one of the following methods.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Arc<Client>) -> T + Send + 'static,
    ) -> T {
        let client = self.client.clone();
        self.pool.blocking(move || call(&client)).await
    }

    /// Reads metadata.
    pub(crate) async fn query<T>(&self, call: impl Future<Output = Answer<T>>) -> Result<T> {
        let answer = timeout(DEADLINE, self.run(Access::Read, call)).await;
        answer.unwrap_or_else(|_| Err(self.explain(Access::Read, Errno(libc::ETIMEDOUT))))
    }

    /// Changes metadata.
    pub(crate) async fn change<T>(&self, call: impl Future<Output = Answer<T>>) -> Result<T> {
        let answer = timeout(DEADLINE, self.run(Access::Write, call)).await;
        answer.unwrap_or_else(|_| Err(self.explain(Access::Write, Errno(libc::ETIMEDOUT))))
    }

    /// Reads data. There is no deadline, so that an OSD's restart only delays a guest.
    pub(crate) async fn read<T>(&self, call: impl Future<Output = Answer<T>>) -> Result<T> {
        self.run(Access::Read, call).await
    }

    /// Writes data, also without a deadline.
    pub(crate) async fn write<T>(&self, call: impl Future<Output = Answer<T>>) -> Result<T> {
        self.run(Access::Write, call).await
    }

    /// Lists the omap entries with a prefix, and removes it from their keys. A missing object has none.
    pub(crate) async fn entries(&self, object: &str, prefix: &str) -> Result<Entries> {
        let (mut entries, mut after) = (Entries::new(), String::new());
        loop {
            let page =
                self.query(async { optional(self.client.page(object, prefix, &after).await) });
            let (page, has_more) = page.await?.unwrap_or_default();
            for (key, value) in page {
                entries.insert(key[prefix.len()..].to_owned(), value);
                after = key;
            }
            if !has_more {
                return Ok(entries);
            }
        }
    }

    /// Runs a query of the monitors, and parses its JSON output.
    pub(crate) async fn ask_monitors<T: serde::de::DeserializeOwned>(
        &self,
        mut command: serde_json::Value,
    ) -> Result<T> {
        command["format"] = "json".into();
        let name = command["prefix"].clone();
        let output = self
            .query(self.blocking(move |client| client.monitor_command(&command)))
            .await?;
        // Some releases print a second document after the first.
        let mut parser = serde_json::Deserializer::from_slice(&output);
        T::deserialize(&mut parser).map_err(|error| {
            StoreError::Unavailable(format!("cannot parse Ceph's answer to {name}: {error}"))
        })
    }

    async fn run<T>(&self, access: Access, call: impl Future<Output = Answer<T>>) -> Result<T> {
        let mut reason = self.end_reason.subscribe();
        self.ensure_open()?;
        tokio::select! {
            biased;
            answer = call => answer.map_err(|error| self.explain(access, error)),
            _ = reason.changed() => Err(self.end("it was closed")),
        }
    }

    fn explain(&self, access: Access, error: Errno) -> StoreError {
        let settings = self.settings();
        let (place, pool, user) = (settings.place(), &settings.pool, &settings.user);
        match (error.0, access) {
            (libc::ENOENT, _) => StoreError::NotFound,
            (libc::EEXIST, _) => StoreError::Exists,
            _ if error == Errno::BLOCKLISTED => self.end("it is on the cluster's blocklist"),
            (libc::EROFS, _) => self.end("it has lost an image's lock"),
            (libc::ETIMEDOUT, Access::Write) => {
                self.end("the cluster did not confirm a change in time; check `ceph status`")
            }
            (libc::ETIMEDOUT, Access::Read) => StoreError::Unavailable(format!(
                "the Ceph pool {place} does not answer: check the network and `ceph status`"
            )),
            (libc::EDQUOT, _) => StoreError::Full(format!(
                "the Ceph pool {pool} has reached its quota: delete data, or raise it with `ceph osd pool set-quota`"
            )),
            (libc::ENOSPC, _) => StoreError::Full(format!(
                "the Ceph pool {pool} is full: delete data or add OSDs; see `ceph df`"
            )),
            (libc::EPERM | libc::EACCES, Access::Write) => StoreError::ReadOnly(format!(
                "{user} may not write to the Ceph pool {place}: {}",
                settings.key_advice()
            )),
            (libc::EPERM | libc::EACCES, Access::Read) => StoreError::Invalid(format!(
                "{user} has no access to the Ceph pool {place}: {}",
                settings.key_advice()
            )),
            (
                libc::EINVAL | libc::EFBIG | libc::ENAMETOOLONG | libc::ENOSYS | libc::EOPNOTSUPP,
                _,
            ) => StoreError::Invalid(format!(
                "the Ceph pool {place} does not support the request ({error}): check the size, the image's features, and that the pool is replicated"
            )),
            _ => StoreError::Unavailable(format!(
                "a request to the Ceph pool {place} failed: {error}"
            )),
        }
    }
}

/// Runs a change of several steps to its end, even if the caller drops the future.
pub(crate) async fn uninterrupted<T: Send + 'static>(
    steps: impl Future<Output = T> + Send + 'static,
) -> T {
    joined(host_util::spawn(steps)).await
}

async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    match task.await.map_err(|error| error.try_into_panic()) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

pub(crate) fn random_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
