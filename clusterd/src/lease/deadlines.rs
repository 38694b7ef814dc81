//! Extends the monitors' deadlines at each renewal, and shortens each once after a planned absence.

use std::collections::BTreeMap;

use cluster_model::ownership::lease::is_renewed;
use cluster_model::{ClusterState, Command, Grant, LogIndex, Node, NodeId, VmId};
use tokio::task::JoinSet;

use crate::host::monitors::{Monitor, MonitorError};
use crate::node_lease::Lease;

/// Monitors' deadlines that are being moved at once.
const EXTENSIONS_MAX: usize = 4_096;

/// What a lease does to a monitor.
pub(super) trait Deadline: Clone + Send + Sync + 'static {
    /// Its machine.
    fn vm(&self) -> VmId;
    /// Moves its deadline on.
    fn extend(
        &self,
        deadline_ns: u64,
        session: u64,
    ) -> impl Future<Output = Result<(), MonitorError>> + Send;
    /// Moves its deadline back.
    fn shorten(
        &self,
        deadline_ns: u64,
        session: u64,
    ) -> impl Future<Output = Result<(), MonitorError>> + Send;
}

impl Deadline for Monitor {
    fn vm(&self) -> VmId {
        Monitor::vm(self)
    }

    async fn extend(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.extend_lease(deadline_ns, session).await
    }

    async fn shorten(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.shorten_lease(deadline_ns, session).await
    }
}

/// The monitors whose deadlines go with the lease of `me`.
pub(super) fn own<M: Deadline>(
    me: NodeId,
    state: &ClusterState,
    monitors: &BTreeMap<u64, M>,
) -> Vec<M> {
    let monitors = monitors.values();
    monitors
        .filter(|monitor| is_renewed(state, me, monitor.vm()))
        .cloned()
        .collect()
}

/// What is under way to the monitors.
#[derive(Debug)]
pub(super) struct Deadlines {
    lease: Lease,
    /// Deadlines that are being moved on.
    extensions: JoinSet<()>,
    /// Deadlines that are being moved back; those that were, by nonce.
    shortenings: JoinSet<Option<u64>>,
    /// The absence that the shortenings are for.
    absence: Option<LogIndex>,
}

impl Deadlines {
    pub(super) fn new(lease: Lease) -> Deadlines {
        Deadlines {
            lease,
            extensions: JoinSet::new(),
            shortenings: JoinSet::new(),
            absence: None,
        }
    }

    /// Waits for a call that is under way; whether a deadline was moved back by it. Pends where there is none.
    pub(super) async fn next(&mut self) -> bool {
        tokio::select! {
            Some(_) = self.extensions.join_next() => false,
            Some(shortened) = self.shortenings.join_next() => match shortened {
                Ok(Some(nonce)) => {
                    self.lease.held().shortened(nonce);
                    true
                }
                Ok(None) | Err(_) => false,
            },
            else => std::future::pending().await,
        }
    }

    /// The heartbeat `sequence` was granted: the lease and the deadlines of this node's monitors move on. `false`
    /// where a later one was before.
    pub(super) fn granted<M: Deadline>(
        &mut self,
        me: NodeId,
        state: &ClusterState,
        monitors: &BTreeMap<u64, M>,
        sequence: u64,
        grant: Grant,
        now_ns: u64,
    ) -> bool {
        let Some(deadline_ns) = self.lease.held().granted(sequence, grant) else {
            return false;
        };
        self.lease.publish(deadline_ns, now_ns);
        let session = self.lease.session();
        for monitor in own(me, state, monitors) {
            if self.extensions.len() >= EXTENSIONS_MAX {
                break;
            }
            self.extensions.spawn(async move {
                if let Err(error) = monitor.extend(deadline_ns, session).await {
                    tracing::debug!(%error, "cannot extend a monitor's lease deadline");
                }
            });
        }
        true
    }

    /// Moves back what was not yet after an absence of the node `known`; gives the command that ends the absence when
    /// nothing is left.
    pub(super) fn end_absence<M: Deadline>(
        &mut self,
        known: &Node,
        monitors: &BTreeMap<u64, M>,
        now_ns: u64,
    ) -> Option<Command> {
        self.lease.session_since()?;
        let mut lease = self.lease.held();
        if let Some(absence) = known.absence
            && self
                .absence
                .replace(absence.since)
                .is_some_and(|earlier| earlier != absence.since)
        {
            // A disarming has extended the deadlines again since they were last shortened.
            self.shortenings = JoinSet::new();
            lease.retain(|_| false);
        }
        self.lease.return_from(self.absence.unwrap_or_default());
        let session = self.lease.session();
        lease.retain(|nonce| monitors.contains_key(&nonce));
        if let Some(deadline_ns) = lease.shorten_to(known, now_ns) {
            for (&nonce, monitor) in monitors
                .iter()
                .filter(|(nonce, _)| lease.is_to_shorten(**nonce))
            {
                if self.shortenings.len() >= EXTENSIONS_MAX {
                    break;
                }
                let monitor = monitor.clone();
                self.shortenings.spawn(async move {
                    match monitor.shorten(deadline_ns, session).await {
                        Ok(()) => Some(nonce),
                        Err(error) => {
                            tracing::info!(%error, "cannot shorten a monitor's lease deadline yet");
                            None
                        }
                    }
                });
            }
        }
        lease.returned(known, monitors.keys().copied(), now_ns)
    }
}
