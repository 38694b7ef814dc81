//! The reasons that a step of a replica fails. All of them are retried.

use tonic::Status;

use crate::base::log::CommandError;
use crate::resources::host::broker::BrokerError;
use crate::tasks::operations::Fault;
use crate::tasks::remote::client::Unreachable;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaError {
    /// The state of this cluster does not allow the step now.
    #[error("{0}")]
    Waits(String),
    #[error("the pass has ended or moved to another node")]
    Superseded,
    #[error("{cluster} refused: {why}")]
    Refused { cluster: String, why: String },
    #[error("the other cluster's message is invalid: {0}")]
    Invalid(&'static str),
    #[error(
        "the points of {vm} take {used_mib} MiB, which exceeds their limit; there, delete a point or run: clusterctl replica set {vm} --space SIZE"
    )]
    OverLimit { vm: String, used_mib: u64 },
    #[error(transparent)]
    Full(#[from] cluster_model::storage::space::Shortage),
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    #[error(transparent)]
    Log(#[from] CommandError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Read(#[from] Fault),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Failpoint(#[from] host_util::failpoint::Tripped),
}

/// The code tells the sender that the receiver, and not the link, has failed.
impl From<ReplicaError> for Status {
    fn from(error: ReplicaError) -> Status {
        Status::failed_precondition(error.to_string())
    }
}
