//! Keeps this node's VMs running without a quorum while an administrator has disarmed failover.
//!
//! Normally each VM's monitor process pauses the guest at the node's lease deadline, before another node may restart
//! the VM. Every member runs [`follow`], which postpones both events.
//!
//! The task records a *planned absence*, as for a daemon restart but longer. Once the log has the absence, every leader
//! waits that much longer before it declares the node lost; only then may the monitors' deadlines be extended by the
//! same amount. After failover is armed, the heartbeat loop shortens the deadlines and ends the absence.

use std::time::Duration;

use cluster_model::{Command, LogIndex};

use super::deadlines;
use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::resources::host::Host;
use crate::resources::node_lease::Lease;

/// VMs that start or arrive during a disarming get the late deadline within this time.
const INTERVAL: Duration = Duration::from_millis(500);

/// A deadline that the log permits.
#[derive(Clone, Copy)]
struct Extension {
    disarmed_since: LogIndex,
    absence: LogIndex,
    deadline_ns: u64,
    /// The lease session from before the absence. A monitor rejects it once its deadline has been shortened again.
    session: u64,
}

/// Follows the log's disarmings until the task is dropped.
pub async fn follow(me: Identity, log: Log, host: Host, lease: Lease) {
    let mut extension: Option<Extension> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        // Read before the state: a monitor that starts after failover is armed is never extended.
        let table = host.monitors.table().borrow().clone();
        let state = log.state();
        let absence = state.nodes.get(&me.node).and_then(|node| node.absence);
        let Some(disarmed) = state.scheduling.disarmed.clone() else {
            lease.set_disarmed_since(None);
            continue;
        };
        let is_current = |it: &Extension| {
            it.disarmed_since == disarmed.since
                && absence.is_some_and(|absence| absence.since == it.absence)
        };
        let monitors = deadlines::own(me.node, &state, &*table);
        drop(state);
        if let Some(Extension {
            deadline_ns,
            session,
            ..
        }) = extension.filter(is_current)
        {
            let calls = monitors
                .iter()
                .map(|monitor| monitor.extend_lease(deadline_ns, session));
            let is_complete = futures::future::join_all(calls)
                .await
                .iter()
                .all(Result::is_ok);
            lease.set_disarmed_since(is_complete.then_some(disarmed.since));
        } else if extension.is_none_or(|it| it.disarmed_since != disarmed.since)
            && lease.is_valid(host.clock.boottime_ns())
        {
            // The leader counts from a reply that is no earlier than the one behind this deadline.
            let (base_ns, session) = (lease.view().deadline_ns, lease.session());
            // The whole period, because this host's wall clock may be wrong. Arming shortens the deadlines again.
            let duration_ms = disarmed.duration_ms;
            let absent = Command::Absent {
                node: me.node,
                incarnation: me.incarnation,
                duration_ms,
            };
            match log.propose_own(absent).await {
                Ok((absence, _)) => {
                    let deadline_ns = base_ns.saturating_add(u64::from(duration_ms) * 1_000_000);
                    extension = Some(Extension {
                        disarmed_since: disarmed.since,
                        absence,
                        deadline_ns,
                        session,
                    });
                }
                Err(error) => tracing::warn!(%error, "cannot follow the disarming of failover yet"),
            }
        }
    }
}
