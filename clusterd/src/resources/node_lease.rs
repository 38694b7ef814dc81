//! The lease that this node holds: the deadline until which it may run VMs.
//!
//! Only [`crate::resources::lease`] changes it, after a grant from the leader. The agent, the watchdog and the APIs read the
//! published [`LeaseView`]. That view never includes the extra time of a *planned absence* (a daemon restart or
//! disarmed failover), which only the VMs' monitor processes receive.
//!
//! A *session* identifies one run of the daemon by a log index, so that monitors can reject calls from an earlier run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::{HeldLease, LogIndex};
use host_util::lock::MutexExt;
use tokio::sync::watch;

/// The node's right to let guests run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseView {
    /// On CLOCK_BOOTTIME; 0 before this daemon's first grant.
    pub deadline_ns: u64,
    /// The time that was left at the last renewal, ms; `None` before the second one.
    pub slack_ms: Option<u64>,
}

/// A node's lease. Clones share the state.
#[derive(Clone, Debug)]
pub struct Lease {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Computes the deadline from the heartbeats' send times and grants.
    held: Mutex<HeldLease>,
    view: watch::Sender<LeaseView>,
    session_since: watch::Sender<Option<LogIndex>>,
    /// The last absence that this daemon began to end.
    returned_from: AtomicU64,
    /// See [`Lease::disarmed_since`]; 0: none.
    disarmed_since: AtomicU64,
    acknowledged_digest: AtomicU64,
}

impl Default for Lease {
    fn default() -> Lease {
        Lease {
            inner: Arc::new(Inner {
                held: Mutex::default(),
                view: watch::channel(LeaseView::default()).0,
                session_since: watch::channel(None).0,
                returned_from: AtomicU64::new(0),
                disarmed_since: AtomicU64::new(0),
                acknowledged_digest: AtomicU64::new(0),
            }),
        }
    }
}

impl Lease {
    pub(crate) fn held(&self) -> MutexGuard<'_, HeldLease> {
        self.inner.held.locked()
    }

    pub fn view(&self) -> LeaseView {
        *self.inner.view.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<LeaseView> {
        self.inner.view.subscribe()
    }

    /// Whether the lease is valid at `now_ns` on CLOCK_BOOTTIME.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        self.view().deadline_ns > now_ns
    }

    /// Returns the entry that registered this daemon, once this replica has applied it.
    pub fn session_since(&self) -> Option<LogIndex> {
        *self.inner.session_since.borrow()
    }

    /// Watches [`Lease::session_since`].
    pub fn watch_session(&self) -> watch::Receiver<Option<LogIndex>> {
        self.inner.session_since.subscribe()
    }

    /// Returns the session number: the registration's index, or 0 before it. The number also increases when the daemon
    /// ends an absence that it announced itself.
    pub fn session(&self) -> u64 {
        let returned_from = self.inner.returned_from.load(Ordering::SeqCst);
        self.session_since()
            .map_or(0, |since| since.0.max(returned_from))
    }

    /// Makes monitors refuse the extensions that were sent for an absence, once their deadlines have been shortened.
    pub(crate) fn return_from(&self, absence: LogIndex) {
        self.inner
            .returned_from
            .fetch_max(absence.0, Ordering::SeqCst);
    }

    /// The disarming of failover for which all monitors have extended their deadlines.
    pub fn disarmed_since(&self) -> Option<LogIndex> {
        Some(LogIndex(self.inner.disarmed_since.load(Ordering::Relaxed)))
            .filter(|since| since.0 > 0)
    }

    pub(crate) fn set_disarmed_since(&self, since: Option<LogIndex>) {
        self.inner
            .disarmed_since
            .store(since.unwrap_or_default().0, Ordering::Relaxed);
    }

    /// The digest of this node's monitors that the leader last acknowledged.
    pub fn acknowledged_digest(&self) -> u64 {
        self.inner.acknowledged_digest.load(Ordering::Relaxed)
    }

    pub(crate) fn acknowledge_digest(&self, digest: u64) {
        self.inner
            .acknowledged_digest
            .store(digest, Ordering::Relaxed);
    }

    /// Records a registration. Only the first counts, because it marks the entries that an earlier daemon may have
    /// acted on.
    pub(crate) fn registered(&self, index: LogIndex) {
        self.inner.session_since.send_if_modified(|since| {
            let first = since.is_none();
            if first {
                *since = Some(index);
            }
            first
        });
    }

    /// Publishes a granted deadline to the rest of the daemon.
    pub(crate) fn publish(&self, deadline_ns: u64, now_ns: u64) {
        self.inner.view.send_modify(|view| {
            let slack_ns = view.deadline_ns.saturating_sub(now_ns);
            if view.deadline_ns != 0 {
                view.slack_ms = Some(slack_ns / 1_000_000);
                if slack_ns == 0 {
                    tracing::warn!("the lease had expired and is now renewed");
                    metrics::counter!("clusterd_lease_expirations_total").increment(1);
                }
            }
            view.deadline_ns = deadline_ns;
        });
    }
}
