//! Defines the steps of creating or growing a stopped VM's disk files. All of them need level 4.

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, NodeId, Token};

/// A step of a preparation. `expects` is the VM's fencing token as the node saw it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PreparationStep {
    /// Resumes a suspended preparation.
    Request,
    /// Takes a new token for one attempt. It exceeds `above`, which was found on a file.
    Begin {
        node: NodeId,
        expects: Token,
        above: Option<Token>,
    },
    /// Ends the attempt. The files of these disks exist, with these sizes in bytes.
    Finish {
        node: NodeId,
        expects: Token,
        disks: Vec<(DiskId, u64)>,
    },
    /// Records that the attempt has copied the rest of the disk's image, and closed its block map.
    Filled {
        node: NodeId,
        expects: Token,
        disk: DiskId,
    },
    /// Ends the attempt without a result. One that was only interrupted has no `failure`.
    Abandon {
        node: NodeId,
        expects: Token,
        failure: Option<String>,
    },
}

impl PreparationStep {
    /// The node that reports the step; `None` for a user's request.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self {
            PreparationStep::Request => None,
            PreparationStep::Begin { node, .. }
            | PreparationStep::Finish { node, .. }
            | PreparationStep::Filled { node, .. }
            | PreparationStep::Abandon { node, .. } => Some(*node),
        }
    }
}
