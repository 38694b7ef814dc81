//! Server-side operations.

use serde::{Deserialize, Serialize};

use crate::trust::{Call, Denied, Who, authorise_tagged};
use crate::{ClusterState, NodeId, OperationId, VolumeId};

/// Operations and schedules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operations {}

/// A change to an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OperationCommand {}

impl OperationCommand {
    pub(crate) fn object(&self, _: &ClusterState) -> String {
        String::new()
    }
    pub(crate) fn is_runners(&self, _: &ClusterState, _: NodeId) -> bool {
        false
    }
    pub(crate) fn call(&self) -> Option<Call> {
        None
    }
    pub(crate) fn authorize(&self, _: &ClusterState, who: &Who) -> Result<(), Denied> {
        authorise_tagged(who, Call::VmCreate, None)
    }
}

impl ClusterState {
    /// The operation that is writing this file.
    pub fn operation_at(&self, _: VolumeId, _: &str) -> Option<OperationId> {
        None
    }
}
