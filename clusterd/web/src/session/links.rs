//! The codes of one-time sign-in links. They exist only in the memory of the node that issued them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;

const LIFETIME_MS: u64 = 2 * 60 * 1_000;
/// Unused links on one node. A new one replaces the oldest.
const LINKS_MAX: usize = 256;

/// The access that a link gives.
#[derive(Clone, PartialEq, Eq)]
pub enum Grant {
    /// The access of the token in this `authorization` header.
    Token(String),
    /// The admin role for this user of the node's Unix socket.
    LocalUser(String),
}

struct Link {
    code_hash: [u8; 32],
    grant: Grant,
    expires_at_ms: u64,
}

/// The unused links. Clones share them.
#[derive(Clone, Default)]
pub struct SignInLinks(Arc<Mutex<VecDeque<Link>>>);

impl std::fmt::Debug for SignInLinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SignInLinks")
    }
}

impl SignInLinks {
    /// Registers a random `code`, and returns when it expires.
    pub fn add(&self, code: &str, grant: Grant, now_ms: u64) -> u64 {
        let mut links = self.0.locked();
        links.retain(|link| link.expires_at_ms > now_ms);
        if links.len() >= LINKS_MAX {
            links.pop_front();
        }
        let expires_at_ms = now_ms + LIFETIME_MS;
        links.push_back(Link {
            code_hash: proto::tls::sha256(code.as_bytes()),
            grant,
            expires_at_ms,
        });
        expires_at_ms
    }

    /// Uses a code up.
    pub(crate) fn redeem(&self, code: &str, now_ms: u64) -> Option<Grant> {
        let hash = proto::tls::sha256(code.as_bytes());
        let mut links = self.0.locked();
        let position = links.iter().position(|link| link.code_hash == hash)?;
        let link = links.remove(position)?;
        (link.expires_at_ms > now_ms).then_some(link.grant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_and_only_in_time() {
        let (links, grant) = (SignInLinks::default(), Grant::LocalUser("root".into()));
        links.add("first", grant.clone(), 0);
        let expires_at_ms = links.add("second", grant.clone(), 0);
        assert!(links.redeem("third", 1).is_none());
        assert!(links.redeem("first", 1) == Some(grant));
        assert!(links.redeem("first", 2).is_none());
        assert!(links.redeem("second", expires_at_ms).is_none());
    }
}
