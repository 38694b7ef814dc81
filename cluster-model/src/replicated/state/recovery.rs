//! Defines the records of a [disaster recovery](crate::cluster::recovery): the new first node and the skipped tokens.

use serde::{Deserialize, Serialize};

use crate::ids::{Name, Token};
use crate::replicated::trust::{Issuing, Sha256};

/// Tokens that a recovery leaves out, for those that were given by whoever is gone: a million changes of owner.
pub const TOKENS_LEFT_OUT: u32 = 1 << 20;

/// The node that replaces all others when a cluster is restored from a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryNode {
    /// Its name.
    pub name: Name,
    /// Where it is reached, `host:port`.
    pub address: String,
    /// Of its public key.
    pub key: Sha256,
    /// What signs certificates from now on.
    pub issuing: Issuing,
}

/// Tokens that lost nodes may have issued after the recovered state was written. A file under such a token changed
/// owner in that time. If its name was chosen by hand, it may now belong to another VM, because a deletion would
/// be missing from the log too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownTokens {
    /// They are above this one...
    pub above: Token,
    /// ...up to this one.
    pub up_to: Token,
}

impl UnknownTokens {
    /// Whether it is one of them.
    pub fn has(self, token: Token) -> bool {
        token > self.above && token <= self.up_to
    }
}
