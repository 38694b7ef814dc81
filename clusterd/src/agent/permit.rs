//! Delivers a run permit to its monitor, which consumes it. Only `cluster_model::node::flow` creates permits, from a claim, a
//! confirmation and the applied entry (rule R7).

use cluster_model::ownership::permit::RunPermit;
use proto::monitor as wire;

use crate::host::monitors::{Monitor, MonitorError};

/// Uses the permit up: the monitor lets its guest run. `session` is the entry by which this life of `clusterd` registered.
///
/// # Errors
/// What the monitor says; whether the guest runs is then known from its next status only.
pub async fn send(
    permit: RunPermit,
    session: u64,
    monitor: &Monitor,
) -> Result<wire::RunReply, MonitorError> {
    tracing::info!(vm = %permit.vm(), token = %permit.token(), entry = %permit.log_index(), "run permit");
    monitor
        .run(wire::RunPermit {
            vm_id: permit.vm().0,
            token: permit.token().0,
            log_index: permit.log_index().0,
            lease_deadline_ns: permit.lease_deadline_ns(),
            nonce: permit.nonce(),
            session,
        })
        .await
}
