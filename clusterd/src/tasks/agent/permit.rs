//! Delivers a run permit to a VM's monitor process. This is the only way to start or resume a guest.
//!
//! The agent's executor calls it. Only `cluster_model::node::flow` can create a permit, from three proofs: an applied
//! entry gives this node the VM, its disks are claimed for the fencing token, and a quorum confirmed that the token is
//! current.

use cluster_model::node::permit::RunPermit;
use proto::monitor as wire;

use crate::resources::host::monitors::{Monitor, MonitorError};

/// Consumes the permit and lets the guest run. `session` lets the monitor reject calls from an earlier daemon.
///
/// After an error, only the monitor's next status shows whether the guest runs.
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
