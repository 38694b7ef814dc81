//! The errors of the agent's steps, and their meaning to a flow.

use cluster_model::VmId;
use cluster_model::node::flow::{Failure, FailureKind};
use host_util::error_chain;
use host_util::failpoint::Tripped;

use crate::base::log::CommandError;
use crate::raft::ReadError;
use crate::resources::host::broker::BrokerError;
use crate::resources::host::definitions::OwnerError;
use crate::resources::host::monitors::MonitorError;
use crate::resources::host::port_security::FilterError;
use crate::resources::host::san::SanError;
use crate::resources::host::watchdog::NotArmed;
use crate::tasks::remote::files::FetchError;

#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("the command was not applied: {0}")]
    Command(#[from] CommandError),
    #[error("{0}")]
    Monitor(#[from] MonitorError),
    #[error("{0}")]
    Overloaded(MonitorError),
    #[error("{0}")]
    PortSecurity(#[from] FilterError),
    #[error("{0}")]
    Broker(#[from] BrokerError),
    #[error("cannot confirm the state with a quorum: {0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    Tripped(#[from] Tripped),
    #[error("{vm} no longer exists")]
    NoVm { vm: VmId },
    #[error("no monitor was being started")]
    NotBuilding,
    #[error("the start of its monitor was interrupted")]
    BuildEnded,
    #[error("the VM was stopped or moved while it waited to start")]
    Withdrawn,
    #[error("no migration port is free between {first} and {last}")]
    NoPort { first: u16, last: u16 },
    #[error("this node has no address on the migration networks ({networks})")]
    OffNetworks { networks: String },
    #[error(
        "this node has no route to the destination on the migration networks ({networks}); give both nodes an address of the same family, IPv4 or IPv6"
    )]
    NoRoute { networks: String },
    #[error(
        "two disks would be copied into one file, {path}; finish the upgrade first: clusterctl cluster upgrade finalize"
    )]
    SharedFile { path: String },
    #[error("the migration's ticket is missing or malformed")]
    BadTicket,
    #[error("{0}")]
    DeviceRefused(String),
    #[error("{0}")]
    MissingFile(String),
    #[error(transparent)]
    NotArmed(#[from] NotArmed),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("the source cluster's decision is not known yet")]
    Undecided,
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    San(#[from] SanError),
    #[error(transparent)]
    Space(#[from] cluster_model::storage::space::Shortage),
}

impl StepError {
    /// Classifies a failed run permit. A busy host can delay a permit until its lease has expired.
    pub(super) fn of_permit(error: MonitorError, is_late: bool) -> StepError {
        match error {
            MonitorError::Refused { .. } if is_late => StepError::Overloaded(error),
            _ => StepError::Monitor(error),
        }
    }

    /// Whether the host is to blame, and not the VM.
    pub(super) fn is_hosts_fault(&self) -> bool {
        matches!(
            self,
            StepError::Overloaded(_) | StepError::Broker(BrokerError::NotStarted { .. })
        )
    }

    /// Classifies the error, which determines how the flow reacts.
    pub(super) fn failure(&self) -> Failure {
        let kind = match self {
            StepError::Broker(BrokerError::Burnt { .. }) => FailureKind::Burnt,
            StepError::Broker(BrokerError::ClaimRefused { .. })
            | StepError::DeviceRefused(_)
            | StepError::MissingFile(_) => FailureKind::RefusedForGood,
            StepError::Broker(BrokerError::Refused { status, .. })
                if status.code() == tonic::Code::InvalidArgument =>
            {
                FailureKind::RefusedForGood
            }
            StepError::Broker(error) if error.is_passing() => FailureKind::Storage,
            StepError::Owner(OwnerError::Foreign(_)) => FailureKind::NotItsDisks,
            StepError::Owner(_) => FailureKind::Storage,
            StepError::Command(_)
            | StepError::Read(_)
            | StepError::Tripped(_)
            | StepError::Withdrawn
            | StepError::Undecided => FailureKind::Log,
            StepError::Broker(
                BrokerError::NotStarted { .. }
                | BrokerError::TimedOut { .. }
                | BrokerError::Refused { .. }
                | BrokerError::NoVolume { .. },
            )
            | StepError::Monitor(_)
            | StepError::Overloaded(_)
            | StepError::NoVm { .. }
            | StepError::NotBuilding
            | StepError::BuildEnded
            | StepError::NoPort { .. }
            | StepError::OffNetworks { .. }
            | StepError::NoRoute { .. }
            | StepError::SharedFile { .. }
            | StepError::NotArmed(_)
            | StepError::Fetch(_)
            | StepError::San(_)
            | StepError::PortSecurity(_)
            | StepError::Space(_)
            | StepError::BadTicket => FailureKind::Host,
        };
        Failure::new(kind, chain(self))
    }
}

/// Formats an error with those of its causes that its text does not already include.
fn chain(error: &StepError) -> String {
    let mut text = error.to_string();
    for cause in error_chain::iter(error).skip(1) {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_permit_is_the_hosts_fault() {
        for is_late in [false, true] {
            let status = Box::new(tonic::Status::failed_precondition("refused"));
            let error = MonitorError::Refused {
                vm: VmId(1),
                pid: 1,
                what: "run",
                status,
            };
            assert_eq!(
                StepError::of_permit(error, is_late).is_hosts_fault(),
                is_late
            );
        }
    }
}
