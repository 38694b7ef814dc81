//! The errors of proposals and of waiting for an entry.

use cluster_model::NodeId;
use openraft::errors::{Fatal, ForwardToLeader};

use super::COMMAND_BYTES_MAX;
use super::types::TypeConfig;

/// A proposal's failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader, and wrote nothing.
    #[error("this node is not the leader ({})", leader.map_or_else(|| "no leader is known".to_owned(), |leader| format!("{leader} is")))]
    NotLeader { leader: Option<NodeId> },
    /// The command may still be applied. Retry with the same request ID.
    #[error("the outcome of the command is unknown: {why}")]
    Unknown { why: String },
    /// The command can never be written.
    #[error(
        "the command has {bytes} bytes, over the limit of {COMMAND_BYTES_MAX}; make it smaller or split it"
    )]
    TooLarge { bytes: usize },
    /// Some node could not read the command.
    #[error("{why}")]
    TooNew {
        /// The reason and its remedy.
        why: String,
    },
    /// The command or its reply cannot be encoded or decoded.
    #[error("the command or its reply is malformed: {why}")]
    Malformed { why: String },
    /// This node's log has stopped: its disk failed, or it was shut down.
    #[error("this node's Raft log has stopped: {why}")]
    Stopped { why: String },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    #[error("this node has not applied entry {index} yet (last applied: {applied:?})")]
    Late { index: u64, applied: Option<u64> },
    #[error("this node's Raft log has stopped")]
    Stopped,
}

pub(super) fn leader_of(to: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
    to.leader_id.map(NodeId)
}

pub(super) fn stopped(fatal: &Fatal<TypeConfig>) -> ProposeError {
    ProposeError::Stopped {
        why: fatal.to_string(),
    }
}
