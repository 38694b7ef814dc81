//! Everything that a host holds under one key. Mirrors `session.rs` of `lun-server`.

mod duties;
mod files;
mod locks;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use cluster_model::LogIndex;
use cluster_model::storage::lun::{HostKey, LunFileId, LunRecord, LunStep, SegmentSet};

pub(super) use self::files::Request;
pub(super) use self::locks::{Slot, Target};
use super::broker::Host;
use super::executor::Lock;
use super::gate::Gate;
use super::{Failure, Mutant, Result, World};

pub(super) struct Session {
    pub(super) world: Rc<World>,
    pub(super) host: usize,
    pub(super) key: HostKey,
    pub(super) gate: Gate,
    pub(super) pool: RefCell<BTreeSet<u32>>,
    slots: RefCell<BTreeMap<LunFileId, Rc<Slot>>>,
    /// The number of grants that the pool has received.
    grants: Cell<u64>,
    refilling: Rc<Lock>,
    /// The last turn as keeper in which this host has grown the LUN, and the result.
    grown: Cell<Option<(LogIndex, u32)>>,
    growing: Rc<Lock>,
}

impl Session {
    pub(super) fn new(world: &Rc<World>, host: usize, key: HostKey) -> Session {
        Session {
            world: world.clone(),
            host,
            key,
            gate: Gate::new(world, host),
            pool: RefCell::default(),
            slots: RefCell::default(),
            grants: Cell::new(0),
            refilling: Lock::new(&world.executor),
            grown: Cell::new(None),
            growing: Lock::new(&world.executor),
        }
    }

    fn host(&self) -> &Host {
        &self.world.hosts[self.host]
    }

    pub(super) fn record(&self) -> Arc<LunRecord> {
        self.host().view()
    }

    pub(super) async fn propose(&self, step: LunStep) -> Result<Arc<LunRecord>> {
        self.world.propose(self.host, self.key, step).await?;
        self.as_member()
    }

    async fn confirm(&self) -> Result<Arc<LunRecord>> {
        self.world.confirm(self.host).await?;
        self.as_member()
    }

    fn as_member(&self) -> Result<Arc<LunRecord>> {
        let record = Some(self.record()).filter(|it| it.is_member(self.key));
        record.ok_or(Failure::Unavailable)
    }

    /// Runs device I/O on a thread, which continues if its caller is dropped.
    async fn work<T: 'static>(
        self: &Rc<Session>,
        work: impl AsyncFnOnce(&Session) -> T + 'static,
    ) -> T {
        let (session, process) = (self.clone(), self.host().process.borrow().clone());
        let work = async move { work(&session).await };
        self.world.executor.start(&process, work).result().await
    }

    /// Waits as long as a read of the LUN takes.
    async fn read(&self) {
        self.world.queue(self.host).await;
    }

    async fn unused(&self, segments: &SegmentSet) -> SegmentSet {
        self.read().await;
        self.world.layout.borrow().unused(segments)
    }

    fn slot(&self, id: LunFileId) -> Rc<Slot> {
        let mut slots = self.slots.borrow_mut();
        slots
            .entry(id)
            .or_insert_with(|| Slot::new(&self.world))
            .clone()
    }

    /// Preempts every registered key that is no member's, and returns whether the log knew all of them.
    pub(super) async fn preempt_others(&self) -> Result<bool> {
        let world = &self.world;
        let older = self.record();
        let before = world.read_keys(self.host).await?;
        let confirmed = self.confirm().await?;
        let record = if world.is(Mutant::PreemptsByOlderRecord) {
            older
        } else {
            confirmed
        };
        let victims = record.keys_to_preempt(&before);
        for victim in &victims {
            world.preempt((self.host, self.key), *victim).await?;
        }
        match world.read_keys(self.host).await? {
            _ if world.is(Mutant::NoReadBack) => Ok(true),
            now if !now.contains(&self.key) => Err(Failure::NotRegistered),
            now if !now.is_disjoint(&victims) => Err(Failure::Unavailable),
            _ => Ok(victims.iter().all(|key| record.hosts.contains_key(key))),
        }
    }

    fn needs_refill(&self, record: &LunRecord) -> bool {
        let granted = record.hosts.get(&self.key).map_or(0, |it| it.granted.len());
        self.pool.borrow().len() <= granted as usize / 2 && !record.free.is_empty()
    }

    /// Asks for more segments if the pool is at most half full. Returns whether it has any afterwards.
    async fn refill(&self) -> Result<bool> {
        let _refilling = self.refilling.write().await;
        let record = self.accept_grant()?;
        if self.needs_refill(&record) {
            let remaining = self.pool.borrow().iter().copied().collect();
            let taken = record.hosts[&self.key].pool.difference(&remaining);
            let used = match self.world.is(Mutant::ReportsUnlinkedSegments) {
                true => taken,
                false => taken.difference(&self.unused(&taken).await),
            };
            let grants = self.grants.get();
            self.propose(LunStep::Refill { grants, used }).await?;
            self.accept_grant()?;
        }
        Ok(!self.pool.borrow().is_empty())
    }

    fn accept_grant(&self) -> Result<Arc<LunRecord>> {
        let record = self.as_member()?;
        let host = &record.hosts[&self.key];
        if host.grants > self.grants.replace(host.grants)
            || self.world.is(Mutant::AcceptsGrantTwice)
        {
            self.pool.borrow_mut().extend(host.granted.iter());
        }
        Ok(record)
    }
}
