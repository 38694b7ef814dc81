//! Raft membership, quorum checks, disaster recovery and alerts.

pub mod alert;
pub mod cpu_report;
pub mod membership;
pub mod quorum;
pub mod recovery;
