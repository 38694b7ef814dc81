//! Binds the broker's writes to a VM's files to the node's lease.
//!
//! Once that lease expires, another node may own the VM, and a directory volume would not reject this node's writes.
//! Each revert, merge or restore therefore carries a deadline on `CLOCK_BOOTTIME`, which `clusterd` renews. At the deadline
//! the call is cancelled, and its local disks start no further write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use cluster_model::VolumeKind;
use host_util::clock::boottime_ns;
use host_util::lock::MutexExt;
use storage_disk::disk::WriteGuard;
use storage_disk::volume::{DiskPath, VolumeAddress};
use tonic::Status;

/// Timers do not count the time for which a host sleeps, so the clock is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The calls that may still write.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<Vec<Weak<WriteLease>>>);

impl Writers {
    fn live(&self) -> MutexGuard<'_, Vec<Weak<WriteLease>>> {
        let mut leases = self.0.locked();
        leases.retain(|lease| lease.strong_count() > 0);
        leases
    }

    pub(crate) fn count(&self) -> u32 {
        self.live().len() as u32
    }

    /// Admits a call that may write until `deadline_ns`.
    pub(crate) fn admit(&self, id: u64, deadline_ns: u64) -> Arc<WriteLease> {
        let deadline_ns = AtomicU64::new(deadline_ns);
        let lease = Arc::new(WriteLease {
            id,
            deadline_ns,
            filled: OnceLock::new(),
        });
        self.live().push(Arc::downgrade(&lease));
        lease
    }

    fn is_filling(&self, volume: &VolumeAddress, path: &DiskPath) -> bool {
        let leases = self.live();
        let mut leases = leases.iter().filter_map(Weak::upgrade);
        leases.any(|lease| (lease.filled.get()).is_some_and(|it| it.0 == *volume && it.1 == *path))
    }

    /// Waits until the last write of a fill to this file has ended, even if that call was cancelled.
    pub(crate) async fn wait_for_fill(&self, volume: &VolumeAddress, path: &DiskPath) {
        while self.is_filling(volume, path) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Extends a lease. One that has expired stays so: the VM may have had another owner since.
    pub(crate) fn renew(&self, id: u64, deadline_ns: u64) {
        for lease in self.live().iter().filter_map(Weak::upgrade) {
            if lease.id == id && lease.allows_writes() {
                lease.deadline_ns.fetch_max(deadline_ns, Ordering::SeqCst);
            }
        }
    }
}

/// One call's right to write. It lives until the call and the last of its system calls have ended.
#[derive(Debug)]
pub(crate) struct WriteLease {
    id: u64,
    deadline_ns: AtomicU64,
    filled: OnceLock<(VolumeAddress, DiskPath)>,
}

impl WriteLease {
    pub(crate) fn deadline_ns(&self) -> u64 {
        self.deadline_ns.load(Ordering::SeqCst)
    }

    /// Makes claims of the file that this call fills wait, if it is in a directory. Other storage fences the call.
    pub(crate) fn delay_claims(&self, volume: &VolumeAddress, path: DiskPath) {
        if volume.kind() == VolumeKind::Directory {
            let _ = self.filled.set((volume.clone(), path));
        }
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
                return result.map_err(|error| {
                    if self.allows_writes() {
                        error
                    } else {
                        expired()
                    }
                });
            }
        }
        Err(expired())
    }
}

impl WriteGuard for WriteLease {
    fn allows_writes(&self) -> bool {
        boottime_ns() < self.deadline_ns()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_extends_only_its_own_live_lease() {
        let (writers, soon_ns) = (Writers::default(), boottime_ns() + 3_600_000_000_000);
        let leases = [(1, soon_ns), (2, soon_ns), (1, 5)];
        let leases = leases.map(|(id, deadline_ns)| writers.admit(id, deadline_ns));
        writers.renew(1, u64::MAX);
        assert_eq!(writers.count(), 3);
        let deadlines = leases.map(|lease| lease.deadline_ns.load(Ordering::SeqCst));
        assert_eq!(deadlines, [u64::MAX, soon_ns, 5]);
        assert_eq!(writers.count(), 0);
    }

    #[test]
    fn fill_delays_claims_of_its_file_while_its_lease_exists() {
        let (writers, volume) = (
            Writers::default(),
            VolumeAddress::Directory("/srv/vms".into()),
        );
        let [filled, other] = ["a.raw", "b.raw"].map(|it| it.parse::<DiskPath>().unwrap());
        // A write can still be blocked after the deadline.
        let expired = writers.admit(1, 5);
        expired.delay_claims(&volume, filled.clone());
        assert!(writers.is_filling(&volume, &filled));
        assert!(!writers.is_filling(&volume, &other));
        drop(expired);
        assert!(!writers.is_filling(&volume, &filled));
    }
}
