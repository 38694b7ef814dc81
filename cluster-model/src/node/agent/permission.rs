//! Checks whether the log allows a node to run a VM under a fencing token.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId, Token, VmId};
use crate::replicated::state::ClusterState;

/// Why a guest may not be let run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PermitRefusal {
    /// The log knows no such machine.
    #[error("{vm} may not run: the VM is not in the cluster state")]
    Unknown {
        /// Which.
        vm: VmId,
    },
    /// Another node owns it, or nobody.
    #[error("{vm} may not run on {node}: its owner is {}", owner.map_or("nobody".to_owned(), |owner| owner.to_string()))]
    NotOwner {
        /// Which.
        vm: VmId,
        /// Who asked.
        node: NodeId,
        /// Who owns it.
        owner: Option<NodeId>,
    },
    /// The token moved.
    #[error("{vm} may not run under {asked}: its fencing token is {token}")]
    TokenMoved {
        /// Which.
        vm: VmId,
        /// Under which token it was asked.
        asked: Token,
        /// The record's.
        token: Token,
    },
}

/// Whether the log, as applied here, lets `node` run `vm` under `token`, and by which entry.
///
/// One of the three things that a run permit is made of; the claim's acknowledgement and the confirm are
/// the caller's.
///
/// # Errors
/// What the record says instead.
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
