//! Baton's pure logic: the replicated state and every decision that is based on it.
//!
//! Nothing here reads a clock, a socket, a file, the environment or a random number, starts a task or
//! panics on input. [`ClusterState::apply`] is the only writer of the replicated state.
//!
//! Each module imports only from earlier rows.
//!
//! | Module | Purpose |
//! |---|---|
//! | `feature_levels` | The format level that introduced each feature |
//! | [`json`] | JSON coding that is compiled once for each type |
//! | `text` | Stored messages and their wording |
//! | [`ids`] | Names, IDs and fencing tokens |
//! | [`safeguards`] | Safety checks that the simulation disables one at a time |
//! | [`replicated`] | Records, commands, and everything that `apply` calls |
//! | [`ceph`] | Questions to Ceph, its answers, and the nodes that carry its daemons |
//! | [`ownership`] | Node and storage leases, isolation, settle times and watchdogs |
//! | [`scheduling`] | Placement, failover, drains and load balancing |
//! | [`storage`] | Owners of shared files; hosts of shared LUNs; recovery from failed storage paths; upkeep of the trash |
//! | [`migration`] | Live migration control |
//! | [`node`] | The node agent, its flows and run permits |
//! | [`remote`] | Pairing, and moves between clusters |
//! | [`replica`] | Replicas of VMs in paired clusters |
//! | [`operations`] | Control of clones, backups and other multi-step workflows |
//! | [`cluster`] | Raft membership, cluster networks, disaster recovery and alerts |
//! | [`access`] | Authentication and authorization |
//!
//! The modules after `replicated` also re-export the records and rules of their subject for other crates.

#![forbid(unsafe_code)]

pub mod access;
pub mod ceph;
pub mod cluster;
mod feature_levels;
pub mod ids;
pub mod json;
pub mod migration;
pub mod node;
pub mod operations;
pub mod ownership;
pub mod remote;
pub mod replica;
pub mod replicated;
pub mod safeguards;
pub mod scheduling;
pub mod storage;
#[cfg(test)]
mod testing;
mod text;

pub use access::{
    Bearer, Call, CallerIdentity, Denied, MemberStatus, ProposalDenied, TokenRefusal, authorise,
    authorise_new,
};
pub use feature_levels::{LEVELS, Levels};
pub use ids::{
    DiskId, Incarnation, LogIndex, MigrationId, Name, NameError, NodeId, OperationId, RequestId,
    SnapshotId, Token, VmId, VolumeId,
};
pub use node::agent::{
    Act, Arrival, FlowKind, MonitorActivity, MonitorMigration, MonitorPhase, MonitorView, NodeView,
    PermitRefusal, Side, decide, permit_allowed,
};
pub use ownership::lease::{Grant, Heartbeat, HeldLease, LeaseRefusal, Loss, LossOutcome, Term};
pub use ownership::settle::Settle;
pub use replicated::audit::{AuditContext, AuditRecord};
pub use replicated::command::{
    Command, ConditionalCommand, Envelope, HostStep, PreparationStep, ReleaseReason,
    SchedulingCommand, TrashCommand,
};
pub use replicated::cpu::{CpuFeatures, CpuModel};
pub use replicated::event::{Alert, AlertKind, Event, Object, Severity, Why, counted};
pub use replicated::rejection::Rejection;
pub use replicated::reply::{Outcome, Reply};
pub use replicated::rules::preparation::PreparationStatus;
pub use replicated::settings::{
    AdmissionPolicy, BalanceLevel, HotGuest, Settings, SettingsError, Transport,
};
pub use replicated::state::migration_summary::MigrationSummary;
pub use replicated::state::parse_mac;
pub use replicated::state::{
    Absence, Boot, Bus, Capabilities, CloudInit, ClusterInfo, ClusterState, DEVICE_DISK, Desired,
    Disk, DiskSource, DiskSpec, Drain, DrainDeadline, DrainStrategy, Failback, FenceClass,
    Firmware, GeneralRule, Image, ImageChange, ImageKind, Labels, Lease, Leftover, Liveness,
    MaintenanceState, Migration, MigrationCause, MigrationOptions, MigrationState, Network,
    NicModel, NicSpec, Node, NodeFacts, NodeRole, OnEnd, OnIsolation, Os, Ownership,
    OwnershipCause, PowerAction, PowerRequests, Qemu, QemuConfig, QemuFacts, QemuVersion,
    Readiness, Rule, RuleEffect, SchedulingPolicy, Snapshot, SnapshotChange, SnapshotKind,
    StoredReply, Vm, VmChange, VmSpec, VmUuid, Volume, VolumeKind, VolumeRisks,
};
pub use replicated::trust::{
    AccessToken, Authority, Issuing, JoinToken, JoinedAs, Role, Root, Sha256, Trust, TrustRefusal,
    TrustedCluster,
};
pub use scheduling::fleet::{Fleet, NodeLoad, Observed};
pub use scheduling::placement::{Choice, PlacementError, Score};
pub use text::{worded, worded_with};

/// The node that creates the cluster. Each later node's ID is the index of the entry that added it.
pub const FIRST_NODE: NodeId = NodeId(1);
/// The longest announced absence of a `clusterd`: enough for a restart or an upgrade, but too short to disable
/// failover.
pub const ABSENT_MS_MAX: u32 = 60_000;
/// The size limit of a migration summary, which keeps log entries small.
pub const SUMMARY_BYTES_MAX: usize = 16 * 1024;
/// The number of times that a migration replaces its token after an unacknowledged claim before it aborts.
pub const RENEWALS_MAX: u8 = 2;
