//! Identifies the subject of an event, an alert or an audit record.

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, NodeId, VmId, VolumeId};

/// An object of any kind, by its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Object {
    /// The cluster as a whole.
    Cluster,
    Node(NodeId),
    Vm(VmId),
    Volume(VolumeId),
    Migration(MigrationId),
}
