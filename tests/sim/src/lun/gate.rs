//! The gate through which every write of a session passes. Mirrors `gate.rs` of `lun-server`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::array::Watched;
use super::layout::Write;
use super::{Failure, Mutant, Result, SETTLE_MS, World};

const SLOW_WRITE_MS: u64 = 2_000;
const FAST_WRITE_MS: u64 = 10;

pub(super) struct Gate {
    world: Rc<World>,
    host: usize,
    is_open: Cell<bool>,
    writes: Cell<u32>,
    paths: Watched,
    /// The last time at which a path was found to have failed.
    doubt: Cell<Option<u64>>,
}

impl Gate {
    pub(super) fn new(world: &Rc<World>, host: usize) -> Gate {
        Gate {
            world: world.clone(),
            host,
            is_open: Cell::new(false),
            writes: Cell::new(0),
            paths: Rc::new(RefCell::new(world.paths(host))),
            doubt: Cell::new(None),
        }
    }

    pub(super) fn open(&self) {
        self.is_open.set(true);
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.get()
    }

    pub(super) fn close(&self) {
        self.is_open.set(false);
        self.world.hosts[self.host].changed.notify();
    }

    pub(super) async fn drain(&self) {
        self.close();
        let changed = &self.world.hosts[self.host].changed;
        changed.until(|| self.writes.get() == 0).await;
    }

    /// Returns the working paths, and records whether one has failed since the last call.
    pub(super) fn paths(&self) -> Vec<usize> {
        let paths = self.world.paths(self.host);
        let has_failed = self
            .paths
            .replace(paths.clone())
            .iter()
            .any(|it| !paths.contains(it));
        if has_failed && !self.world.is(Mutant::NoSettleAfterPathFailure) {
            self.doubt.set(Some(self.world.now()));
        }
        paths
    }

    fn may_have_repeated(&self, began: u64) -> bool {
        let took = self.world.now() - began;
        if took < FAST_WRITE_MS {
            return false;
        }
        self.paths();
        took >= SLOW_WRITE_MS || self.doubt.get() >= Some(began)
    }

    pub(super) async fn settled(&self) {
        self.paths();
        let until = self.doubt.get().map_or(0, |since| since + SETTLE_MS);
        self.world
            .sleep(until.saturating_sub(self.world.now()))
            .await;
    }

    pub(super) async fn pass(&self, write: Write) -> Result<()> {
        let world = &self.world;
        if !self.is_open() && !world.is(Mutant::ClosedGatePasses) {
            return Err(Failure::Unavailable);
        }
        self.writes.set(self.writes.get() + 1);
        let began = world.now();
        let result = world.submit(self.host, write, self.paths.clone()).await;
        if result == Err(Failure::Conflict) {
            self.close();
        }
        let has_failed = result == Err(Failure::Unavailable);

        if (has_failed && !world.is(Mutant::NoSettleAfterError)) || self.may_have_repeated(began) {
            world.sleep(SETTLE_MS).await;
        }
        self.writes.set(self.writes.get() - 1);
        if !self.is_open() {
            world.hosts[self.host].changed.notify();
        }
        result
    }
}
