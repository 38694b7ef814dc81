//! Takes files over and gives them up, so that each has one writer in the cluster.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::storage::lun::{Access, HostKey, LunFileId, LunRecord, LunStep, Standing};
use cluster_model::{LogIndex, Token};
use host_util::lock::MutexExt;
use lun_layout::{Segment, Writer};
use storage_disk::lun::wire::{Failure, Target};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, Semaphore};

use super::Session;
use super::readers::SharedMap;
use crate::content::HeldFile;
use crate::error::Result;
use crate::runtime::Safeguard;

/// A live holder gives a file up within milliseconds. One that takes this long has lost its paths or its daemon.
const EXPEL_AFTER: Duration = Duration::from_secs(3);
/// The longest wait for a holder that is being evicted, in addition to the settle time.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(6);
/// The limit on one file's blocking writes. They may all wait for one allocation, and must leave threads for other files.
const WRITE_THREADS_MAX: usize = 64;

/// This host's state of one file.
#[derive(Default)]
pub(crate) struct Slot {
    /// Requests share this until their system calls have returned, so the exclusive lock drains them.
    pub(super) state: Arc<RwLock<Holding>>,
    pub(crate) map: SharedMap,
    pub(super) had_client: AtomicBool,
    /// The holder's entry and the token with which this host is waiting, and the start of that wait.
    waiting: Mutex<Option<((LogIndex, Token), Instant)>>,
    pub(super) write_threads: WriteThreads,
}

/// A file's share of the session's threads.
pub(super) struct WriteThreads(pub(super) Semaphore);

impl Default for WriteThreads {
    fn default() -> WriteThreads {
        WriteThreads(Semaphore::new(WRITE_THREADS_MAX))
    }
}

#[derive(Default)]
pub(super) struct Holding {
    open: Option<(HeldFile, LogIndex, Token)>,
    /// The last turn that this host has offered to end. It writes nothing more in it, even if the offer was lost.
    ended: LogIndex,
    /// Whether this host may have reported the file's deletion. A report that seemed to fail can free the segments at
    /// any time, so they are not unmapped again.
    pub(super) is_reported: bool,
}

/// The right to write a file during one request.
pub(super) type Writing = OwnedRwLockReadGuard<Holding, HeldFile>;

impl Holding {
    /// Returns the writer of a thin file that is open in the turn that began at `since`.
    pub(super) fn writer(&self, since: LogIndex) -> Option<&Writer> {
        let (file, ..) = self.open.as_ref().filter(|(_, turn, _)| *turn == since)?;
        file.thin().ok()
    }

    /// See [`Writer::release`]. An error closes the file, and the next write opens it again. Blocks.
    pub(super) fn release(&mut self, since: LogIndex, segment: Segment) -> Result<bool> {
        match self.open.take() {
            Some((HeldFile::Thin(writer), turn, token)) if turn == since => {
                let (writer, is_released) = writer.release(segment)?;
                self.open = Some((HeldFile::Thin(Box::new(writer)), turn, token));
                Ok(is_released)
            }
            open => {
                self.open = open;
                Ok(false)
            }
        }
    }
}

impl Slot {
    pub(super) fn has_trims(&self, since: LogIndex) -> bool {
        self.state
            .try_read()
            .is_ok_and(|state| state.writer(since).is_some_and(Writer::has_trims))
    }

    /// Whether the host has offered to end the turn that began at `since`.
    pub(super) fn has_ended(&self, since: LogIndex) -> bool {
        self.state
            .try_read()
            .is_ok_and(|state| state.ended >= since)
    }
}

impl Session {
    fn access(&self, target: Target) -> Access {
        self.views
            .borrow()
            .record
            .access(self.key, target.file, target.token)
    }

    /// Checks the token. Only the current state of the log can refuse a newer token or an unknown file.
    pub(super) async fn check(&self, target: Target) -> std::result::Result<(), Failure> {
        match self.access(target) {
            Access::Held { .. } | Access::Unheld => return Ok(()),
            Access::Refused { token } if token > target.token => {}
            Access::Refused { .. } | Access::Missing => drop(self.confirm().await?),
        }
        match self.access(target) {
            Access::Held { .. } | Access::Unheld => Ok(()),
            Access::Refused { token } => Err(Failure::Refused(token)),
            Access::Missing => Err(Failure::NotFound),
        }
    }

    /// Returns the file if this host has it open under the token.
    pub(super) async fn if_held(&self, slot: &Slot, target: Target) -> Option<Writing> {
        let state = slot.state.clone().read_owned().await;
        let Access::Held { since } = self.access(target) else {
            return None;
        };
        let open = OwnedRwLockReadGuard::try_map(state, |state| match &state.open {
            Some((file, turn, token)) if (*turn, *token) == (since, target.token) => Some(file),
            _ => None,
        });
        open.ok()
    }

    /// Takes the file over if necessary. Fails if that needs more than `patience`.
    pub(super) async fn hold(
        &self,
        slot: &Arc<Slot>,
        target: Target,
        patience: Option<Duration>,
    ) -> std::result::Result<Writing, Failure> {
        let (mut views, mut deadline) = (None, None);
        loop {
            if let Some(file) = self.if_held(slot, target).await {
                return Ok(file);
            }
            self.check(target).await?;
            let views = views.get_or_insert_with(|| self.views.clone());
            let view = views.borrow_and_update().clone();
            let patience = patience.unwrap_or(EXPEL_AFTER + EVICTION_TIMEOUT + view.settle);
            let deadline = *deadline.get_or_insert_with(|| self.runtime.now() + patience);
            let (record, Target { file, token }) = (self.as_member()?, target);
            let Some(known) = record.file(file) else {
                continue;
            };
            if self.runtime.now() >= deadline {
                return Err(held_elsewhere(&record, known.holder, view.is_fenced));
            }
            match known.holder {
                Some(holder) if holder == self.key => {
                    if self.open(slot, target).await? {
                        continue;
                    }
                }
                Some(holder) if known.successor == Some(self.key) => {
                    let since = known.held_since;
                    if view.is_fenced
                        && record.is_member(holder)
                        && self.is_overdue(slot, (since, token)).await
                    {
                        tracing::warn!(%holder, file = known.name(), "expelling a host that does not give up a file");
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
            let _ = self
                .runtime
                .timeout(EXPEL_AFTER / 10, views.changed())
                .await;
        }
    }

    /// Whether the holder has had enough time. It cannot give a file up while the log is unavailable.
    async fn is_overdue(&self, slot: &Slot, wait: (LogIndex, Token)) -> bool {
        if slot.waited(wait, self.runtime.now()) < EXPEL_AFTER / 10 {
            return false;
        }
        let confirmed = self
            .runtime
            .timeout(EXPEL_AFTER / 3, self.ledger.confirm())
            .await;
        if !matches!(confirmed, Some(Ok(()))) {
            *slot.waiting.locked() = None;
        }
        slot.waited(wait, self.runtime.now()) >= EXPEL_AFTER
    }

    /// Opens a file that the log gives to this host, or switches it to a new token once older writes have ended.
    /// Returns `false` if the host must wait for its next turn.
    async fn open(&self, slot: &Arc<Slot>, target: Target) -> Result<bool> {
        let mut state = slot.state.clone().write_owned().await;
        let Access::Held { since } = self.access(target) else {
            return Ok(true);
        };
        if state.ended >= since && !self.runtime.omits(Safeguard::OfferEndsTurn) {
            return Ok(false);
        }
        let Target { file, token } = target;
        if matches!(state.open, Some((_, turn, old)) if turn == since && old != token) {
            self.gate.settled().await;
        }
        let stored = if self.runtime.omits(Safeguard::TokensOnLun) {
            Token(u32::MAX)
        } else {
            token
        };
        let is_open = matches!(state.open, Some((_, turn, _)) if turn == since);
        let reader = if is_open { None } else { slot.map.take().await };
        let (slot, pool) = (slot.clone(), self.pool.clone());
        self.work(move |content| {
            match &mut state.open {
                Some((_, turn, old)) if (*turn, *old) == (since, token) => {}
                Some((held, turn, old)) if *turn == since => {
                    held.rekey(stored).map(|()| *old = token)?
                }
                open => {
                    let held = content.hold(file, reader, &slot.map.progress, pool, stored)?;
                    *open = Some((held, since, token));
                }
            }
            Ok(true)
        })
        .await
    }

    /// Waits for a file's writes, and starts none any more in the turn that began at `since`.
    pub(super) async fn end_turn(
        &self,
        id: LunFileId,
        since: LogIndex,
    ) -> OwnedRwLockWriteGuard<Holding> {
        let mut state = self.slot(id).state.clone().write_owned().await;
        if let Some((HeldFile::Thin(writer), ..)) =
            state.open.take_if(|(_, turn, _)| *turn <= since)
            && let Some(slot) = self.slots.locked().get(&id)
        {
            slot.map.offer(writer.into_reader());
        }
        state.ended = state.ended.max(since);
        self.gate.settled().await;
        state
    }

    /// Locks a new draft against its own deletion while its first record is written.
    pub(super) async fn lock_draft(
        &self,
        slot: &Slot,
        target: Target,
    ) -> Option<OwnedRwLockWriteGuard<Holding>> {
        let state = slot.state.clone().write_owned().await;
        matches!(self.access(target), Access::Held { .. }).then_some(state)
    }
}

impl Slot {
    fn waited(&self, turn: (LogIndex, Token), now: Instant) -> Duration {
        let mut waiting = self.waiting.locked();
        waiting.take_if(|(known, _)| *known != turn);
        now.duration_since(waiting.get_or_insert((turn, now)).1)
    }
}

fn held_elsewhere(record: &LunRecord, holder: Option<HostKey>, is_fenced: bool) -> Failure {
    let host = holder.and_then(|key| record.hosts.get(&key));
    let is_lost = host.is_some_and(|host| host.standing == Standing::Retired { is_drained: false });
    Failure::Unavailable(if is_lost && !is_fenced {
        "a lost node may still write the file, and the LUN has no fence; if that host is off, confirm that with clusterctl node confirm-off"
    } else {
        "another node has not given up the file yet"
    }.into())
}
