//! Errors of the admin API's backend, and their codes for clients.

use tonic::{Code, Status};

use crate::api::admin::error::status;

#[derive(Clone, Debug, thiserror::Error)]
pub enum BackendError {
    #[error(
        "this node is not in a cluster; create one (clusterctl cluster init), or add the node to one (clusterctl node add)\n  if this host was a member, its data directory has lost the cluster state; check data-dir, or run this on a member: clusterctl node remove NAME (if it is still listed), then clusterctl node add NAME"
    )]
    NoCluster,
    #[error(
        "this node is already in a cluster ({0}); if it was removed from it, stop clusterd and run: clusterd begin-anew"
    )]
    InCluster(String),
    #[error(
        "no quorum answered in time ({0}); the change may or may not have been applied, so retry with the same --request-id"
    )]
    NoQuorum(String),
    #[error(
        "cannot plan without the nodes' reports, which are unavailable ({0}); try again, or see: clusterctl status"
    )]
    NoReports(String),
    #[error("{0}")]
    Failed(String),
}

impl From<BackendError> for Status {
    fn from(error: BackendError) -> Status {
        let (code, stable) = match &error {
            BackendError::NoCluster => (Code::FailedPrecondition, "E-NOCLUSTER"),
            BackendError::InCluster(_) => (Code::AlreadyExists, "E-INITIALISED"),
            BackendError::NoQuorum(_) => (Code::Unavailable, "E-NOQUORUM"),
            BackendError::NoReports(_) => (Code::Unavailable, "E-NOREPORTS"),
            BackendError::Failed(_) => (Code::Internal, "E-FAILED"),
        };
        status(code, stable, error.to_string())
    }
}
