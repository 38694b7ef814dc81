//! Checks whether the log allows a node to run a VM: the node must own it, under the current fencing token. Every run
//! permit depends on this check.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId, Token, VmId};
use crate::replicated::state::ClusterState;

/// The reason that the log forbids running a VM.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PermitRefusal {
    #[error("{vm} may not run: the VM is not in the cluster state")]
    Unknown { vm: VmId },
    /// The VM has another owner, or none.
    #[error("{vm} may not run on {node}: its owner is {}", owner.map_or("nobody".to_owned(), |owner| owner.to_string()))]
    NotOwner {
        vm: VmId,
        node: NodeId,
        owner: Option<NodeId>,
    },
    /// The requested token is not the current one.
    #[error("{vm} may not run under {asked}: its fencing token is {token}")]
    TokenMoved {
        vm: VmId,
        asked: Token,
        /// The current token.
        token: Token,
    },
}

/// Returns the applied log entry that lets `node` run `vm` under `token`.
///
/// A run permit also requires acknowledged disk claims and a quorum's confirmation, which the caller checks.
pub fn permit_allowed(
    state: &ClusterState,
    vm: VmId,
    node: NodeId,
    token: Token,
) -> Result<LogIndex, PermitRefusal> {
    let record = &state
        .vms
        .get(&vm)
        .ok_or(PermitRefusal::Unknown { vm })?
        .ownership;
    if record.owner != Some(node) {
        return Err(PermitRefusal::NotOwner {
            vm,
            node,
            owner: record.owner,
        });
    }
    if record.token != token {
        return Err(PermitRefusal::TokenMoved {
            vm,
            asked: token,
            token: record.token,
        });
    }
    Ok(record.since)
}
