//! Binds the broker's writes to a VM's files to the node's lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use proto::clock::boottime_ns;
use storage_disk::disk::WriteGuard;
use tonic::Status;

/// Timers do not count the time for which a host sleeps, so the clock is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts the calls that may still write. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writers(Arc<AtomicU32>);

impl Writers {
    pub(crate) fn count(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }

    /// Admits a call that may write until `deadline_ns`.
    pub(crate) fn admit(&self, deadline_ns: u64) -> Arc<WriteLease> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Arc::new(WriteLease {
            deadline_ns,
            writers: self.clone(),
        })
    }
}

/// One call's right to write. It is counted until the call and the last of its system calls have ended.
#[derive(Debug)]
pub(crate) struct WriteLease {
    deadline_ns: u64,
    writers: Writers,
}

impl WriteLease {
    /// The time until the deadline.
    pub(crate) fn left(&self) -> Duration {
        Duration::from_nanos(self.deadline_ns.saturating_sub(boottime_ns()))
    }

    /// Runs `work`, and cancels it at the deadline.
    pub(crate) async fn bound<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let expired = || Status::unavailable("the node's lease has expired");
        let mut work = std::pin::pin!(work);
        while self.allows_writes() {
            if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                return result.map_err(|error| match self.allows_writes() {
                    true => error,
                    false => expired(),
                });
            }
        }
        Err(expired())
    }
}

impl WriteGuard for WriteLease {
    fn allows_writes(&self) -> bool {
        boottime_ns() < self.deadline_ns
    }
}

impl Drop for WriteLease {
    fn drop(&mut self) {
        self.writers.0.fetch_sub(1, Ordering::SeqCst);
    }
}
