//! The thread that writes the log. It writes all pending changes and syncs once per batch.

use std::io;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::memory::Memory;
use crate::disk::{Change, LogDisk};
use crate::types::TypeConfig;

/// The most jobs per sync: enough for all waiting clients, and few enough to reply promptly.
const GROUP_MAX: usize = 1_024;

/// Deferred work starts after this much idle time. Updating sled costs more than the commit, so a busy log defers it
/// until the journal is full.
const IDLE: Duration = Duration::from_millis(20);

/// How often a log that waits for disk space checks for it.
const SPACE_POLL: Duration = Duration::from_millis(100);

type Entries = Vec<(u64, Vec<u8>)>;

/// A request to the log thread. Requests are handled in order.
pub(in super::super) enum Job {
    /// Writes entries and tells openraft when they are durable; the log then ends at `end`.
    Append {
        changes: Vec<Change>,
        end: u64,
        callback: IOFlushed<TypeConfig>,
    },
    /// Writes and answers when it is durable.
    Durable {
        changes: Vec<Change>,
        reply: oneshot::Sender<io::Result<()>>,
    },
    /// Writes; durable with whatever is synced next.
    Lazy { changes: Vec<Change> },
    /// Reads entries.
    Read {
        range: Range<u64>,
        reply: oneshot::Sender<io::Result<Entries>>,
    },
    /// Completes all deferred work.
    Settle { reply: oneshot::Sender<()> },
    /// Syncs, closes the store and ends.
    Close,
}

/// The state that the log thread shares with its observers.
#[derive(Default)]
pub(super) struct Activity {
    /// The start of the disk operation in progress.
    busy_since: Mutex<Option<Instant>>,
    /// Ends a wait for disk space.
    closing: AtomicBool,
}

impl Activity {
    pub(super) fn busy_since(&self) -> Option<Instant> {
        *self.busy_since.locked()
    }

    fn busy<T>(&self, operation: impl FnOnce() -> T) -> T {
        *self.busy_since.locked() = Some(Instant::now());
        let result = operation();
        *self.busy_since.locked() = None;
        result
    }
}

/// Ends the log thread; the store can be opened again afterwards.
pub(in super::super) struct LogThread {
    jobs: mpsc::Sender<Job>,
    activity: Arc<Activity>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// Returns the error for a thread that has exited.
pub(super) fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the Raft log is closed")
}

impl LogThread {
    pub(super) fn start(
        writer: Writer<impl LogDisk>,
        waiting: mpsc::Receiver<Job>,
        jobs: mpsc::Sender<Job>,
        activity: Arc<Activity>,
    ) -> io::Result<LogThread> {
        // This runtime only provides timeouts.
        let timer = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        let shared = activity.clone();
        let thread = std::thread::Builder::new()
            .name("raft-log".into())
            .spawn(move || run(writer, Jobs { waiting, timer }, &shared))?;
        Ok(LogThread {
            jobs,
            activity,
            thread: Arc::new(Mutex::new(Some(thread))),
        })
    }

    /// Waits until all deferred work is complete.
    pub(in super::super) async fn settle(&self) {
        let (reply, settled) = oneshot::channel();
        // Either error means that the thread has ended.
        let _ = self.jobs.send(Job::Settle { reply }).await;
        let _ = settled.await;
    }

    /// Closes the store: returns when its files are closed and unlocked.
    pub(in super::super) async fn close(&self) {
        self.activity.closing.store(true, Ordering::Relaxed);
        // An error means that the thread has ended already.
        let _ = self.jobs.send(Job::Close).await;
        let thread = self.thread.locked().take();
        if let Some(thread) = thread
            && host_util::spawn_blocking(move || thread.join().is_err())
                .await
                .unwrap_or(true)
        {
            tracing::error!("the log thread panicked");
        }
    }
}

/// A request that waits for its batch's sync.
enum Waiting {
    Append {
        end: u64,
        callback: IOFlushed<TypeConfig>,
    },
    Durable {
        reply: oneshot::Sender<io::Result<()>>,
    },
}

/// The log thread's end of the queue.
struct Jobs {
    waiting: mpsc::Receiver<Job>,
    timer: tokio::runtime::Runtime,
}

impl Jobs {
    /// The next job; with `patience`, [`Next::Nothing`] when none came within it.
    fn next(&mut self, patience: Option<Duration>) -> Next {
        let job = match patience {
            None => Ok(self.waiting.blocking_recv()),
            Some(patience) => self
                .timer
                .block_on(async { tokio::time::timeout(patience, self.waiting.recv()).await }),
        };
        match job {
            Ok(Some(job)) => Next::Job(job),
            Ok(None) => Next::End,
            Err(_) => Next::Nothing,
        }
    }
}

enum Next {
    Job(Job),
    Nothing,
    End,
}

fn run(mut writer: Writer<impl LogDisk>, mut jobs: Jobs, activity: &Activity) {
    let mut unsettled = true;
    loop {
        match jobs.next(unsettled.then_some(IDLE)) {
            Next::Job(first) => {
                let closed = activity.busy(|| {
                    wait_for_space(&writer.disk, || {
                        activity.closing.load(Ordering::Relaxed) || jobs.waiting.is_closed()
                    });
                    writer.round(first, || jobs.waiting.try_recv().ok())
                });
                if closed {
                    return;
                }
                unsettled = true;
            }
            Next::End => return,
            Next::Nothing => {
                while unsettled && jobs.waiting.is_empty() {
                    unsettled = activity.busy(|| writer.settle());
                }
            }
        }
    }
}

/// Turns a full disk into a stalled one, which the node survives. A failed write would stop it.
fn wait_for_space(disk: &impl LogDisk, is_closing: impl Fn() -> bool) {
    if !disk.lacks_space() {
        return;
    }
    tracing::error!("the Raft log's disk is full; the log waits until space is freed");
    while disk.lacks_space() && !is_closing() {
        std::thread::sleep(SPACE_POLL);
    }
}

/// The log thread's logic, which tests drive without the thread.
pub(in super::super) struct Writer<D> {
    disk: D,
    memory: Arc<Mutex<Memory>>,
    failed: Option<String>,
}

impl<D: LogDisk> Writer<D> {
    pub(super) fn new(disk: D, memory: Arc<Mutex<Memory>>) -> Writer<D> {
        Writer {
            disk,
            memory,
            failed: None,
        }
    }

    /// Does some deferred work, and returns whether more remains.
    pub(in super::super) fn settle(&mut self) -> bool {
        // A failure is remembered; the next job reports it.
        guard(&mut self.failed, || self.disk.settle()).unwrap_or(false)
    }

    /// Handles `first` and the jobs from `more` with one sync. Returns whether to close the store.
    pub(in super::super) fn round(
        &mut self,
        first: Job,
        mut more: impl FnMut() -> Option<Job>,
    ) -> bool {
        let Writer {
            disk,
            failed,
            memory,
        } = self;
        let mut closing = false;
        let mut changes = Vec::new();
        let mut waiting = Vec::new();
        let mut next = Some(first);
        let mut taken = 0;
        while let Some(job) = next {
            taken += 1;
            match job {
                Job::Append {
                    changes: new,
                    end,
                    callback,
                } => {
                    changes.extend(new);
                    waiting.push(Waiting::Append { end, callback });
                }
                Job::Durable {
                    changes: new,
                    reply,
                } => {
                    changes.extend(new);
                    waiting.push(Waiting::Durable { reply });
                }
                Job::Lazy { changes: new } => changes.extend(new),
                Job::Read { range, reply } => {
                    // The read must see what was asked for before it.
                    let read = guard(failed, || {
                        disk.write(std::mem::take(&mut changes))?;
                        disk.sync()?;
                        disk.read(range)
                    });
                    // The reader may have gone away.
                    let _ = reply.send(read);
                }
                Job::Settle { reply } => {
                    // Not a part of the round: its changes are not in the journal yet.
                    while guard(failed, || disk.settle()).unwrap_or(false) {}
                    // The caller may be gone.
                    let _ = reply.send(());
                }
                Job::Close => {
                    changes.extend(memory.locked().take_commit());
                    closing = true;
                    break;
                }
            }
            next = if taken < GROUP_MAX { more() } else { None };
        }
        let must_sync = closing || !waiting.is_empty();
        let written = guard(failed, || {
            disk.write(changes)?;
            if must_sync { disk.sync() } else { Ok(()) }
        });
        self.answer(waiting, &written);
        closing
    }

    fn durable(&self, end: u64) {
        let mut memory = self.memory.locked();
        // A truncation may have passed the write meanwhile.
        memory.durable_end = end.min(memory.range().end);
        memory.trim();
    }

    fn answer(&self, waiting: Vec<Waiting>, written: &io::Result<()>) {
        let copy = || match written {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        // Reply newest first. openraft keeps only the newest, so older ones then cause no wakeup. In log order each
        // would wake it, and two wakeups within a microsecond make it sleep for a timer tick.
        for waiting in waiting.into_iter().rev() {
            match waiting {
                Waiting::Append { end, callback } => {
                    if written.is_ok() {
                        self.durable(end);
                    }
                    callback.io_completed(copy());
                }
                // The caller may have gone away.
                Waiting::Durable { reply } => drop(reply.send(copy())),
            }
        }
    }
}

/// Runs `step` unless the disk failed before; remembers a failure (or a panic of the store) forever.
fn guard<T>(failed: &mut Option<String>, step: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if let Some(why) = failed {
        return Err(io::Error::other(format!(
            "the Raft log's disk failed earlier: {why}"
        )));
    }
    let done = std::panic::catch_unwind(AssertUnwindSafe(step))
        .unwrap_or_else(|_| Err(io::Error::other("the log store panicked")));
    if let Err(error) = &done {
        tracing::error!(%error, "the Raft log's disk failed; this node stops participating");
        *failed = Some(error.to_string());
    }
    done
}
