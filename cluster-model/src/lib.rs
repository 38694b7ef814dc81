//! Baton's pure logic: the replicated state and every decision that is based on it.
//!
//! Nothing here reads a clock, a socket, a file, the environment or a random number, starts a task or
//! panics on input. [`ClusterState::apply`] is the only writer of the replicated state.
//!
//! | Module | Subject |
//! |---|---|
//! | [`replicated`] | State, commands, rejections, settings and format levels |
//! | [`scheduling`] | Placement, failover, drains and load balancing |
//! | [`migration`] | Live migration control |
//! | [`remote`] | Pairing, and moves between clusters |
//! | [`ownership`] | Leases, run permits and fencing |
//! | [`node`] | The node agent and its flows |
//! | [`storage`] | Snapshots, storage migration and storage paths |
//! | [`operations`] | Clones, backups and other multi-step workflows |
//! | [`cluster`] | Raft membership, disaster recovery and alerts |
//! | [`access`] | Certificates, tokens and authorization |

#![forbid(unsafe_code)]

pub mod access;
pub mod cluster;
pub mod ids;
pub mod migration;
pub mod node;
pub mod operations;
pub mod ownership;
pub mod remote;
pub mod replicated;
pub mod safeguards;
pub mod scheduling;
pub mod storage;
#[cfg(test)]
mod testing;

pub use access::{
    AccessToken, Asked, AuditRecord, Authority, Bearer, Call, Denied, Issuing, JoinToken, JoinedAs,
    MemberStatus, ProposalDenied, Role, Root, Sha256, TokenRefusal, Trust, TrustRefusal,
    TrustedCluster, Who, authorise, authorise_new,
};
pub use ids::{
    DiskId, Incarnation, LogIndex, MigrationId, Name, NameError, NodeId, OperationId, RequestId,
    SnapshotId, Token, VmId, VolumeId,
};
pub use migration::summary::MigrationSummary;
pub use node::agent::{
    Act, Arrival, FlowKind, MonitorActivity, MonitorMigration, MonitorPhase, MonitorView, NodeView,
    PermitRefusal, Side, decide, permit_allowed,
};
pub use ownership::lease::{Grant, Heartbeat, HeldLease, LeaseRefusal, Loss, LossOutcome, Term};
pub use ownership::settle::Settle;
pub use replicated::command::{Command, Envelope, ReleaseReason, SchedulingCommand};
pub use replicated::event::{Alert, AlertKind, Event, Object, Severity, Why, counted};
pub use replicated::level::{LEVELS, Levels};
pub use replicated::limits::parse_mac;
pub use replicated::rejection::Rejection;
pub use replicated::reply::{Outcome, Reply};
pub use replicated::rules::cpu::{CpuFeatures, CpuModel};
pub use replicated::settings::{
    AdmissionPolicy, BalanceLevel, HotGuest, Settings, SettingsError, Transport,
};
pub use replicated::state::{
    Absence, Answered, Boot, Bus, CloudInit, ClusterInfo, ClusterState, DEVICE_DISK, Desired, Disk,
    DiskSource, DiskSpec, Drain, DrainDeadline, DrainStrategy, Duty, Failback, FenceClass,
    Firmware, GeneralRule, Image, ImageChange, ImageKind, Keeps, Labels, Lease, Leftover, Liveness,
    Migration, MigrationCause, MigrationOptions, MigrationState, Network, NicModel, NicSpec, Node,
    NodeFacts, NodeRole, OnEnd, OnIsolation, Os, Ownership, OwnershipCause, Pc, PowerAction,
    PowerRequests, Qemu, QemuFacts, QemuVersion, Readiness, Rule, RuleEffect, SchedulingPolicy,
    Snapshot, SnapshotChange, Vm, VmChange, VmSpec, VmUuid, Volume,
};
pub use replicated::text::worded;
pub use scheduling::fleet::{Fleet, NodeLoad, Observed};
pub use scheduling::placement::{Choice, PlacementError, Score};

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::{
    MemberStatus as Standing, MonitorActivity as Attends, PlacementError as NoPlace,
    PowerAction as Wish, PowerRequests as Wishes, ProposalDenied as NotYours, access as trust,
    cluster::{alert, membership, quorum as votes, recovery},
    migration::{
        arrival, networks, queue, summary, supervisor as supervise, support as migration_support,
    },
    node::{agent, flow, phase},
    ownership::{fencing, lease, lease_deadline as fuse, permit, settle, watchdog},
    replicated::{command, event, level, limits, rejection, reply, settings, state},
    scheduling::{
        admission, balance, cpu, decision, drain, failback, failover, fleet, memory, placement,
        qemu,
    },
    storage::{file_names, migration as storage_move, paths, snapshots},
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
