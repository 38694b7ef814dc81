//! Raft membership, quorum checks, disaster recovery and alerts.

pub mod alert;
pub mod membership;
pub mod quorum;
pub mod recovery;
