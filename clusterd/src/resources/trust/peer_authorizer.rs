//! Decides which calls a peer may make, before any service sees the request.

use cluster_model::ClusterState;
use cluster_model::access::{MemberStatus, Sha256};
use tonic::Status;

use crate::resources::net::{Caller, Credential, removed_status};

/// The path prefixes of the services.
const RAFT: &str = "/baton.peer.v1.Raft/";
const PEER: &str = "/baton.peer.v1.Peer/";
const HISTORY: &str = "/baton.peer.v1.HistoryCopies/";
const REMOTE: &str = "/baton.peer.v1.Remote/";
const REPLICA_DATA: &str = "/baton.peer.v1.ReplicaData/";
/// Calls that need no valid certificate, because they carry their own proof.
const OPEN: [&str; 4] = [
    "/baton.peer.v1.Remote/Pair",
    "/baton.peer.v1.Peer/Join",
    "/baton.peer.v1.Peer/JoinCheck",
    RENEW,
];
const RENEW: &str = "/baton.peer.v1.Peer/Renew";

/// Checks that `caller` may make the call `path`. The admin API performs its own, finer checks.
pub fn authorize_peer(state: &ClusterState, caller: &Caller, path: &str) -> Result<(), Status> {
    if (path.starts_with(REMOTE) || path.starts_with(REPLICA_DATA)) && !OPEN.contains(&path) {
        return authorize_remote(state, caller);
    }
    let raft = path.starts_with(RAFT);
    let peer = path.starts_with(PEER) || path.starts_with(HISTORY);
    if (!raft && !peer) || OPEN.contains(&path) {
        return Ok(());
    }
    let node = match &caller.shown {
        Credential::Node(identity) => identity.node,
        Credential::Local { .. }
        | Credential::Foreign(_)
        | Credential::Remote(_)
        | Credential::Nothing => {
            return Err(Status::unauthenticated(
                "this call is only for cluster nodes, and requires a node certificate",
            ));
        }
    };
    match state.peer_standing(node) {
        MemberStatus::Member { may_lead } if may_lead || !raft => Ok(()),
        MemberStatus::Member { .. } => Err(Status::permission_denied(format!(
            "{node} is not a voter, and may not make this Raft call"
        ))),
        // The certificate proves that the node was admitted by an entry that this replica has not applied yet.
        MemberStatus::NotYetKnown => Ok(()),
        MemberStatus::Removed => Err(removed_status(node)),
    }
}

/// Admits only nodes, as a further cluster network does. A node whose certificate has expired may request a new one.
pub(crate) fn require_node(caller: &Caller, path: &str) -> Result<(), Status> {
    if matches!(caller.shown, Credential::Node(_)) || path == RENEW {
        Ok(())
    } else {
        Err(Status::unauthenticated(
            "this address serves only cluster nodes; use the address in: clusterctl node list",
        ))
    }
}

/// Checked for every call, so that removing a pairing also ends the use of open connections.
fn authorize_remote(state: &ClusterState, caller: &Caller) -> Result<(), Status> {
    if let Credential::Remote(node) = &caller.shown
        && let Some((_, peer)) = state.remotes.peer(&node.cluster)
        && !peer.revoked_keys.contains(&Sha256(node.key))
    {
        return Ok(());
    }
    Err(Status::permission_denied(
        "it is not paired with this cluster; the pairing may have been removed there",
    ))
}
