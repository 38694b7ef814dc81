//! Describes the fencing tokens that may have been issued after the state that a cluster was recovered from.

use serde::{Deserialize, Serialize};

use crate::ids::Token;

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
