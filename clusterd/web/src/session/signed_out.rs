//! The sessions that have signed out on this node, but that the cluster has not ended yet, as without a quorum.

use std::collections::HashSet;

use proto::token::normalize_bearer;
use tokio::sync::watch;

/// The hashes of their tokens. Only verified tokens are added, so the cluster's limit on sessions bounds the set.
#[derive(Default)]
pub struct SignedOut(watch::Sender<HashSet<[u8; 32]>>);

impl SignedOut {
    /// Returns whether the token is new.
    pub fn insert(&self, authorization: &str) -> bool {
        self.0
            .send_if_modified(|all| all.insert(key(authorization)))
    }

    pub fn remove(&self, authorization: &str) {
        self.0
            .send_if_modified(|all| all.remove(&key(authorization)));
    }

    pub fn contains(&self, authorization: &str) -> bool {
        let all = self.0.borrow();
        !all.is_empty() && all.contains(&key(authorization))
    }

    /// Resolves when the token has signed out.
    pub fn wait_for(&self, authorization: &str) -> impl Future<Output = ()> + Send + use<> {
        let (mut changes, key) = (self.0.subscribe(), key(authorization));
        async move {
            let is_closed = changes.wait_for(|all| all.contains(&key)).await.is_err();
            if is_closed {
                std::future::pending::<()>().await;
            }
        }
    }
}

fn key(authorization: &str) -> [u8; 32] {
    proto::tls::sha256(normalize_bearer(authorization).as_bytes())
}
