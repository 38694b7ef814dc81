//! Defines the cluster's certificate authority, join and access tokens, and roles.
//!
//! ```text
//!  root CA ──signs──► intermediate CA ──signs──► issuing CA (90 days) ──signs──► node certificates (7 days)
//!     │                       └─────── keys on voters ────────┘ replaced by the leader at a third of its life
//!     └ key sealed with a recovery key that nobody keeps but the operator
//! ```
//!
//! The state contains no secret in clear text. It stores hashes of tokens and the sealed root key. The two lower keys
//! are not in the state: each voter keeps them sealed on its own disk.

mod refusal;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::refusal::TrustRefusal;
use crate::ids::{Name, NodeId, NodeRole};
use crate::replicated::audit::AuditRecord;

/// The limit on stored join tokens, which are needed only for minutes.
pub const JOIN_TOKENS_MAX: usize = 1_024;
/// The limit on stored access tokens.
pub const ACCESS_TOKENS_MAX: usize = 4_096;
/// Clusters trusted besides this one.
pub const TRUSTED_CLUSTERS_MAX: usize = 64;
/// The longest certificate kept, bytes of PEM.
pub const PEM_BYTES_MAX: usize = 16 * 1024;
/// The longest sealed key kept, bytes of hex.
pub const SEALED_KEY_BYTES_MAX: usize = 4 * 1024;
/// The longest id of a token, bytes: a UUID has 36.
pub const TOKEN_ID_BYTES_MAX: usize = 64;
/// Tags per access token or VM.
pub const TAGS_MAX: usize = 32;

/// A SHA-256 hash, of a token's secret or of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sha256(pub [u8; 32]);

/// A malformed [`Sha256`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a SHA-256 hash has 64 hexadecimal digits")]
pub struct HashError;

impl Sha256 {
    /// Compares two hashes in constant time.
    pub fn matches(&self, other: &Sha256) -> bool {
        let differing = self.0.iter().zip(&other.0);
        differing.fold(0, |seen, (a, b)| seen | (a ^ b)) == 0
    }
}

impl fmt::Display for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl From<Sha256> for String {
    fn from(hash: Sha256) -> String {
        hash.to_string()
    }
}

impl TryFrom<String> for Sha256 {
    type Error = HashError;
    fn try_from(text: String) -> Result<Sha256, HashError> {
        let digits = text.as_bytes();
        if digits.len() != 64 || !digits.is_ascii() {
            return Err(HashError);
        }
        let mut hash = [0; 32];
        for (byte, pair) in hash.iter_mut().zip(digits.as_chunks::<2>().0) {
            let digit = |at: usize| (pair[at] as char).to_digit(16).ok_or(HashError);
            *byte = (digit(0)? << 4 | digit(1)?) as u8;
        }
        Ok(Sha256(hash))
    }
}

/// The replicated certificates, tokens and audit log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trust {
    /// `None` until the certificate authority is created.
    pub authority: Option<Authority>,
    /// By token ID.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// By token ID.
    pub access_tokens: BTreeMap<String, AccessToken>,
    /// The clusters that may send VMs, by local name.
    pub clusters: BTreeMap<Name, TrustedCluster>,
    /// The audit log's changes, oldest first.
    pub audit: VecDeque<Arc<AuditRecord>>,
    /// Its sign-ins, consoles and downloads, oldest first.
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    pub accesses: VecDeque<Arc<AuditRecord>>,
    /// Its refused calls and failed sign-ins, oldest first.
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    pub refusals: VecDeque<Arc<AuditRecord>>,
}

/// The replicated part of the certificate authority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Authority {
    /// Roots that certificates may lead to: one, or during a rotation the old and the new.
    pub roots: Vec<Root>,
    pub issuing: Issuing,
}

/// A root CA.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Root {
    pub certificate_pem: String,
    /// The hash of the DER certificate, which tokens pin.
    pub fingerprint: Sha256,
    /// The expiry, in ms since the Unix epoch. The model uses it only for display and warnings.
    pub ends_at_ms: u64,
    /// The private key, sealed with the recovery key (AES-256-GCM), in hex.
    pub sealed_key: String,
}

/// The CA that signs joins and renewals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Issuing {
    /// Grows with each rotation; a node whose certificate is of an older one renews it at once.
    pub generation: u64,
    /// The hash of the public key.
    pub key: Sha256,
    /// The replacement deadline, in ms since the Unix epoch. `apply` does not enforce it.
    pub ends_at_ms: u64,
    /// The node that generated the key, which voters ask for it first.
    pub made_by: NodeId,
}

/// A single-use token that admits a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The node's name.
    pub node: Name,
    pub role: NodeRole,
    pub secret_hash: Sha256,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    pub made_by: String,
    /// The node that used the token. If it missed the reply, it can retry with the same address and key, and keeps its
    /// ID.
    pub used_by: Option<JoinedAs>,
}

/// The node that used a join token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinedAs {
    pub node: NodeId,
    /// The hash of the node's public key.
    pub key: Sha256,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// A user's role, least privileged first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Has read-only access.
    Viewer,
    /// Creates, starts, stops and migrates VMs, drains nodes and balances load.
    Operator,
    /// Also manages nodes, volumes, settings and tokens.
    Admin,
}

impl Role {
    /// The role's name, as users see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }

    /// The role of that name.
    pub fn parse(text: &str) -> Option<Role> {
        [Role::Viewer, Role::Operator, Role::Admin]
            .into_iter()
            .find(|role| role.as_str() == text)
    }
}

/// An API credential.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessToken {
    pub user: Name,
    pub role: Role,
    /// Restricts the token to VMs with one of these tags; empty: all VMs and the cluster itself.
    pub tags: BTreeSet<Name>,
    pub secret_hash: Sha256,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    pub made_by: String,
    /// Milliseconds since the Unix epoch.
    #[serde(default)]
    pub made_at_ms: u64,
}

/// Another cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrustedCluster {
    pub root_pem: String,
    /// The hash of the root certificate.
    pub fingerprint: Sha256,
}
