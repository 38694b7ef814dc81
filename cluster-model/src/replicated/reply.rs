//! Defines the reply to an applied command.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, MigrationId, NodeId, OperationId, Token, VmId, VolumeId};
use crate::replicated::rejection::Rejection;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Nothing,
    Node(NodeId),
    Vm(VmId),
    Volume(VolumeId),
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
    /// The entry at `index` applied the command.
    Done { index: LogIndex, outcome: Outcome },
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
}

impl Reply {
    pub fn into_result(self) -> Result<(LogIndex, Outcome), Rejection> {
        match self {
            Reply::Done { index, outcome } => Ok((index, outcome)),
            Reply::Rejected(rejection) => Err(rejection),
        }
    }
}
