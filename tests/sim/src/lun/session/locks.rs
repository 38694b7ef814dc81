//! Takes files over and gives them up. Mirrors `session/locks.rs` of `lun-server`.

use std::cell::Cell;
use std::rc::Rc;

use cluster_model::storage::lun::{Access, LunFileId, LunStep};
use cluster_model::{LogIndex, Token};

use super::Session;
use crate::lun::executor::{Guard, Lock};
use crate::lun::layout::{Change, Turn, Write};
use crate::lun::{Failure, Mutant, Result, SETTLE_MS, World};

const EXPEL_AFTER_MS: u64 = 3_000;
/// The wait for a holder that must be expelled and evicted.
pub(super) const PATIENCE_MS: u64 = EXPEL_AFTER_MS + 6_000 + SETTLE_MS;

#[derive(Clone, Copy, Debug)]
pub(in crate::lun) struct Target {
    pub(in crate::lun) file: LunFileId,
    pub(in crate::lun) token: Token,
}

/// This host's state of one file.
pub(in crate::lun) struct Slot {
    /// Requests share this until their writes have returned, so the exclusive lock drains them.
    pub(super) lock: Rc<Lock>,
    open: Cell<Option<Turn>>,
    /// The last turn that this host has offered to end.
    pub(super) ended: Cell<LogIndex>,
    /// A segment that the writer has taken from the pool and not linked yet.
    pub(super) unlinked: Cell<Option<u32>>,
    /// Serializes extensions of the file.
    pub(super) tail: Rc<Lock>,
    pub(super) had_client: Cell<bool>,
    pub(super) last_used: Cell<u64>,
    /// The holder's entry and the token with which this host is waiting, and the start of that wait.
    waiting: Cell<Option<((LogIndex, Token), u64)>>,
}

impl Slot {
    pub(super) fn new(world: &World) -> Rc<Slot> {
        Rc::new(Slot {
            lock: Lock::new(&world.executor),
            open: Cell::new(None),
            ended: Cell::default(),
            unlinked: Cell::new(None),
            tail: Lock::new(&world.executor),
            had_client: Cell::new(false),
            last_used: Cell::new(world.now()),
            waiting: Cell::new(None),
        })
    }

    fn waited(&self, turn: (LogIndex, Token), now: u64) -> u64 {
        let known = self.waiting.get().filter(|(known, _)| *known == turn);
        let began = known.map_or(now, |(_, began)| began);
        self.waiting.set(Some((turn, began)));
        now - began
    }
}

impl Session {
    /// Returns the turn in which this host may write under the token.
    pub(super) fn turn(&self, target: Target) -> Option<Turn> {
        let Target { file, token } = target;
        match self.access(target) {
            Access::Held { since } => Some(Turn { file, since, token }),
            Access::Unheld | Access::Refused { .. } | Access::Missing => None,
        }
    }

    fn access(&self, target: Target) -> Access {
        self.record().access(self.key, target.file, target.token)
    }

    async fn check(&self, target: Target) -> Result<()> {
        match self.access(target) {
            Access::Held { .. } | Access::Unheld => return Ok(()),
            Access::Refused { token } if token > target.token => {}
            Access::Refused { .. } | Access::Missing => drop(self.confirm().await?),
        }
        match self.access(target) {
            Access::Held { .. } | Access::Unheld => Ok(()),
            Access::Refused { .. } => Err(Failure::Refused),
            Access::Missing => Err(Failure::NotFound),
        }
    }

    async fn if_held(&self, slot: &Slot, target: Target) -> Option<(Guard, Turn)> {
        let guard = slot.lock.read().await;
        let (open, token) = (slot.open.get()?, target.token);
        if self.world.is(Mutant::CoordinatorIgnoresToken) && token < open.token {
            return Some((guard, Turn { token, ..open }));
        }
        (self.turn(target) == Some(open)).then_some((guard, open))
    }

    /// Takes the file over if necessary, and returns the right to write it during one request.
    pub(super) async fn hold(
        &self,
        slot: &Slot,
        target: Target,
        patience_ms: u64,
    ) -> Result<(Guard, Turn)> {
        let (world, Target { file, token }) = (&self.world, target);
        let deadline = world.now() + patience_ms;
        loop {
            if let Some(held) = self.if_held(slot, target).await {
                return Ok(held);
            }
            self.check(target).await?;
            let record = self.as_member()?;
            let known = record.file(file).ok_or(Failure::NotFound)?;
            if world.now() >= deadline {
                return Err(Failure::Unavailable);
            }
            match known.holder {
                Some(holder) if holder == self.key => {
                    if self.open(slot, target).await? {
                        continue;
                    }
                }
                Some(holder) if known.successor == Some(self.key) => {
                    let since = known.held_since;
                    if world.is_fenced
                        && record.is_member(holder)
                        && self.is_overdue(slot, (since, token)).await
                    {
                        self.propose(LunStep::Expel { file, since }).await?;
                    }
                }
                _ => {
                    let after = self.propose(LunStep::Lock { file, token }).await?;
                    if after
                        .file(file)
                        .is_none_or(|it| it.holder == Some(self.key))
                    {
                        continue;
                    }
                }
            }
            let has_changed = || self.record().changed > record.changed;
            self.host()
                .changed
                .within(EXPEL_AFTER_MS / 10, has_changed)
                .await;
        }
    }

    async fn is_overdue(&self, slot: &Slot, wait: (LogIndex, Token)) -> bool {
        if slot.waited(wait, self.world.now()) < EXPEL_AFTER_MS / 10 {
            return false;
        }
        if self.world.confirm(self.host).await.is_err() {
            slot.waiting.set(None);
        }
        slot.waited(wait, self.world.now()) >= EXPEL_AFTER_MS
    }

    /// Opens a file, or switches it to a new token. Returns `false` if the host must wait for its next turn.
    async fn open(&self, slot: &Slot, target: Target) -> Result<bool> {
        let world = &self.world;
        let _guard = match world.is(Mutant::RekeysWithoutDrain) {
            true => slot.lock.read().await,
            false => slot.lock.write().await,
        };
        let Some(turn) = self.turn(target) else {
            return Ok(true);
        };
        if slot.ended.get() >= turn.since && !world.is(Mutant::WritesAfterUnlock) {
            return Ok(false);
        }
        if slot.open.get() == Some(turn) {
            return Ok(true);
        }
        match slot.open.get() {
            Some(open) if open.since == turn.since => self.gate.settled().await,
            _ => slot.unlinked.set(None),
        }
        self.read().await;
        world.opens(turn.file, turn.since);
        let stored = world
            .layout
            .borrow()
            .file(turn.file)
            .filter(|it| !it.is_deleted)
            .map(|it| it.found.token);
        if stored.ok_or(Failure::NotFound)? > turn.token && !world.is(Mutant::LockLowersToken) {
            return Err(Failure::Unavailable);
        }
        self.gate.pass(Write::File(turn, Change::Token)).await?;
        slot.open.set(Some(turn));
        Ok(true)
    }

    /// Waits for a file's writes, and starts none any more in the turn that began at `since`.
    pub(super) async fn end_turn(&self, id: LunFileId, since: LogIndex, drains: bool) -> Guard {
        let slot = self.slot(id);
        let guard = match drains {
            true => slot.lock.write().await,
            false => slot.lock.read().await,
        };
        slot.open.set(slot.open.get().filter(|it| it.since > since));
        slot.ended.set(slot.ended.get().max(since));
        self.gate.settled().await;
        guard
    }
}
