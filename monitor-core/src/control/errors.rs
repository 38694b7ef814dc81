//! Maps the monitor's errors to gRPC status codes.
//!
//! A stale fencing token or daemon incarnation is `PermissionDenied`. A call that does not fit the monitor's current
//! state is `FailedPrecondition`, and a step that began but could not finish is `Aborted`. A failed pause is `Aborted`
//! for a stop, and `FailedPrecondition` for a re-key or an action.
//!
//! Among the variants, `EarlierLife` is a stale incarnation, `Tripped` a failure that a test injected, `StorageWaits`
//! unresponsive storage, and `AlreadyProved` a migration whose source has already authenticated.

use tonic::Status;

use crate::gate::GateRefused;
use crate::monitor::{
    ActionError, CallRejected, CancelError, ExpectError, MonitorRekeyError, RunError, SendRefused,
    SnapshotError, StopError,
};
use crate::permit::PermitRefused;

pub(super) fn refused(error: impl std::error::Error) -> Status {
    Status::failed_precondition(error.to_string())
}

impl From<RunError> for Status {
    fn from(error: RunError) -> Status {
        match &error {
            RunError::Permit(PermitRefused::OlderToken { .. })
            | RunError::Gate(GateRefused::EarlierLife(_)) => {
                Status::permission_denied(error.to_string())
            }
            RunError::Permit(_)
            | RunError::NotNow(_)
            | RunError::Gate(GateRefused::TooLate(_))
            | RunError::Tripped(_) => refused(error),
        }
    }
}

impl From<CallRejected> for Status {
    fn from(error: CallRejected) -> Status {
        match &error {
            CallRejected::OlderToken { .. } | CallRejected::EarlierLife(_) => {
                Status::permission_denied(error.to_string())
            }
            CallRejected::OtherMonitor | CallRejected::NotRekeyed { .. } => refused(error),
        }
    }
}

impl From<MonitorRekeyError> for Status {
    fn from(error: MonitorRekeyError) -> Status {
        match error {
            MonitorRekeyError::NotForUs(error) => error.into(),
            MonitorRekeyError::NotNow(_) | MonitorRekeyError::Pause(_) => refused(error),
            MonitorRekeyError::Disk { .. } => Status::aborted(error.to_string()),
        }
    }
}

impl From<ActionError> for Status {
    fn from(error: ActionError) -> Status {
        match error {
            ActionError::NotForUs(error) => error.into(),
            ActionError::NotRunning(_) | ActionError::Pause(_) => refused(error),
        }
    }
}

impl From<SnapshotError> for Status {
    fn from(error: SnapshotError) -> Status {
        match error {
            SnapshotError::NotForUs(error) => error.into(),
            SnapshotError::Open { .. }
            | SnapshotError::Size { .. }
            | SnapshotError::Late
            | SnapshotError::Saving
            | SnapshotError::Growth(_)
            | SnapshotError::NotRunning(_) => refused(error),
            SnapshotError::StorageWaits => Status::aborted(error.to_string()),
        }
    }
}

impl From<SendRefused> for Status {
    fn from(error: SendRefused) -> Status {
        match &error {
            SendRefused::Malformed(_) => Status::invalid_argument(error.to_string()),
            SendRefused::Busy(_) | SendRefused::NotRunning(_) => refused(error),
        }
    }
}

impl From<ExpectError> for Status {
    fn from(error: ExpectError) -> Status {
        match &error {
            ExpectError::Malformed(_) => Status::invalid_argument(error.to_string()),
            ExpectError::Unknown(_) => Status::not_found(error.to_string()),
            ExpectError::AlreadyProved(_) => refused(error),
        }
    }
}

impl From<CancelError> for Status {
    fn from(error: CancelError) -> Status {
        match &error {
            CancelError::Unknown(_) => Status::not_found(error.to_string()),
            CancelError::TimedOut => Status::deadline_exceeded(error.to_string()),
        }
    }
}

impl From<StopError> for Status {
    fn from(error: StopError) -> Status {
        match error {
            StopError::NotForUs(error) => error.into(),
            StopError::NotNow(_) => refused(error),
            StopError::Pause(_) | StopError::Drain(_) => Status::aborted(error.to_string()),
        }
    }
}
