//! The status with which members refuse a node that was removed from the cluster.

use cluster_model::NodeId;
use tonic::Status;
use tonic::metadata::MetadataValue;

const CODE: &str = "baton-code";

const REMOVED: &str = "E-REMOVED";

/// Whether a member's reply means that the caller was removed from the cluster.
pub fn says_removed(status: &Status) -> bool {
    let code = status.metadata().get(CODE);
    code.is_some_and(|code| code == REMOVED)
}

pub(crate) fn removed_status(node: NodeId) -> Status {
    let mut status = Status::permission_denied(format!("{node} was removed from the cluster"));
    status
        .metadata_mut()
        .insert(CODE, MetadataValue::from_static(REMOVED));
    status
}
