//! Separates errors that are worth retrying from those that end an operation.

use std::io;

use cluster_model::operations::Failure;
use vm_backup::{BackupError, DeleteError};

use crate::resources::host::broker::BrokerError;
use crate::resources::host::volume_files;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Transient(String),
    #[error("{}", .0.message)]
    Permanent(Failure),
}

impl Fault {
    pub(crate) fn permanent(code: &str, message: impl Into<String>) -> Fault {
        Fault::Permanent(Failure::new(code, message))
    }

    pub(crate) fn superseded() -> Fault {
        Fault::Transient("the operation has ended or moved to another node".into())
    }

    fn of_storage(is_transient: bool, message: String) -> Fault {
        if is_transient {
            Fault::Transient(message)
        } else {
            Fault::permanent("E-STORAGE", message)
        }
    }
}

impl From<host_util::failpoint::Tripped> for Fault {
    fn from(tripped: host_util::failpoint::Tripped) -> Fault {
        Fault::Transient(tripped.to_string())
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::of_storage(volume_files::is_transient(&error), error.to_string())
    }
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Fault {
        use tonic::Code::{Cancelled, DataLoss, Internal, Unknown};
        // A client that downloads a backup would retry E-STORAGE.
        if matches!(&error, BrokerError::Refused { status, .. } if status.code() == DataLoss) {
            return Fault::permanent("E-DAMAGED", error.to_string());
        }
        // These are the transport's codes for a broker that died during the call.
        let died = matches!(&error, BrokerError::Refused { status, .. }
            if matches!(status.code(), Cancelled | Internal | Unknown));
        let not_started = matches!(error, BrokerError::NotStarted { .. });
        Fault::of_storage(error.is_passing() || died || not_started, error.to_string())
    }
}

impl From<BackupError> for Fault {
    fn from(error: BackupError) -> Fault {
        let message = error.to_string();
        match error {
            BackupError::Io { source, .. } => {
                Fault::of_storage(volume_files::is_transient(&source), message)
            }
            error => Fault::permanent(error.code(), message),
        }
    }
}

impl From<DeleteError> for Fault {
    fn from(error: DeleteError) -> Fault {
        match error {
            DeleteError::Backup(error) => error.into(),
            error => Fault::permanent("E-REFUSED", error.to_string()),
        }
    }
}
