//! Defines the node's local input to `decide`: its lease, its monitors and its flows in progress.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, LogIndex, MigrationId, NodeId, SnapshotId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::rules::hotplug::MonitorDevices;
use crate::replicated::state::Quiesce;

/// One look at a node. Everything in it belongs to one life of its `clusterd`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    /// Which node.
    pub me: NodeId,
    /// The life of its host.
    pub incarnation: Incarnation,
    /// The index of the `RegisterNode` entry by which this life of `clusterd` registered, once it is
    /// applied here. What was granted up to it may have been begun by an earlier life. Never the index
    /// that was found on disk: that may lie before a grant which the earlier life had begun already.
    /// `None`: not registered yet, and nothing is decided but to end what is void.
    pub session_since: Option<LogIndex>,
    /// Whether the node holds its lease now. Without it nothing that lets a guest run is decided.
    pub lease_valid: bool,
    /// Every monitor process on the node; one that does not answer, as it last described itself. A machine
    /// that is missing here is taken to have no monitor, so no view is made before all were looked for.
    pub monitors: Vec<MonitorView>,
    /// Work under way in this life: one flow for each machine, never a second beside it. A flow stays
    /// here until `monitors` and the state show what it did.
    pub flows: BTreeMap<VmId, FlowKind>,
    /// Tokens for which this life has begun a claim. Written before the first SETATTR is sent; a token
    /// that is here and was neither taken up nor acknowledged is burnt.
    pub begun: BTreeSet<(VmId, Token)>,
    /// Of those, the ones that every file of the machine acknowledged.
    pub claimed: BTreeSet<(VmId, Token)>,
    /// Starts that failed for a reason other than the claim (no kernel, no memory, no KVM), and why.
    pub start_failures: BTreeMap<(VmId, Token), ReleaseReason>,
    /// Migrations for which this life has begun to make an incoming monitor.
    pub prepared: BTreeSet<MigrationId>,
    /// Migrations whose source monitor, seen *quiet* in this life, is gone: the destination may have
    /// everything, so the machine is not given up before the log ends the migration.
    pub quiet_lost: BTreeSet<MigrationId>,
    /// Migrations whose source here has stood still for its cutover longer than it may: whoever waits for a decision
    /// asks for one.
    pub overdue: BTreeSet<MigrationId>,
    /// Migrations that brought a machine here whose rest of memory has not been reached for as long as it takes to lose a node.
    pub cut_off: BTreeSet<MigrationId>,
}

/// What the node sees at one look, beside the log and its own memory; see [`NodeView`] for the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeObservation {
    /// Which node.
    pub me: NodeId,
    /// The life of its host.
    pub incarnation: Incarnation,
    /// The entry by which this life of `clusterd` registered.
    pub session_since: Option<LogIndex>,
    /// Whether the node holds its lease now.
    pub lease_valid: bool,
    /// Every monitor process on the node.
    pub monitors: Vec<MonitorView>,
    /// When this was seen, on the host's clock that never stops, ns.
    pub now_ns: u64,
}

/// What kind of work is under way for a machine.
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
    /// A command of this machine is proposed and not answered yet.
    Propose,
}

/// A monitor, as it describes itself (`monitor.proto`, `MonitorStatus`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorView {
    /// Its machine.
    pub vm: VmId,
    /// The highest token it has taken up; what it runs or would run under.
    pub token: Token,
    /// Drawn when it started.
    pub nonce: u64,
    /// How it stands.
    pub phase: MonitorPhase,
    /// Source: it said *quiet*, and was not re-keyed and permitted since.
    pub said_quiet: bool,
    /// A WRITE of its present token has no answer.
    pub writes_unanswered: bool,
    /// The slowest of a thousand of its writes took that long, µs; 0: not known.
    pub write_latency_p999_us: u64,
    /// It was told to stop: when it ends, that is why.
    pub stop_asked: bool,
    /// It stopped without its disks drained: writes may be under way.
    pub undrained: bool,
    /// How often its guest has rebooted in it.
    pub reboots: u32,
    /// It stopped for a reboot that it could not do itself.
    pub to_restart: bool,
    /// The snapshots that it keeps up: what it writes over goes there first.
    #[serde(default)]
    pub snapshots: Vec<SnapshotId>,
    /// How far it has come with what people want of its machine.
    #[serde(default)]
    pub attends: MonitorActivity,
    /// The migration that it has, or last had, a part in.
    pub migration: Option<MonitorMigration>,
    /// Why it failed.
    pub failure: Option<String>,
    /// Its lease deadline is past. For people: it is the phase that decides.
    pub lease_deadline_passed: bool,
}

/// A monitor's progress with power actions, snapshots and shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorActivity {
    /// The [`crate::PowerRequests::since`] of the wishes that it has carried out; `None`: it is of a release that knows none.
    pub wishes: Option<LogIndex>,
    /// Whether it is saving its machine's memory.
    pub saving: bool,
    /// The last snapshot for which it has.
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
    /// Its guest runs.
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
    /// Which.
    pub id: MigrationId,
    /// On which side.
    pub side: Side,
    /// Destination: the source's *quiet* has arrived.
    pub quiet_received: bool,
    /// Source: the blackout that was expected when the machine was stopped, ms; 0: none is known.
    #[serde(default)]
    pub blackout_ms: u32,
    /// It failed, or was cancelled: the monitor has stopped sending or receiving, and why.
    pub failed: Option<String>,
    /// Destination: how much of the memory is there.
    #[serde(default)]
    pub memory: Arrival,
}

/// How much of a machine's memory is where it runs, or is about to.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Arrival {
    /// All.
    #[default]
    Whole,
    /// The source serves what is missing.
    Follows,
    /// The source has what is missing and is not reached: the guest stands still.
    CutOff,
}

/// The two sides of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    /// Sends.
    Source,
    /// Receives.
    Destination,
}
