//! Defines the errors of certificate and token commands.
//!
//! An unknown token and a wrong secret give the same error, so guessing reveals nothing. No error contains a secret
//! or its hash.

use serde::{Deserialize, Serialize};

use crate::ids::Name;
use crate::replicated::trust::Sha256;
use crate::text::text;

/// Why a command about trust was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum TrustRefusal {
    /// There is no certificate authority yet.
    #[error("{}", text!(NoAuthority))]
    NotFounded,
    /// There is one already, and it is another.
    #[error("{}", text!(AuthorityExists))]
    AlreadyFounded,
    /// A root or issuing CA that cannot be.
    #[error("{}", text!(InvalidAuthority, problem))]
    BadAuthority {
        /// What is wrong and what would be right.
        problem: String,
    },
    /// Somebody rotated it meanwhile.
    #[error("{}", text!(AuthorityChanged, is, expected))]
    AuthorityMoved {
        /// The generation that the caller believed in.
        expected: u64,
        /// The present one.
        is: u64,
    },
    /// No trusted root has that fingerprint.
    #[error("{}", text!(UnknownRoot, fingerprint))]
    UnknownRoot {
        /// As it was asked for.
        fingerprint: Sha256,
    },
    /// Without it nobody would be trusted.
    #[error("{}", text!(OnlyRoot))]
    OnlyRoot,
    /// A token's id that cannot be.
    #[error("{}", text!(InvalidTokenId, max))]
    BadTokenId {
        /// The bound, bytes.
        max: u64,
    },
    /// Another token has that id.
    #[error("{}", text!(TokenIdTaken, id))]
    TokenIdTaken {
        /// The id.
        id: String,
    },
    /// A token that would never be good.
    #[error("{}", text!(TokenExpiresAtOnce))]
    ExpiredAtOnce,
    /// Another join token for that name stands.
    #[error("{}", text!(JoinTokenExists, node, id))]
    JoinTokenStands {
        /// The node's name.
        node: Name,
        /// The token that stands.
        id: String,
    },
    /// No join token has that id.
    #[error("{}", text!(UnknownJoinToken, id))]
    UnknownJoinToken {
        /// As it was asked for.
        id: String,
    },
    /// No such token, or not its secret: which of both is not said.
    #[error("{}", text!(InvalidJoinToken))]
    JoinTokenWrong,
    /// Its time is over.
    #[error("{}", text!(JoinTokenExpired, node))]
    JoinTokenExpired {
        /// The node's name.
        node: Name,
    },
    /// Another has come in by it, or the same one has left the doorstep.
    #[error("{}", text!(JoinTokenUsed, node))]
    JoinTokenUsed {
        /// The node's name.
        node: Name,
    },
    /// It was made for another name.
    #[error("{}", text!(JoinTokenForOtherNode, node, name))]
    JoinTokenForOther {
        /// The token's node.
        node: Name,
        /// The name that was given.
        name: Name,
    },
    /// Another node has that public key: the disk of one was copied to the other.
    #[error("{}", text!(NodeKeyTaken, node))]
    KeyTaken {
        /// Whose key it is.
        node: Name,
    },
    /// No access token has that id.
    #[error("{}", text!(UnknownAccessToken, id))]
    UnknownAccessToken {
        /// As it was asked for.
        id: String,
    },
    /// A trusted cluster of that name, with another root.
    #[error("{}", text!(ClusterNameTaken, name))]
    ClusterNameTaken {
        /// The name.
        name: Name,
    },
    /// The same root under another name.
    #[error("{}", text!(RootAlreadyTrusted, name))]
    RootTrustedAs {
        /// The name it has.
        name: Name,
    },
    /// No cluster of that name is trusted.
    #[error("{}", text!(UnknownCluster, name))]
    UnknownCluster {
        /// As it was asked for.
        name: Name,
    },
}
