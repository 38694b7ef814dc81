//! Defines the errors of certificate and token commands.
//!
//! An unknown token and a wrong secret give the same error, so guessing reveals nothing. No error contains a secret
//! or its hash.

use serde::{Deserialize, Serialize};

use crate::access::Sha256;
use crate::ids::Name;

/// Why a command about trust was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum TrustRefusal {
    /// There is no certificate authority yet.
    #[error("the cluster has no certificate authority; try: clusterctl cluster init")]
    NotFounded,
    /// There is one already, and it is another.
    #[error(
        "the cluster already has a certificate authority; to change it: clusterctl cluster ca rotate"
    )]
    AlreadyFounded,
    /// A root or issuing CA that cannot be.
    #[error("invalid certificate authority: {problem}")]
    BadAuthority {
        /// What is wrong and what would be right.
        problem: String,
    },
    /// Somebody rotated it meanwhile.
    #[error(
        "the issuing CA was rotated meanwhile: its generation is {is}, not {expected}; see: clusterctl cluster ca show"
    )]
    AuthorityMoved {
        /// The generation that the caller believed in.
        expected: u64,
        /// The present one.
        is: u64,
    },
    /// No trusted root has that fingerprint.
    #[error("no trusted root has the fingerprint {fingerprint}; see: clusterctl cluster ca show")]
    UnknownRoot {
        /// As it was asked for.
        fingerprint: Sha256,
    },
    /// Without it nobody would be trusted.
    #[error(
        "cannot retire the only root, because every certificate depends on it; create a new one first: clusterctl cluster ca rotate --root"
    )]
    OnlyRoot,
    /// A token's id that cannot be.
    #[error("a token id must have 1 to {max} letters, digits, '-' or '_'")]
    BadTokenId {
        /// The bound, bytes.
        max: u64,
    },
    /// Another token has that id.
    #[error("a token with the id {id} already exists; try again with a new id")]
    TokenIdTaken {
        /// The id.
        id: String,
    },
    /// A token that would never be good.
    #[error("the token would expire immediately; use a longer --ttl")]
    ExpiredAtOnce,
    /// Another join token for that name stands.
    #[error(
        "a join token for `{node}` already exists; use it, or revoke it first: clusterctl node join-tokens revoke {id}"
    )]
    JoinTokenStands {
        /// The node's name.
        node: Name,
        /// The token that stands.
        id: String,
    },
    /// No join token has that id.
    #[error("there is no join token {id}; try: clusterctl join-tokens list")]
    UnknownJoinToken {
        /// As it was asked for.
        id: String,
    },
    /// No such token, or not its secret: which of both is not said.
    #[error(
        "this join token is not valid; create a new one on a cluster member: clusterctl node add"
    )]
    JoinTokenWrong,
    /// Its time is over.
    #[error(
        "the join token for `{node}` has expired; create a new one on a cluster member: clusterctl node add {node}"
    )]
    JoinTokenExpired {
        /// The node's name.
        node: Name,
    },
    /// Another has come in by it, or the same one has left the doorstep.
    #[error(
        "the join token for `{node}` was already used; if that was not you, remove the node (clusterctl node remove {node}) and create a new token"
    )]
    JoinTokenUsed {
        /// The node's name.
        node: Name,
    },
    /// It was made for another name.
    #[error("the join token is for the node `{node}`, not for `{name}`; join as `{node}`")]
    JoinTokenForOther {
        /// The token's node.
        node: Name,
        /// The name that was given.
        name: Name,
    },
    /// Another node has that public key: the disk of one was copied to the other.
    #[error(
        "this key already belongs to the node `{node}`; remove the copied key files and join again"
    )]
    KeyTaken {
        /// Whose key it is.
        node: Name,
    },
    /// No access token has that id.
    #[error("there is no access token {id}; try: clusterctl token list")]
    UnknownAccessToken {
        /// As it was asked for.
        id: String,
    },
    /// A trusted cluster of that name, with another root.
    #[error(
        "another cluster is trusted as `{name}`; choose another name, or remove it first: clusterctl cluster trust remove {name}"
    )]
    ClusterNameTaken {
        /// The name.
        name: Name,
    },
    /// The same root under another name.
    #[error("that root is already trusted as the cluster `{name}`")]
    RootTrustedAs {
        /// The name it has.
        name: Name,
    },
    /// No cluster of that name is trusted.
    #[error("no cluster is trusted as `{name}`; try: clusterctl cluster trust list")]
    UnknownCluster {
        /// As it was asked for.
        name: Name,
    },
}
