//! Steps that restores, volume takeovers and recoveries from quorum loss share.

use std::time::Duration;

use cluster_model::access::AuditContext;
use cluster_model::cluster::recovery::{self, TOKENS_LEFT_OUT};
use cluster_model::{ClusterState, Command, Envelope, RequestId};

/// Chooses how many fencing tokens a recovery skips. The number is random, so that two recoveries from one state do not
/// issue the same tokens.
pub(crate) fn leaves_out() -> u32 {
    TOKENS_LEFT_OUT + rand::random_range(0..TOKENS_LEFT_OUT)
}

/// Wraps a command as a recovery by the local administrator.
pub(crate) fn entry(reason: &str, command: Command) -> Envelope {
    Envelope {
        request: RequestId(format!("recover/{}", uuid::Uuid::new_v4())),
        actor: "local".into(),
        at_ms: host_util::clock::realtime_ns() / 1_000_000,
        asked: Some(AuditContext {
            from: "local".into(),
            reason: reason.into(),
            method: "Recover".into(),
            ..AuditContext::default()
        }),
        command,
    }
}

/// Returns the time until all unreachable nodes' leases have expired, or zero if their hosts are off.
pub(crate) fn leases(state: &ClusterState, hosts_are_off: bool) -> Duration {
    Duration::from_millis(if hosts_are_off {
        0
    } else {
        recovery::leases_end_ms(state)
    })
}
