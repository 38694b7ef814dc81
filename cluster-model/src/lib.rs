//! The pure half of Baton: what the cluster knows, and every decision it takes.
//!
//! Nothing here reads a clock, a socket, a file, the environment or a random number, starts a task or
//! panics on input. [`ClusterState::apply`] is the only writer of the replicated state.

#![forbid(unsafe_code)]

pub mod admission;
pub mod agent;
pub mod alert;
mod apply;
pub mod arrival;
pub mod balance;
pub mod command;
pub mod cpu;
pub mod decision;
pub mod drain;
pub mod event;
pub mod failback;
pub mod failover;
pub mod fencing;
pub mod file_names;
pub mod fleet;
pub mod flow;
pub mod fuse;
pub mod ids;
pub mod lease;
pub mod level;
pub mod limits;
pub mod membership;
pub mod memory;
pub mod migration_support;
pub mod networks;
pub mod operations;
pub mod paths;
pub mod permit;
pub mod phase;
pub mod placement;
pub mod qemu;
pub mod queue;
pub mod recovery;
pub mod rejection;
pub mod reply;
pub mod safeguards;
pub mod settings;
pub mod settle;
pub mod snapshots;
pub mod state;
pub mod storage_move;
pub mod summary;
pub mod supervise;
#[cfg(test)]
mod testing;
pub mod trust;
pub mod votes;
pub mod watchdog;

pub use agent::{
    Act, Arrival, Attends, FlowKind, MonitorMigration, MonitorPhase, MonitorView, NodeView,
    PermitRefusal, Side, decide, permit_allowed,
};
pub use command::{Command, Envelope, ReleaseReason};
pub use cpu::{CpuFeatures, CpuModel};
pub use event::{Alert, AlertKind, Event, Object, Severity, Why, counted};
pub use fleet::{Fleet, NodeLoad, Observed};
pub use ids::{
    DiskId, Incarnation, LogIndex, MigrationId, Name, NameError, NodeId, OperationId, RequestId,
    SnapshotId, Token, VmId, VolumeId,
};
pub use lease::{Grant, Heartbeat, HeldLease, LeaseRefusal, Loss, LossOutcome, Term};
pub use level::{LEVELS, Levels};
pub use limits::parse_mac;
pub use placement::{Choice, NoPlace, Score};
pub use rejection::Rejection;
pub use reply::{Outcome, Reply};
pub use settings::{BalanceLevel, HotGuest, Settings, SettingsError, Transport};
pub use settle::Settle;
pub use state::{
    Absence, Answered, Boot, Bus, CloudInit, ClusterInfo, ClusterState, DEVICE_DISK, Desired, Disk,
    DiskSource, DiskSpec, Drain, Duty, Failback, FenceClass, Firmware, Image, ImageChange,
    ImageKind, Keeps, Lease, Leftover, Liveness, Migration, MigrationCause, MigrationOptions,
    MigrationState, Network, NicModel, NicSpec, Node, NodeFacts, NodeRole, OnEnd, OnIsolation, Os,
    Ownership, OwnershipCause, Pc, Qemu, QemuFacts, QemuVersion, Rule, Snapshot, SnapshotChange,
    Vm, VmChange, VmSpec, VmUuid, Volume, Wish, Wishes,
};
pub use summary::MigrationSummary;
pub use trust::{
    AccessToken, Asked, AuditRecord, Authority, Bearer, Call, Denied, Issuing, JoinToken, JoinedAs,
    NotYours, Role, Root, Sha256, Standing, TokenRefusal, Trust, TrustRefusal, TrustedCluster, Who,
    authorise, authorise_new,
};

/// The node that makes the cluster; every later one is numbered by the entry that added it.
pub const FIRST_NODE: NodeId = NodeId(1);
/// The longest announced absence of a `clusterd`, ms: a restart or an upgrade, not a way to switch
/// failover off.
pub const ABSENT_MS_MAX: u32 = 60_000;
/// The largest migration summary, bytes: the log's entries stay small.
pub const SUMMARY_BYTES_MAX: usize = 16 * 1024;
/// A burnt migration token is replaced this often before the migration aborts.
pub const RENEWALS_MAX: u8 = 2;
