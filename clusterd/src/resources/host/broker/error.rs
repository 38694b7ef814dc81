//! Errors of calls to the storage broker.

use std::path::PathBuf;
use std::time::Duration;

use cluster_model::{Token, VmId};

#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error("cannot start the storage broker {}: {why}; see {}", program.display(), log.display())]
    NotStarted {
        program: PathBuf,
        why: String,
        log: PathBuf,
    },
    #[error("the storage broker did not {what} within {} ms", within.as_millis())]
    TimedOut {
        what: &'static str,
        within: Duration,
    },
    #[error("the storage broker could not {what}: {}", status.message())]
    Refused {
        what: &'static str,
        status: Box<tonic::Status>,
    },
    /// Some file did not acknowledge the claim, so the token must never be used again.
    #[error("the claim of {token} for {vm} was not acknowledged: {why}")]
    Burnt { vm: VmId, token: Token, why: String },
    /// The storage would refuse any token.
    #[error("cannot claim the disks of {vm}: {why}")]
    ClaimRefused { vm: VmId, why: String },
    #[error("{vm} has a disk on the unknown volume `{volume}`")]
    NoVolume { vm: VmId, volume: String },
}

impl BrokerError {
    /// Whether the failure is transient, so that the same request may succeed later.
    pub fn is_passing(&self) -> bool {
        match self {
            BrokerError::TimedOut { .. } => true,
            BrokerError::Refused { status, .. } => matches!(
                status.code(),
                tonic::Code::Unavailable | tonic::Code::Aborted | tonic::Code::DeadlineExceeded
            ),
            BrokerError::NotStarted { .. }
            | BrokerError::Burnt { .. }
            | BrokerError::ClaimRefused { .. }
            | BrokerError::NoVolume { .. } => false,
        }
    }
}

pub(super) fn refused(what: &'static str) -> impl Fn(tonic::Status) -> BrokerError {
    move |status| BrokerError::Refused {
        what,
        status: Box::new(status),
    }
}
