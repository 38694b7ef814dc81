//! Defines the node's local input to `decide`: its lease, its monitors and its flows in progress.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, LogIndex, MigrationId, NodeId, SnapshotId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::rules::hotplug::MonitorDevices;
use crate::replicated::state::{ClusterState, Quiesce};

/// A snapshot of a node's local state, within one run of `clusterd`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// The index of this run's `RegisterNode` entry, once applied here. An earlier run may have used any grant up to
    /// it. Never use the index found on disk, which may precede such a grant. While `None`, the agent only terminates
    /// obsolete monitors.
    pub session_since: Option<LogIndex>,
    /// Whether the node holds its lease now. Without it nothing that lets a guest run is decided.
    pub lease_valid: bool,
    /// Every monitor process, with the last known status of unresponsive ones. A VM missing here counts as having no
    /// monitor, so discovery must finish first.
    pub monitors: Vec<MonitorView>,
    /// Actions in progress, at most one flow per VM. A flow stays until `monitors` and the state show its effects.
    pub flows: BTreeMap<VmId, FlowKind>,
    /// Fencing tokens that this run has started to claim, recorded before the first SETATTR. None is claimed again.
    pub begun: BTreeSet<(VmId, Token)>,
    /// The tokens in `begun` that every file of the VM acknowledged.
    pub claimed: BTreeSet<(VmId, Token)>,
    /// Starts that failed for a reason other than the claim (no kernel, no memory, no KVM), and why.
    pub start_failures: BTreeMap<(VmId, Token), ReleaseReason>,
    /// Migrations for which this run has started to create an incoming monitor.
    pub prepared: BTreeSet<MigrationId>,
    /// Migrations whose source monitor exited after this run saw it *quiet*. The destination may have all state, so the
    /// VM is not released before the log ends the migration.
    pub quiet_lost: BTreeSet<MigrationId>,
    /// Migrations whose source on this node has been paused too long for the cutover.
    pub overdue: BTreeSet<MigrationId>,
    /// Incoming post-copy migrations whose remaining memory has been unreachable for the node loss timeout.
    pub cut_off: BTreeSet<MigrationId>,
}

impl NodeView {
    /// Returns `session_since`, if the state has this incarnation's registration.
    pub(super) fn session(&self, state: &ClusterState) -> Option<LogIndex> {
        let node = state.nodes.get(&self.me)?;
        (self.session_since).filter(|_| node.incarnation == self.incarnation)
    }
}

/// The directly observed part of a [`NodeView`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeObservation {
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// The log entry at which this run of `clusterd` registered.
    pub session_since: Option<LogIndex>,
    /// Whether the node holds its lease now.
    pub lease_valid: bool,
    /// Every monitor process on the node.
    pub monitors: Vec<MonitorView>,
    /// The time of the observation, on `CLOCK_BOOTTIME`.
    pub now_ns: u64,
}

/// The kind of work in progress for a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FlowKind {
    /// [`super::Act::Start`].
    Start,
    /// [`super::Act::TakeUpToken`].
    TakeUpToken,
    /// [`super::Act::Thaw`].
    Thaw,
    /// [`super::Act::StopGuest`].
    StopGuest,
    /// [`super::Act::Kill`] or [`super::Act::DiscardIncoming`].
    End,
    /// [`super::Act::PrepareIncoming`].
    PrepareIncoming,
    /// [`super::Act::TellWishes`], [`super::Act::SetDevices`] or [`super::Act::Hotplug`].
    TellWishes,
    /// [`super::Act::Revert`].
    Revert,
    /// [`super::Act::KeepSnapshots`].
    KeepSnapshots,
    /// [`super::Act::Send`], [`super::Act::CopyDisks`] or [`super::Act::CancelSend`].
    Send,
    /// [`super::Act::ClaimForCutover`].
    ClaimForCutover,
    /// [`super::Act::RunAfterCutover`].
    RunAfterCutover,
    /// A proposal for this VM awaits its reply.
    Propose,
}

/// A monitor, as it describes itself (`monitor.proto`, `MonitorStatus`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorView {
    pub vm: VmId,
    /// The highest token it has taken up; what it runs or would run under.
    pub token: Token,
    /// A random number that identifies the process.
    pub nonce: u64,
    pub phase: MonitorPhase,
    /// Source: reported *quiet*, and has not been re-keyed and permitted since.
    pub said_quiet: bool,
    /// A WRITE of its present token has no answer.
    pub writes_unanswered: bool,
    /// The p99.9 write latency; 0 if unknown.
    pub write_latency_p999_us: u64,
    /// A stop was requested.
    pub stop_asked: bool,
    /// Stopped without draining its disks, so writes may be in flight.
    pub undrained: bool,
    /// The number of guest reboots in this monitor.
    pub reboots: u32,
    /// Stopped for a reboot that needs a new monitor.
    pub to_restart: bool,
    /// The snapshots that receive old data before it is overwritten.
    #[serde(default)]
    pub snapshots: Vec<SnapshotId>,
    /// Progress with power actions, snapshots and shutdown.
    #[serde(default)]
    pub attends: MonitorActivity,
    /// The migration that it has, or last had, a part in.
    pub migration: Option<MonitorMigration>,
    pub failure: Option<String>,
    /// For display only; decisions use the phase.
    pub lease_deadline_passed: bool,
}

/// A monitor's progress with power actions, snapshots and shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorActivity {
    /// The [`crate::PowerRequests::since`] of the completed power actions; `None` if the monitor predates them.
    pub wishes: Option<LogIndex>,
    /// Whether the VM's memory is being saved.
    pub saving: bool,
    /// The last snapshot whose memory was saved.
    pub saved: Option<SnapshotId>,
    /// The latest attempt to quiesce the guest for a snapshot.
    pub quiesce: Option<Quiesce>,
    /// The timeout in force while the monitor waits for the guest to shut down.
    pub shutdown_timeout_s: Option<u32>,
    /// Whether that timeout has expired.
    #[serde(default)]
    pub shutdown_timed_out: bool,
    /// Whether the monitor can resume writing an older snapshot when the newest one is deleted.
    #[serde(default)]
    pub resumes_snapshots: bool,
    /// Whether the monitor supports snapshots that have fewer or smaller disks than the VM.
    #[serde(default)]
    pub follows_snapshot_layouts: bool,
    /// Whether its disks wait for their storage, as on a full volume.
    #[serde(default)]
    pub storage_waits: bool,
    /// Its disks and NICs; `None` unless it supports hot-plugging.
    #[serde(default)]
    pub devices: Option<MonitorDevices>,
}

/// The phases of `monitor.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MonitorPhase {
    /// Built; waits for its first permit.
    Ready,
    /// The guest runs.
    Running,
    /// The lease ran out: vCPUs stopped, I/O held.
    Frozen,
    /// The storage server refused its token, or a write is in doubt; it wants a re-key.
    Refused,
    /// Source: stopped for the cutover, every reply in, COMMIT done.
    Quiet,
    /// Destination: memory is arriving.
    Incoming,
    /// Destination: all memory and device state arrived and verified.
    Complete,
    /// The guest shut down, or was stopped; its disks are flushed.
    Stopped,
    /// The guest or the monitor failed.
    Failed,
}

/// A monitor's part in a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorMigration {
    pub id: MigrationId,
    pub side: Side,
    /// Destination: the source's *quiet* has arrived.
    pub quiet_received: bool,
    /// Source: the downtime expected when the VM was paused; 0 if unknown.
    #[serde(default)]
    pub blackout_ms: u32,
    /// The failure or cancellation that ended the transfer.
    pub failed: Option<String>,
    /// Destination: how much of the memory is there.
    #[serde(default)]
    pub memory: Arrival,
}

/// The state of a VM's memory on the destination.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Arrival {
    /// No memory remains on the source.
    #[default]
    Whole,
    /// The source serves what is missing.
    Follows,
    /// The source has the missing pages and is unreachable, so the guest is paused.
    CutOff,
}

/// The two sides of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    Source,
    Destination,
}
