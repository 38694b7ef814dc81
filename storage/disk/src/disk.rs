//! The [`Disk`] trait for a monitor's I/O: on NFS under the VM's fencing token, through a broker, in a directory or on a device.
//!
//! ```text
//!                    hold                     refused · writes in doubt · verifier changed
//!   ┌── release ──┐ ┌────► held (pends)     ┌──────────────────────────────► needs-rekey
//!   ▼             └─┤                       │                                     │
//!  ready ───────────┴───────────────────────┤                              rekey(token)
//!   ▲                                       │                                     ▼
//!   ├── connected ◄── reconnecting ◄── link lost, nothing in doubt          dial, replay in order
//!   └── room again ◄── stalled ◄── volume full, server's I/O error                │
//!   └─────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The guest sees latency, never an error. A failure leaves its requests pending and is reported through
//! [`Disk::watch`], and the monitor and `clusterd` decide what to do.
//!
//! A *held* disk starts no new I/O; the monitor holds it while the VM may not write. A write is *in doubt* if it was
//! sent but never answered, so the server may still execute it. A *re-key* switches to a newer fencing token, which
//! makes the server reject such writes, and then replays them in order.

pub(crate) mod allocation;
mod brokered;
mod engine;
mod fenced;
mod flush_pattern;
mod forward;
mod local;
mod open;
mod shared;
mod shared_flush;
mod writes;
mod zeroes;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use tokio::sync::watch;

use crate::dialer::Dialer;
use crate::nfs::Status;
use crate::relay::Relay;
use crate::tls::ClientTls;
use crate::volume::{DiskPath, VolumeAddress};

pub use allocation::{Allocation, DataRanges};
use brokered::BrokeredDisk;
pub(crate) use brokered::dial as dial_broker;
pub use fenced::FencedDisk;
pub use local::{LocalDisk, LocalFile, WriteGuard};
pub use open::OpenError;
pub(crate) use open::{find, open_beneath};

/// The default timeout for a READ, WRITE or COMMIT, after which the connection is closed. It outlasts a stall of the
/// server's disk, because closing costs a re-key.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The limit on data accepted from the guest that is not known to be on stable storage.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// The location of a disk, and the credentials for its I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSpec {
    pub volume: VolumeAddress,
    /// The TLS configuration; `None` for plain TCP.
    pub tls: Option<ClientTls>,
    /// The initial relay; `None` for a direct connection.
    pub relay: Option<Relay>,
    pub path: DiskPath,
    /// The node's uid, for AUTH_SYS. Never the broker's, because servers may let a file's owner bypass the fence.
    pub uid: u32,
    /// The VM's fencing token.
    pub token: Token,
    /// The limit on the size that the guest sees, if the file or device is larger.
    pub size_bytes_max: u64,
    /// Whether the VM is migrating here, so that another monitor still has the disk open.
    pub arrives: bool,
    /// The timeout for one call to the server. Only tests change it from [`CALL_TIMEOUT`].
    pub call_timeout: Duration,
}

impl DiskSpec {
    /// Creates a specification with the default timeout, over plain TCP.
    pub fn new(volume: VolumeAddress, path: DiskPath, uid: u32, token: Token) -> DiskSpec {
        DiskSpec {
            volume,
            tls: None,
            relay: None,
            path,
            uid,
            token,
            size_bytes_max: u64::MAX,
            arrives: false,
            call_timeout: CALL_TIMEOUT,
        }
    }
}

impl DiskSpec {
    /// Returns the specification of one of this disk's snapshot files.
    pub fn snapshot(&self, path: DiskPath, token: Token) -> DiskSpec {
        DiskSpec {
            path,
            token,
            size_bytes_max: u64::MAX,
            ..self.clone()
        }
    }
}

/// The relay through which each volume's server is reached, or the broker that serves it. Other volumes are
/// reached directly.
pub type StorageRoutes = HashMap<VolumeAddress, Relay>;

/// The health of a disk, regardless of whether it is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskState {
    Ready,
    /// The connection was lost with no write in doubt, and is being reopened.
    Reconnecting {
        /// The most recent error.
        error: String,
    },
    /// The storage rejects I/O, for example because it is full. Requests are retried until they succeed.
    Stalled {
        /// The error and a suggested fix.
        reason: String,
        /// Whether only unacknowledged writes are waiting, which [`Disk::give_back`] can return to the caller.
        unpromised: bool,
    },
    /// I/O can continue only under a new token.
    NeedsRekey {
        reason: RekeyReason,
        /// Whether a WRITE under the current token is unanswered. The re-key must then wait for the settle time.
        writes_unanswered: bool,
    },
    /// The disk has lost acknowledged data, so its contents are unreliable (`dir:` and `dev:` only).
    Failed {
        reason: String,
    },
}

/// The reason why a disk needs a new token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RekeyReason {
    /// The server rejects the token or the file handle.
    #[error("the server rejected the fencing token: {status}")]
    Refused { status: Status },
    #[error("the connection was lost after WRITEs: {why}")]
    ConnectionLost { why: String },
    /// The server restarted after accepting data that it had not committed.
    #[error("the server's write verifier changed: it may have lost uncommitted data")]
    VerifierChanged,
}

/// A disk's state and current token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskStatus {
    pub state: DiskState,
    /// The token that requests carry.
    pub token: Token,
}

impl DiskStatus {
    /// Returns the token under which the disk can still do I/O.
    fn token_to_probe(&self) -> Result<Token, ProbeError> {
        match &self.state {
            DiskState::NeedsRekey { reason, .. } => Err(ProbeError::NeedsRekey(reason.clone())),
            _ => Ok(self.token),
        }
    }
}

/// The guest's I/O on one disk since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatistics {
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The 99.9th percentile of WRITE latency over the last few minutes.
    pub write_latency_p999: Duration,
}

/// A permanent failure of a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    #[error("the request for {length} bytes at {offset} exceeds the disk size ({size_bytes})")]
    OutOfRange {
        offset: u64,
        length: u64,
        size_bytes: u64,
    },
    #[error("the request for {length} bytes at {offset} is not aligned to whole blocks")]
    NotWhole { offset: u64, length: u64 },
    /// See [`Disk::give_back`].
    #[error("the server refused the write, which was returned to the caller")]
    GivenBack,
    #[error("the disk was closed")]
    Closed,
    /// The disk lost acknowledged data (`dir:` and `dev:` only).
    #[error("the disk has failed: {reason}")]
    Failed { reason: String },
}

/// A failure to drain a disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    #[error("the disk is held with pending requests or uncommitted data: release it first")]
    Held,
    #[error("the disk needs a new fencing token first: {0}")]
    NeedsRekey(RekeyReason),
    #[error("the server did not complete all I/O within {0:?}")]
    TimedOut(Duration),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// An incomplete re-key. The disk keeps its pending data and, except for `NotFresh`, the new token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RekeyError {
    /// Tokens only increase.
    #[error("the disk has fencing token {present} and was offered {offered}: request a new token")]
    NotFresh { present: Token, offered: Token },
    /// The server rejected the new token too, or the connection broke again.
    #[error("cannot switch to fencing token {token}: {reason}; request another token")]
    Again { token: Token, reason: RekeyReason },
    #[error("the server accepted no replayed write within {0:?}; the replay continues")]
    TimedOut(Duration),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// A probe that did not prove that the disk still has its fencing token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    #[error("the volume has no fence to probe")]
    Unsupported,
    /// The disk has another token, or no longer exists.
    #[error("the storage rejected fencing token {token}")]
    Refused { token: Token },
    #[error("the disk needs a new fencing token first: {0}")]
    NeedsRekey(RekeyReason),
    /// A later probe may succeed.
    #[error("cannot probe the fence: {reason}")]
    Unavailable { reason: String },
}

/// A range of a disk and its allocation status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The length in bytes; never 0.
    pub length: u64,
    /// Whether the range is known to read as zeroes. Other ranges may contain zeroes too.
    pub zeroes: bool,
}

/// Proof that all requests have completed and all writes are on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained;

/// A guest's disk. All methods take `&self`; requests may be made from many tasks at once, and
/// dropping one's future abandons the reply, not the request.
#[async_trait]
pub trait Disk: Send + Sync + fmt::Debug {
    fn size_bytes(&self) -> u64;

    /// Raises the disk's size after its file was enlarged. A smaller size is ignored.
    fn has_grown(&self, _size_bytes: u64) {}

    /// Reads exactly `length` bytes.
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError>;

    /// Writes data, which is durable only after a later [`Disk::flush`].
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError>;

    /// Writes data and puts it on stable storage (force unit access, FUA). Other writes need not become durable.
    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        self.write(offset, data).await?;
        self.flush().await
    }

    /// Zeroes a range, with the same guarantees as [`Disk::write`]. With `may_free` the volume may deallocate the
    /// range; otherwise it reserves the space if it can. A flush that starts before this call ends need not cover all
    /// of it.
    ///
    /// A directory uses one file system call if possible. NFSv3 has no such call, so it writes zeroes and frees
    /// nothing, as this default implementation does.
    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let _ = may_free;
        check_range(offset, length, self.size_bytes())?;
        for (offset, zeroes) in zeroes::pieces(offset, length) {
            self.write(offset, zeroes).await?;
        }
        Ok(())
    }

    /// Marks a range as unused. In a directory that can free the space, the range then reads as zeroes. On NFSv3 this
    /// does nothing.
    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        check_range(offset, length, self.size_bytes())
    }

    /// Whether [`Disk::discard`] may change what a range reads as.
    fn can_discard(&self) -> bool {
        true
    }

    /// Returns consecutive extents starting at `offset`. They may end before the range does, and the caller then
    /// continues from there. A non-empty range yields at least one.
    ///
    /// On NFSv3, the whole range counts as data unless the file has a valid [`Allocation`].
    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        let whole = Extent {
            length,
            zeroes: false,
        };
        Ok(Vec::from_iter((length > 0).then_some(whole)))
    }

    /// Returns the allocation map of the disk's own file, if that is on NFS.
    fn allocation(&self) -> Option<Arc<Allocation>> {
        None
    }

    /// Puts every write begun before it on stable storage.
    async fn flush(&self) -> Result<(), DiskError>;

    /// Stops sending the guest's requests to the server; they stay pending. Takes effect before it returns, but does
    /// not cancel requests that were already sent.
    fn hold(&self);

    /// Resumes I/O after [`Disk::hold`].
    fn release(&self);

    fn is_held(&self) -> bool;

    /// While `refused` is set, a write that the server refuses (for example, when full) fails with
    /// [`DiskError::GivenBack`] instead of waiting, so that a migration can carry the request to the destination. This
    /// applies in [`DiskState::Stalled`] with `unpromised` set.
    fn give_back(&self, refused: bool);

    /// Subscribes to the disk's status.
    fn watch(&self) -> watch::Receiver<DiskStatus>;

    /// Whether a WRITE under the current token is unanswered. A re-key must then wait for the settle time.
    fn writes_unanswered(&self) -> bool;

    /// Switches to `token`, which must already be claimed and confirmed.
    ///
    /// Reconnects, and resends in order the writes that were unanswered or that the server has lost, even while the
    /// disk is held. Other requests wait for the release. Returns when the replay is complete, or has made no progress
    /// for `timeout`.
    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError>;

    /// Waits for all replies and commits. A migration's source calls this with the guest paused, before it reports
    /// *quiet*, and then holds the disk.
    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError>;

    /// Asks the storage whether the disk still has its token, and returns that token. Success proves that, at some instant
    /// after the call began, no claim under another token had been acknowledged.
    ///
    /// A probe changes neither the disk's contents nor its state, passes a hold and the guest's queued requests, and
    /// needs no quorum. It has no timeout. Probes may overlap, and may be dropped at any time.
    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        Err(ProbeError::Unsupported)
    }

    /// Routes new connections through the relay listed for the volume, or directly if there is none. Calls in flight
    /// complete first, or count as lost with their connection. Local disks ignore this.
    fn take_ways(&self, _routes: &StorageRoutes) {}

    /// Returns the statistics since the disk was opened.
    fn statistics(&self) -> DiskStatistics;
}

/// Opens a disk on any kind of volume. The disk is not held. Opening changes nothing on the volume, because a
/// migration's destination opens disks before it owns them.
pub async fn open_disk(spec: &DiskSpec, dialer: &Dialer) -> Result<Arc<dyn Disk>, OpenError> {
    match &spec.volume {
        VolumeAddress::Session(_) | VolumeAddress::Lun(_) => {
            Ok(Arc::new(BrokeredDisk::open(spec, dialer, false).await?))
        }
        VolumeAddress::Nfs(url) => {
            let dialer = dialer.with_tls(spec.tls.clone());
            let dialer = dialer.through(spec.relay.clone());
            Ok(Arc::new(FencedDisk::open(url, spec, &dialer).await?))
        }
        VolumeAddress::Directory(_) | VolumeAddress::Device(_) => {
            Ok(Arc::new(LocalDisk::open(spec).await?))
        }
    }
}

/// Like [`open_disk`], for a caller that is not the disk's owner. Its reads see the owner's writes even if this host has
/// been evicted from a LUN without knowing it.
pub async fn open_disk_beside_owner(
    spec: &DiskSpec,
    dialer: &Dialer,
) -> Result<Arc<dyn Disk>, OpenError> {
    if spec.volume.kind().needs_broker() {
        Ok(Arc::new(BrokeredDisk::open(spec, dialer, true).await?))
    } else {
        open_disk(spec, dialer).await
    }
}

pub(crate) fn check_range(offset: u64, length: u64, size_bytes: u64) -> Result<(), DiskError> {
    match offset.checked_add(length) {
        Some(end) if end <= size_bytes => Ok(()),
        _ => Err(DiskError::OutOfRange {
            offset,
            length,
            size_bytes,
        }),
    }
}

#[cfg(test)]
mod tests;
