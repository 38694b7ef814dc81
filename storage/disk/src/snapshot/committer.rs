//! Runs the commits of one snapshot file, one at a time.
//!
//! The first request that needs a commit starts it for all others, and records its result. If that request is dropped, the commit's
//! I/O continues, and the next request records it. No write to the table is therefore abandoned, which could let a late trim erase
//! a newer entry.

use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::SnapshotKind;
use futures::future::join_all;
use host_util::lock::MutexExt;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::table::{Commit, Table};
use super::{BLOCK_BYTES, ENTRY_BYTES};
use crate::disk::{Disk, DiskError};

/// A callback that receives the offset and length of each change to a snapshot's file, after the change.
pub type Observer = Box<dyn Fn(u64, u64) + Send>;

pub(super) struct Committer {
    file: Arc<dyn Disk>,
    /// The offset of the blocks in the file.
    blocks_at: u64,
    state: Mutex<State>,
    pub(super) observer: Mutex<Option<Observer>>,
    /// Notified when a commit ends or loses its request, and when a copy fails.
    pub(super) changed: Notify,
    cancelled: CancellationToken,
}

pub(super) struct State {
    pub(super) table: Table,
    stage: Stage,
    /// The number of failed commits, and the error of the last one.
    failure: Option<(u64, DiskError)>,
}

enum Stage {
    Idle,
    Running,
    /// The request that waited for this commit was dropped.
    Unattended(Box<Started>),
}

struct Started {
    commit: Commit,
    /// A task of its own, because requests that nobody polls would keep the file's request slots.
    io: AbortOnDropHandle<Result<(), DiskError>>,
    was_unattended: bool,
}

/// Leaves an unfinished commit to the next request when its own is dropped.
struct Running<'c> {
    committer: &'c Committer,
    started: Option<Box<Started>>,
}

impl State {
    /// Whether no commit is under way or needed.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle) && !self.table.has_work()
    }

    fn failures(&self) -> u64 {
        self.failure.as_ref().map_or(0, |(count, _)| *count)
    }
}

impl Committer {
    pub(super) fn new(
        file: Arc<dyn Disk>,
        kind: SnapshotKind,
        disk_bytes: u64,
        cancelled: CancellationToken,
    ) -> Committer {
        Committer {
            file,
            blocks_at: SnapshotKind::blocks_at(disk_bytes),
            state: Mutex::new(State {
                table: Table::new(kind, disk_bytes.div_ceil(BLOCK_BYTES)),
                stage: Stage::Idle,
                failure: None,
            }),
            observer: Mutex::default(),
            changed: Notify::new(),
            cancelled,
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Runs a commit, or waits for `changed` if none can run. The caller creates that before it examines the table.
    ///
    /// A failure is reported to all waiting tasks, so that a full volume gives their writes back together.
    pub(super) async fn advance(
        &self,
        changed: Notified<'_>,
        may_mark_ahead: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), DiskError> {
        let (failures, started) = {
            let mut state = self.state();
            (state.failures(), self.start(&mut state, may_mark_ahead))
        };
        let mut running = Running {
            committer: self,
            started,
        };
        match &mut running.started {
            Some(started) => {
                let result = (&mut started.io).await;
                running.end(result.unwrap_or(Err(DiskError::Closed)));
            }
            None => changed.await,
        }
        match &self.state().failure {
            Some((count, error)) if *count != failures => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Returns the commit that the caller must run, if any.
    fn start(
        &self,
        state: &mut State,
        may_mark_ahead: &(dyn Fn() -> bool + Sync),
    ) -> Option<Box<Started>> {
        if state.is_idle() {
            return None;
        }
        let commit = match std::mem::replace(&mut state.stage, Stage::Running) {
            Stage::Running => return None,
            Stage::Unattended(started) => return Some(started),
            // Asked under the lock, so that no region is marked after all were given up.
            Stage::Idle => state.table.plan(may_mark_ahead()),
        };
        let writes = commit.writes.iter().map(|(first, entries)| {
            let numbers = entries.iter().flat_map(|it| it.number().to_le_bytes());
            (first * ENTRY_BYTES, numbers.collect())
        });
        let io = write_and_flush(self.file.clone(), writes.collect());
        Some(Box::new(Started {
            io: AbortOnDropHandle::new(host_util::spawn(io)),
            commit,
            was_unattended: false,
        }))
    }

    fn report(&self, commit: &Commit) {
        let Some(observer) = &*self.observer.locked() else {
            return;
        };
        for (first, entries) in &commit.writes {
            observer(first * ENTRY_BYTES, entries.len() as u64 * ENTRY_BYTES);
        }
        for block in &commit.entered {
            observer(self.blocks_at + block * BLOCK_BYTES, BLOCK_BYTES);
        }
    }
}

async fn write_and_flush(
    file: Arc<dyn Disk>,
    writes: Vec<(u64, Vec<u8>)>,
) -> Result<(), DiskError> {
    // All writes must have ended before the next commit begins, even if one fails.
    let writes = writes.into_iter();
    let written = join_all(writes.map(|(offset, data)| file.write(offset, data.into()))).await;
    written.into_iter().collect::<Result<(), DiskError>>()?;
    file.flush().await
}

impl Running<'_> {
    fn end(&mut self, result: Result<(), DiskError>) {
        let Some(started) = self.started.take() else {
            return;
        };
        self.committer.report(&started.commit);
        let mut state = self.committer.state();
        state.stage = Stage::Idle;
        match result {
            Ok(()) => state.table.succeed(started.commit),
            Err(error) => {
                state.table.fail(started.commit);
                // The error of an unattended commit may be outdated, so the waiting tasks try again.
                if !started.was_unattended {
                    state.failure = Some((state.failures() + 1, error));
                }
            }
        }
        drop(state);
        self.committer.changed.notify_waiters();
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        // A cancelled writer stays `Running`, so it starts no further commit.
        if let Some(mut started) = self.started.take()
            && !self.committer.cancelled.is_cancelled()
        {
            started.was_unattended = true;
            self.committer.state().stage = Stage::Unattended(started);
            self.committer.changed.notify_waiters();
        }
    }
}
