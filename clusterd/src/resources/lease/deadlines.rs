//! Extends the monitors' deadlines at each lease renewal, and shortens them after a planned absence.
//!
//! Each VM's monitor process pauses the guest at its deadline, which must come before the leader can declare this node
//! lost. A *planned absence* is a log entry that makes the leader wait longer, so that deadlines can outlast a daemon
//! restart. It may end only after every monitor has accepted a normal deadline again.
//!
//! The heartbeat loop drives [`Deadlines`]. Monitors are keyed by their *nonce*, a random ID. Each call carries a
//! *session* number, so that a monitor can reject a delayed extension from before the shortening.

use std::collections::BTreeMap;

use cluster_model::ownership::lease::is_monitor_renewed;
use cluster_model::{ClusterState, Command, Grant, LogIndex, Node, NodeId, Token, VmId};
use tokio::task::JoinSet;

use crate::resources::host::monitors::{Monitor, MonitorError};
use crate::resources::node_lease::Lease;

/// Limits the concurrent calls of each kind, which accumulate if monitors hang.
const EXTENSIONS_MAX: usize = 4_096;

/// A monitor's lease deadline. Tests substitute a fake.
pub(super) trait Deadline: Clone + Send + Sync + 'static {
    fn vm(&self) -> VmId;
    fn token(&self) -> Token;
    fn extend(
        &self,
        deadline_ns: u64,
        session: u64,
    ) -> impl Future<Output = Result<(), MonitorError>> + Send;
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

    fn token(&self) -> Token {
        Token(self.status.token)
    }

    async fn extend(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.extend_lease(deadline_ns, session).await
    }

    async fn shorten(&self, deadline_ns: u64, session: u64) -> Result<(), MonitorError> {
        self.shorten_lease(deadline_ns, session).await
    }
}

/// Selects the monitors that the lease of `me` covers. A VM that the node has lost is never extended.
pub(super) fn own<M: Deadline>(
    me: NodeId,
    state: &ClusterState,
    monitors: &BTreeMap<u64, M>,
) -> Vec<M> {
    let monitors = monitors.values();
    monitors
        .filter(|monitor| is_monitor_renewed(state, me, monitor.vm(), monitor.token()))
        .cloned()
        .collect()
}

/// The deadline updates in progress.
#[derive(Debug)]
pub(super) struct Deadlines {
    lease: Lease,
    extensions: JoinSet<()>,
    /// Each successful call returns its monitor's nonce.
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

    /// Waits for the next call to finish, and returns whether it shortened a deadline. Pends while there are no calls.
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

    /// Applies the grant for heartbeat `sequence` to the lease and the monitors. Returns `false` for an outdated grant.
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

    /// Shortens the deadlines that still include an absence of this node, whose record is `known`. Once all monitors
    /// have confirmed, returns the command that ends the absence.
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
