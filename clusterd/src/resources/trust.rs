//! Maintains trust between nodes: joins, certificate renewal, CA rotation and the authorization of peers.
//!
//! [`crate::resources::certificates`] creates and stores the keys and certificates.

mod exchange;
mod local;
mod peer_authorizer;
mod renewal;
mod rotation;

use crate::resources::certificates;

pub use exchange::{answer_issuing_key, answer_join, answer_renew, ask_to_join, deepest};
pub use local::connections as local_connections;
pub use peer_authorizer::authorize_peer;
pub(crate) use peer_authorizer::require_node;
pub use renewal::{RenewalContext, keep_current};
pub use rotation::{Prepared, prepare_rotation, report};

/// Generates a token ID: 10 random bytes in hex.
pub fn new_id() -> Result<String, certificates::NoRandomness> {
    certificates::random::<10>().map(hex::encode)
}
