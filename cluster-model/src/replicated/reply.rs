//! Defines the reply to an applied command.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, MigrationId, NodeId, OperationId, Token, VmId, VolumeId};
use crate::replicated::rejection::Rejection;

/// What a command gave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Done; there is nothing to name.
    Nothing,
    /// A node's number.
    Node(NodeId),
    /// A machine's number.
    Vm(VmId),
    /// A volume's number.
    Volume(VolumeId),
    /// A migration's number.
    Migration(MigrationId),
    /// A token granted.
    Token(Token),
    /// The operation that was started or resumed.
    Operation(OperationId),
}

/// The answer to an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// It was done, by that entry.
    Done {
        /// The entry.
        index: LogIndex,
        /// What it gave.
        outcome: Outcome,
    },
    /// It was refused and changed nothing.
    Rejected(Rejection),
}

impl Reply {
    /// The outcome, or why not.
    ///
    /// # Errors
    /// The rejection.
    pub fn into_result(self) -> Result<(LogIndex, Outcome), Rejection> {
        match self {
            Reply::Done { index, outcome } => Ok((index, outcome)),
            Reply::Rejected(rejection) => Err(rejection),
        }
    }
}
