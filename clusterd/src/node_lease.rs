//! The lease that this node holds, and the incarnation of `clusterd` that holds it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::{HeldLease, LogIndex};
use host_util::lock::MutexExt;
use tokio::sync::watch;

/// The released name, which users' log filters match.
const LOG_TARGET: &str = "clusterd::lease::node_lease";

/// The node's right to let guests run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseView {
    /// Absolute CLOCK_BOOTTIME, ns; 0 before the first grant of this life.
    pub deadline_ns: u64,
    /// The time that was left at the last renewal, ms; `None` before the second one.
    pub slack_ms: Option<u64>,
}

/// A node's lease. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Lease {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// The one owner of the deadline.
    held: Mutex<HeldLease>,
    /// As the rest of the node sees it.
    view: watch::Sender<LeaseView>,
    /// The entry by which this life registered, once it is applied here.
    session_since: watch::Sender<Option<LogIndex>>,
    /// The absence that this life last began to return from.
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
    /// The lease, to move it.
    pub(crate) fn held(&self) -> MutexGuard<'_, HeldLease> {
        self.inner.held.locked()
    }

    /// As it is now.
    pub fn view(&self) -> LeaseView {
        *self.inner.view.borrow()
    }

    /// As it changes.
    pub fn watch(&self) -> watch::Receiver<LeaseView> {
        self.inner.view.subscribe()
    }

    /// Whether the node holds it at `now_ns` of its boot time.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        self.view().deadline_ns > now_ns
    }

    /// The entry by which this life of `clusterd` registered, once it is applied here.
    pub fn session_since(&self) -> Option<LogIndex> {
        *self.inner.session_since.borrow()
    }

    /// The same, as it changes.
    pub fn watch_session(&self) -> watch::Receiver<Option<LogIndex>> {
        self.inner.session_since.subscribe()
    }

    /// The number by which monitors tell this life of `clusterd` from earlier ones: the entry by which it registered, 0
    /// before that. It grows when the life returns from an absence of its own.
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

    /// This life registered. The first time counts: what lies before it an earlier life may have begun.
    pub(crate) fn registered(&self, index: LogIndex) {
        self.inner.session_since.send_if_modified(|since| {
            let first = since.is_none();
            if first {
                *since = Some(index);
            }
            first
        });
    }

    /// Shows the rest of the node a deadline that was granted, at `now_ns`.
    pub(crate) fn publish(&self, deadline_ns: u64, now_ns: u64) {
        self.inner.view.send_modify(|view| {
            let slack_ns = view.deadline_ns.saturating_sub(now_ns);
            if view.deadline_ns != 0 {
                view.slack_ms = Some(slack_ns / 1_000_000);
                if slack_ns == 0 {
                    tracing::warn!(target: LOG_TARGET, "the lease had expired and is now renewed");
                    metrics::counter!("clusterd_lease_expirations_total").increment(1);
                }
            }
            view.deadline_ns = deadline_ns;
        });
    }
}
