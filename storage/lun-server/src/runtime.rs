//! The server's source of time, tasks, threads and random numbers, which the simulation replaces.
//!
//! A simulated run must depend only on its seed. The server therefore reads no other clock, iterates over no hash map,
//! and uses only a `biased` `select!`. The fence test and the reading of a connection are not simulated.

use std::io;
use std::pin::Pin;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::Result;

pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs a server.
pub trait Runtime: Send + Sync {
    fn now(&self) -> Instant;

    fn sleep_until(&self, deadline: Instant) -> Task;

    fn spawn(&self, task: Task);

    /// Starts work on a thread that may block.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Blocks the calling thread, which `spawn_blocking` has started.
    fn sleep_blocking(&self, duration: Duration);

    /// Returns a random number other than 0.
    fn random(&self) -> u64;

    /// Whether to break a safety rule. Only a mutant of the simulation does.
    fn omits(&self, _: Safeguard) -> bool {
        false
    }
}

/// A safety rule that the simulation cannot break from outside the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safeguard {
    /// A host joins and registers only when its kernel has no write left.
    DrainBeforeRegister,
    /// A host confirms the key that it has registered before it opens its gate.
    ConfirmAfterRegister,
    /// A closed gate refuses the writes of requests that began earlier.
    GateRefuses,
    /// An eviction waits for accepted writes.
    SettleOnEviction,
    /// A scan waits for accepted writes.
    SettleBeforeScan,
    /// A holder waits for a file's writes before it unlocks the file.
    DrainBeforeUnlock,
    /// A holder waits for a file's writes before it acknowledges a new token.
    DrainBeforeRekey,
    /// A holder waits for a file's writes before it deletes the file.
    DrainBeforeDelete,
    /// A holder writes no more after an offer to unlock, even if the offer seemed to fail.
    OfferEndsTurn,
    /// Each grant is added to the pool once.
    GrantsOnce,
    /// The LUN records each file's token, and refuses an older one.
    TokensOnLun,
    /// A holder unmaps no segment after it has reported it as free, even if the report seemed to fail.
    ReportEndsUnmap,
}

/// The runtime of every real server.
pub(crate) struct Tokio;

impl Runtime for Tokio {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, deadline: Instant) -> Task {
        Box::pin(tokio::time::sleep_until(deadline.into()))
    }

    fn spawn(&self, task: Task) {
        tokio::spawn(task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    fn sleep_blocking(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn random(&self) -> u64 {
        rand::random_range(1..u64::MAX)
    }
}

impl dyn Runtime {
    pub(crate) fn elapsed(&self, since: Instant) -> Duration {
        self.now().duration_since(since)
    }

    pub(crate) fn sleep(&self, duration: Duration) -> Task {
        self.sleep_until(self.now() + duration)
    }

    /// Returns `None` if the future takes longer than `duration`.
    pub(crate) async fn timeout<F: Future>(
        &self,
        duration: Duration,
        future: F,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.sleep(duration) => None,
        }
    }

    /// Starts a task that ends when the guard is dropped.
    pub(crate) fn spawn_guarded(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> DropGuard {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        self.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        }));
        guard
    }

    /// Runs device I/O on a blocking thread. It continues if the caller gives up.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = oneshot::channel();
        self.spawn_blocking(Box::new(move || drop(sender.send(work()))));
        let lost = |_| Err(io::Error::other("its thread has panicked or was not started").into());
        result.await.unwrap_or_else(lost)
    }
}
