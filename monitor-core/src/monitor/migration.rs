//! The requests and state of the monitor's current migration. `outgoing` runs the source, and `incoming` the
//! destination.
//!
//! After pausing the guest and draining its disks, the source promises *quiet*: it will not resume unless the Raft log
//! aborts the migration. The destination runs the guest only under a permit, which it gets after the log has
//! transferred ownership (the *cutover*). The two copies therefore never run at the same time.

mod channels;
mod in_place;
mod incoming;
mod listeners;
mod outgoing;
mod post_copy;
mod sink;
mod source;
mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster_model::ids::MigrationId;
use migration_core::tls::{ExpectedSource, Fingerprint, SetupError};
use migration_core::{
    BandwidthCap, CopyStatus, PostCopyStatus, ReceiveStage, ReceiveStatus, SendOptions, SendStage,
    SendStatus, Ticket,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Monitor;
use crate::phase::Phase;
pub use channels::ExpectError;
pub(crate) use channels::FINGERPRINT_BYTES;
pub(crate) use in_place::CopyRequest;
pub(super) use in_place::DiskCopy;
pub(crate) use storage::MovedSnapshotFile;

/// The time allowed for a cancelled attempt to end. Closing its connections takes far less.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);

/// A validated request to send the VM.
#[derive(Clone, Debug)]
pub struct SendRequest {
    pub(crate) id: MigrationId,
    pub(crate) addresses: Vec<SocketAddr>,
    /// The local address for each of `addresses`. If empty, the kernel chooses.
    pub(crate) from: Vec<IpAddr>,
    pub(crate) ticket: Ticket,
    pub(crate) destination: Fingerprint,
    pub(crate) options: SendOptions,
    /// The numbers of the disks to copy.
    pub(crate) disks: Vec<u32>,
    pub(crate) snapshot_files: Vec<MovedSnapshotFile>,
    /// Whether to use RDMA if it is available.
    pub(crate) by_rdma: bool,
    /// The W3C trace context; empty while tracing is off.
    pub(crate) traceparent: String,
}

/// An outgoing migration: the whole VM, or only its disks.
enum Job {
    Vm(Box<SendRequest>),
    Disks(CopyRequest),
}

#[derive(Debug, thiserror::Error)]
pub enum SendRefused {
    #[error("cannot send the VM: {0}")]
    Malformed(String),
    #[error("cannot send the VM: migration {0} is in progress")]
    Busy(MigrationId),
    #[error("cannot send the VM while it is {0}")]
    NotRunning(Phase),
}

#[derive(Debug, thiserror::Error)]
pub enum CancelError {
    #[error("this monitor is not the source of migration {0}")]
    Unknown(MigrationId),
    #[error("the migration did not stop within {CANCEL_TIMEOUT:?}; try again")]
    TimedOut,
}

#[derive(Debug, thiserror::Error)]
pub enum IncomingError {
    #[error("cannot listen for the migration on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    #[error("cannot accept the migration: {0}")]
    Setup(#[from] SetupError),
    #[error("cannot start threads for the migration: {0}")]
    Threads(#[source] io::Error),
}

/// The monitor's current or latest migration.
#[derive(Debug)]
pub(super) struct Migration {
    pub(super) id: MigrationId,
    pub(super) side: Side,
    /// Whether the guest stays in this monitor.
    in_place: bool,
    pub(super) permit_ns: u64,
    pub(super) running_ns: u64,
}

#[derive(Debug)]
pub(super) enum Side {
    Sending {
        status: watch::Receiver<SendStatus>,
        /// Ends the attempt before quiet.
        cancel: CancellationToken,
        /// Ends the attempt after quiet, once the Raft log has aborted the migration.
        abandon: CancellationToken,
        /// Cancelled when the attempt has ended and the monitor has handled the outcome.
        over: CancellationToken,
        failure: watch::Sender<String>,
        cap: BandwidthCap,
        /// The progress of the storage migration.
        disks: watch::Receiver<CopyStatus>,
    },
    Receiving {
        status: watch::Receiver<ReceiveStatus>,
        expected: ExpectedSource,
    },
}

/// The part of a migration's progress that `clusterd` acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Sending {
        stage: SendStage,
        over: bool,
    },
    Receiving {
        stage: ReceiveStage,
        ran: bool,
        rest: PostCopyStatus,
    },
}

impl Migration {
    /// Records when the guest started, if leaving phase `was` ended this migration's downtime.
    pub(super) fn ran(&mut self, was: Phase, permit_ns: u64, running_ns: u64) {
        let has_switched = self.in_place && matches!(was, Phase::Quiet { .. });
        if was == Phase::Complete || has_switched {
            (self.permit_ns, self.running_ns) = (permit_ns, running_ns);
        }
    }

    pub(super) fn misses_memory(&self) -> bool {
        match &self.side {
            Side::Sending { .. } => false,
            Side::Receiving { status, .. } => status.borrow().rest != PostCopyStatus::Whole,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        match &self.side {
            Side::Sending { status, over, .. } => Stage::Sending {
                stage: status.borrow().stage,
                over: over.is_cancelled(),
            },
            Side::Receiving { status, .. } => {
                // Borrow only once. A second borrow would wait for any pending update, which waits for the first.
                let status = status.borrow();
                Stage::Receiving {
                    stage: status.stage,
                    ran: self.running_ns != 0,
                    rest: status.rest,
                }
            }
        }
    }
}

/// Turns changes of a migration's status into changes of the monitor's.
async fn relay<T: Send + Sync + 'static>(
    monitor: std::sync::Weak<Monitor>,
    mut status: watch::Receiver<T>,
    over: CancellationToken,
) {
    loop {
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            () = over.cancelled() => return,
        }
        let Some(monitor) = monitor.upgrade() else {
            return;
        };
        monitor.notify();
    }
}
