//! Defines the records of a [disaster recovery](crate::cluster::recovery): the new first node and the skipped tokens.

use serde::{Deserialize, Serialize};

use crate::ids::{Name, Token};
use crate::replicated::trust::{Issuing, Sha256};

/// The tokens that a recovery skips, because lost nodes may have issued them: a million ownership changes.
pub const TOKENS_LEFT_OUT: u32 = 1 << 20;

/// The node that replaces all others when a cluster is restored from a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryNode {
    pub name: Name,
    /// `host:port`.
    pub address: String,
    /// The hash of the node's public key.
    pub key: Sha256,
    /// The new issuing CA.
    pub issuing: Issuing,
}

/// Tokens that lost nodes may have issued after the recovered state was written. A file under such a token changed
/// owner in that time. If its name was chosen by hand, it may now belong to another VM, because a deletion would
/// be missing from the log too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownTokens {
    /// The exclusive lower bound.
    pub above: Token,
    /// The inclusive upper bound.
    pub up_to: Token,
}

impl UnknownTokens {
    pub fn has(self, token: Token) -> bool {
        token > self.above && token <= self.up_to
    }
}
