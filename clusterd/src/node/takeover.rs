//! Steps that restores, volume takeovers and recoveries from quorum loss share.

use std::time::Duration;

use cluster_model::access::Asked;
use cluster_model::cluster::recovery::{self, TOKENS_LEFT_OUT};
use cluster_model::{ClusterState, Command, Envelope, RequestId};

/// How many tokens a recovery leaves out: another number each time, so that two that begin with one state do not go on alike.
pub(crate) fn leaves_out() -> u32 {
    TOKENS_LEFT_OUT + rand::random_range(0..TOKENS_LEFT_OUT)
}

/// The entry that a person writes on this host.
pub(crate) fn entry(reason: &str, command: Command) -> Envelope {
    Envelope {
        request: RequestId(format!("recover/{}", uuid::Uuid::new_v4())),
        actor: "local".into(),
        at_ms: host_util::clock::realtime_ns() / 1_000_000,
        asked: Some(Asked {
            from: "local".into(),
            reason: reason.into(),
            method: "Recover".into(),
            content: 0,
        }),
        command,
    }
}

/// How long is waited for the leases of whoever is out of reach: not at all for hosts that are off.
pub(crate) fn leases(state: &ClusterState, hosts_are_off: bool) -> Duration {
    Duration::from_millis(if hosts_are_off {
        0
    } else {
        recovery::leases_end_ms(state)
    })
}
