//! The identity of a cluster member.

use std::sync::Arc;

use cluster_model::{Incarnation, NodeId};

use crate::config::Config;

/// A node that belongs to a cluster, as it says of itself. Clones are the same.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its number.
    pub node: NodeId,
    /// The life of its host.
    pub incarnation: Incarnation,
    /// What it was started with.
    pub config: Arc<Config>,
}
