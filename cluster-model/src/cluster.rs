//! Raft membership, quorum checks, cluster networks, disaster recovery and alerts.

pub mod alert;
pub mod cpu_report;
pub mod divergence;
pub mod links;
pub mod membership;
pub mod recovery;

// `apply` depends on this module, so a change needs a format level.
pub use crate::replicated::rules::quorum;
