//! Defines the errors of certificate and token commands.
//!
//! An unknown token and a wrong secret give the same error, so guessing reveals nothing. No error contains a secret
//! or its hash.

use serde::{Deserialize, Serialize};

use crate::ids::Name;
use crate::replicated::trust::Sha256;
use crate::text::text;

/// The reason that a certificate or token command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum TrustRefusal {
    /// There is no certificate authority yet.
    #[error("{}", text!(NoAuthority))]
    NotFounded,
    /// A different certificate authority already exists.
    #[error("{}", text!(AuthorityExists))]
    AlreadyFounded,
    /// A root or issuing CA is invalid.
    #[error("{}", text!(InvalidAuthority, problem))]
    BadAuthority { problem: String },
    /// The authority was rotated concurrently.
    #[error("{}", text!(AuthorityChanged, is, expected))]
    AuthorityMoved {
        /// The generation that the caller expected.
        expected: u64,
        /// The current generation.
        is: u64,
    },
    /// No trusted root has that fingerprint.
    #[error("{}", text!(UnknownRoot, fingerprint))]
    UnknownRoot { fingerprint: Sha256 },
    /// The last root cannot be retired.
    #[error("{}", text!(OnlyRoot))]
    OnlyRoot,
    #[error("{}", text!(InvalidTokenId, max))]
    BadTokenId {
        /// The bound, bytes.
        max: u64,
    },
    /// Another token has that id.
    #[error("{}", text!(TokenIdTaken, id))]
    TokenIdTaken { id: String },
    /// The token would already be expired.
    #[error("{}", text!(TokenExpiresAtOnce))]
    ExpiredAtOnce,
    /// Another join token exists for this node name.
    #[error("{}", text!(JoinTokenExists, node, id))]
    JoinTokenStands {
        /// The node's name.
        node: Name,
        id: String,
    },
    /// No join token has that id.
    #[error("{}", text!(UnknownJoinToken, id))]
    UnknownJoinToken { id: String },
    /// The token is unknown or the secret is wrong. The error deliberately does not distinguish them.
    #[error("{}", text!(InvalidJoinToken))]
    JoinTokenWrong,
    #[error("{}", text!(JoinTokenExpired, node))]
    JoinTokenExpired {
        /// The node's name.
        node: Name,
    },
    /// Another node has used the token, or this node has finished joining.
    #[error("{}", text!(JoinTokenUsed, node))]
    JoinTokenUsed {
        /// The node's name.
        node: Name,
    },
    /// The token was issued for another node name.
    #[error("{}", text!(JoinTokenForOtherNode, node, name))]
    JoinTokenForOther {
        /// The token's node.
        node: Name,
        /// The name that was given.
        name: Name,
    },
    /// Another node has that public key: the disk of one was copied to the other.
    #[error("{}", text!(NodeKeyTaken, node))]
    KeyTaken { node: Name },
    /// No access token has that id.
    #[error("{}", text!(UnknownAccessToken, id))]
    UnknownAccessToken { id: String },
    /// A trusted cluster of that name, with another root.
    #[error("{}", text!(ClusterNameTaken, name))]
    ClusterNameTaken { name: Name },
    /// The same root under another name.
    #[error("{}", text!(RootAlreadyTrusted, name))]
    RootTrustedAs { name: Name },
    /// No cluster of that name is trusted.
    #[error("{}", text!(UnknownCluster, name))]
    UnknownCluster { name: Name },
}
