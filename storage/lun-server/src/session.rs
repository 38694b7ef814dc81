//! Everything that a host holds under one key. A session ends for good when its key is retired.

mod duties;
mod files;
mod liveness;
mod locks;
mod queued;
mod readers;
mod trims;
mod unmap;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::LogIndex;
use cluster_model::storage::lun::{HostKey, LunFileId, LunRecord, LunStep};
use host_util::lock::MutexExt;
use lun_layout::{Pool, Segment};
use tokio::sync::{Notify, Semaphore, watch};

pub(crate) use self::locks::Slot;
use self::trims::Released;
use crate::array::Array;
use crate::content::{Content, to_set};
use crate::error::{Result, ServerError};
use crate::gate::Gate;
use crate::ledger::{Ledger, View};
use crate::runtime::{Runtime, Safeguard};

/// The limit on blocking requests, such as allocations and flushes. It leaves threads for other volumes while this one hangs.
const THREADS_MAX: usize = 96;
/// The same for probes and heartbeats, which must not wait for those threads.
const URGENT_THREADS_MAX: usize = 16;
/// The same for unmapping deleted files, which is slow and must not take the threads of guests.
const UNMAP_THREADS_MAX: usize = 2;

pub(crate) struct Session {
    pub(crate) key: HostKey,
    pub(crate) gate: Arc<Gate>,
    runtime: &'static dyn Runtime,
    pub(crate) content: Content,
    ledger: Arc<dyn Ledger>,
    views: watch::Receiver<View>,
    slots: Mutex<BTreeMap<LunFileId, Arc<Slot>>>,
    pub(crate) pool: Pool,
    /// The number of grants that the pool has received.
    grants: tokio::sync::Mutex<u64>,
    /// Signaled when a write has taken a segment from the pool.
    pool_shrank: Notify,
    /// The last turn as keeper in which this host has grown the LUN, and the result. Locked while it writes.
    grown: Arc<tokio::sync::Mutex<Option<(LogIndex, u32)>>>,
    /// Locked from the announcement of a trim until its report.
    released: Arc<tokio::sync::Mutex<Released>>,
    threads: Arc<Semaphore>,
    urgent_threads: Arc<Semaphore>,
    unmap_threads: Arc<Semaphore>,
}

impl Session {
    pub(crate) fn new(
        runtime: &'static dyn Runtime,
        key: HostKey,
        gate: Arc<Gate>,
        content: Content,
        ledger: Arc<dyn Ledger>,
    ) -> Session {
        Session {
            key,
            gate,
            runtime,
            content,
            views: ledger.views(),
            ledger,
            slots: Mutex::default(),
            pool: Pool::default(),
            grants: Default::default(),
            pool_shrank: Notify::new(),
            grown: Arc::default(),
            released: Arc::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            urgent_threads: Arc::new(Semaphore::new(URGENT_THREADS_MAX)),
            unmap_threads: Arc::new(Semaphore::new(UNMAP_THREADS_MAX)),
        }
    }

    pub(crate) fn view(&self) -> View {
        self.views.borrow().clone()
    }

    pub(crate) fn record(&self) -> Arc<LunRecord> {
        self.views.borrow().record.clone()
    }

    /// Proposes a step, and returns the record after it. Fails if this key could not take it any more.
    pub(crate) async fn propose(&self, step: LunStep) -> Result<Arc<LunRecord>> {
        self.ledger.propose(self.key, step).await?;
        self.as_member()
    }

    pub(crate) async fn confirm(&self) -> Result<Arc<LunRecord>> {
        self.ledger.confirm().await?;
        self.as_member()
    }

    fn as_member(&self) -> Result<Arc<LunRecord>> {
        Some(self.record())
            .filter(|it| it.is_member(self.key))
            .ok_or(ServerError::Retired)
    }

    /// Runs device I/O on one of the session's threads.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Content) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.work_on(&self.threads, work).await
    }

    async fn work_urgently<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Content) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.work_on(&self.urgent_threads, work).await
    }

    async fn work_on<T: Send + 'static>(
        &self,
        threads: &Arc<Semaphore>,
        work: impl FnOnce(&Content) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (thread, content) = (threads.clone().acquire_owned().await, self.content.clone());
        self.runtime
            .blocking(move || {
                let _thread = thread;
                work(&content)
            })
            .await
    }

    fn slot(&self, id: LunFileId) -> Arc<Slot> {
        self.slots.locked().entry(id).or_default().clone()
    }

    /// For a mutant, replaces the file's lock with a new one, so that nothing waits for the running writes.
    fn may_omit_drain(&self, drain: Safeguard, id: LunFileId) {
        if self.runtime.omits(drain) {
            self.slots.locked().remove(&id);
        }
    }

    /// Whether hosts must register. A LUN that has failed a later test still has its reservation.
    pub(crate) async fn uses_keys(&self) -> Result<bool> {
        let (array, is_fenced) = (self.gate.array.clone(), self.view().is_fenced);
        self.runtime
            .blocking(move || {
                Ok(is_fenced || array.registrations()?.is_some_and(|it| it.is_reserved))
            })
            .await
    }

    /// Preempts every registered key that is no member's, and returns whether the log knew all of them.
    pub(crate) async fn preempt_others(&self) -> Result<bool> {
        let (key, array) = (self.key, self.gate.array.clone());
        let read =
            |array: Arc<dyn Array>| array.registrations()?.ok_or(ServerError::NoReservations);
        let before = self.runtime.blocking({
            let array = array.clone();
            move || read(array)
        });
        let before = before.await?;
        let record = self.confirm().await?;
        let victims = record.keys_to_preempt(&before.keys);
        let knew_all = victims.iter().all(|key| record.hosts.contains_key(key));
        self.runtime
            .blocking(move || {
                victims
                    .iter()
                    .try_for_each(|victim| array.preempt(key, *victim))?;
                match read(array)? {
                    now if !now.is_reserved || !now.keys.contains(&key) => {
                        Err(ServerError::NotRegistered)
                    }
                    now if !now.keys.is_disjoint(&victims) => Err(ServerError::NotPreempted),
                    _ => Ok(knew_all),
                }
            })
            .await
    }

    /// Whether this host should take a new key, because the eviction of this one would free segments that others need.
    pub(crate) fn should_return_pool(&self) -> bool {
        self.pool.remaining() > 0 && self.record().wants_pool_of(self.key)
    }

    /// Asks for more segments if the pool is at most half full. Returns whether it has any afterwards.
    async fn refill(&self) -> Result<bool> {
        let mut grants = self.grants.lock().await;
        let record = self.accept_grant(&mut grants)?;
        let Some(host) = record.hosts.get(&self.key) else {
            return Err(ServerError::Retired);
        };
        if self.pool.remaining() <= host.granted.len() as usize / 2 && !record.free.is_empty() {
            // A segment that was taken but is not linked yet stays in the log's pool, so a crash cannot leak it.
            let taken = host.pool.difference(&to_set(self.pool.segments()));
            let used = self.work(move |content| Ok(taken.difference(&content.unused(&taken)?)));
            let step = LunStep::Refill {
                grants: *grants,
                used: used.await?.pages().next().unwrap_or_default(),
            };
            self.propose(step).await?;
            self.accept_grant(&mut grants)?;
        }
        Ok(self.pool.remaining() > 0)
    }

    /// Each request names the previous grant, so at most one is new.
    fn accept_grant(&self, grants: &mut u64) -> Result<Arc<LunRecord>> {
        let record = self.as_member()?;
        if let Some(host) = record.hosts.get(&self.key)
            && (host.grants > *grants || self.runtime.omits(Safeguard::GrantsOnce))
        {
            self.pool.grant(host.granted.iter().map(Segment));
            *grants = host.grants;
        }
        Ok(record)
    }

    async fn settle(&self) {
        self.runtime.sleep(self.view().settle).await;
    }
}
