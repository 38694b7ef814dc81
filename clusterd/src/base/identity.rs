//! The identity of a cluster member.

use std::sync::Arc;

use cluster_model::{Incarnation, NodeId};

use crate::base::config::Config;

/// A member's identity and configuration.
#[derive(Clone, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// Identifies the current boot of the host.
    pub incarnation: Incarnation,
    pub config: Arc<Config>,
}
