//! Errors of calls to the storage broker.

use std::path::PathBuf;
use std::time::Duration;

use cluster_model::{Token, VmId};

/// Why the broker did not do it.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// It does not run and could not be started.
    #[error("cannot start the storage broker {}: {why}; see {}", program.display(), log.display())]
    NotStarted {
        /// Its program.
        program: PathBuf,
        /// What happened.
        why: String,
        /// Its log.
        log: PathBuf,
    },
    /// It did not answer in time.
    #[error("the storage broker did not {what} within {} ms", within.as_millis())]
    TimedOut {
        /// What was asked.
        what: &'static str,
        /// The limit.
        within: Duration,
    },
    /// It refused or failed.
    #[error("the storage broker could not {what}: {}", status.message())]
    Refused {
        /// What was asked.
        what: &'static str,
        /// What it says.
        status: Box<tonic::Status>,
    },
    /// A claim was not acknowledged by every file: its token is burnt.
    #[error("the claim of {token} for {vm} was not acknowledged: {why}")]
    Burnt {
        /// The machine.
        vm: VmId,
        /// The burnt token.
        token: Token,
        /// What the server said.
        why: String,
    },
    /// The storage refuses the machine's disks whatever the token.
    #[error("cannot claim the disks of {vm}: {why}")]
    ClaimRefused {
        /// The machine.
        vm: VmId,
        /// What the server said.
        why: String,
    },
    /// The machine's record names a volume that there is not.
    #[error("{vm} has a disk on the unknown volume `{volume}`")]
    NoVolume {
        /// The machine.
        vm: VmId,
        /// Which volume.
        volume: String,
    },
}

impl BrokerError {
    /// Whether the storage did not answer, or said that it cannot now: it may at another time, for the same machine.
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
