//! Notifies systemd of the daemon's readiness, status and liveness (sd_notify(3)).
//!
//! Without a service manager, the notifications are discarded.

pub mod shutdown;

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::Instant;

use crate::member::{Member, NodeHandle};

/// The daemon reports readiness after this time even without a lease, because other nodes may start later.
const LEASE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

/// Reports the node's status until it is dropped. The node is ready once it has a lease, or if it is in no cluster.
pub async fn keep_told(node: NodeHandle) {
    let began = Instant::now();
    let mut ready = false;
    let mut reported = String::new();
    // Notify at half of systemd's watchdog timeout.
    let watchdog = sd_notify::watchdog_enabled().map(|within| within / 2);
    let pause = watchdog.map_or(POLL_INTERVAL, |within| within.min(POLL_INTERVAL));
    loop {
        let member = node.member();
        let serves = member.as_ref().is_none_or(|member| member.lease_is_valid());
        if !ready && (serves || began.elapsed() > LEASE_TIMEOUT) {
            ready = true;
            notify(&[NotifyState::Ready]);
        } else if !ready {
            // Keep extending the startup timeout.
            notify(&[NotifyState::ExtendTimeoutUsec(30_000_000)]);
        }
        let now = status_text(member.as_deref());
        if now != reported {
            notify(&[NotifyState::Status(&now)]);
            reported = now;
        }
        if watchdog.is_some() {
            notify(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep(pause).await;
    }
}

fn status_text(member: Option<&Member>) -> String {
    let Some(member) = member else {
        return "not in a cluster yet; run clusterctl cluster init, or clusterd join".into();
    };
    let leadership = member.log.raft.leadership().borrow().clone();
    let machines = member.state().owned_by(member.me.node).count();
    let stands = match (member.lease_is_valid(), leadership.is_me) {
        (false, _) => "waiting for a quorum",
        (true, true) => "leader",
        (true, false) => "follower",
    };
    format!("{stands}, term {}, {machines} VMs", leadership.term)
}

/// Reports that the daemon is stopping.
pub fn stops() {
    notify(&[NotifyState::Stopping]);
}
