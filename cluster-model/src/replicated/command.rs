//! Defines the commands of the Raft log.

mod object;
pub(crate) mod operations;
pub(crate) mod remote;
mod scheduling;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::remote::RemoteCommand;
pub use self::scheduling::SchedulingCommand;
use crate::ids::{
    Incarnation, LogIndex, MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId,
};
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::event::{AlertKind, Object, Severity, Why};
use crate::replicated::settings::Settings;
use crate::replicated::state::migration_summary::MigrationSummary;
use crate::replicated::state::recovery::RecoveryNode;
use crate::replicated::state::{
    Desired, DiskSpec, FenceClass, HotplugStep, ImageChange, MigrationCause, MigrationOptions,
    Network, NodeFacts, NodeRole, PowerAction, Rule, SnapshotChange, VmChange, VmSpec,
};
use crate::replicated::trust::{
    AuditContext, Authority, Issuing, Role, Root, Sha256, TrustedCluster,
};
use crate::text::encoding;

impl From<RemoteCommand> for Command {
    fn from(command: RemoteCommand) -> Command {
        Command::Remote(Box::new(command))
    }
}

/// One entry of the log: a command, who asks, and the id under which it is done once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// Chosen by whoever asks; repeating it repeats the answer.
    pub request: RequestId,
    /// A person, `node/n1`, or a controller such as `controller/failover`.
    pub actor: String,
    /// The proposer's wall clock, ms since the Unix epoch. Shown to people; decides nothing of safety.
    pub at_ms: u64,
    /// From where, why and by which call, when a person or a program asks: then the audit keeps it.
    #[serde(default)]
    pub asked: Option<AuditContext>,
    /// What is asked.
    pub command: Command,
}

impl Envelope {
    /// Replaces the characters that [`crate::worded`] interprets. From level 4, `apply` does so itself.
    #[must_use]
    pub fn sanitized(self) -> Envelope {
        encoding::sanitized(&self).unwrap_or(self)
    }
}

/// Why an owner gives a machine up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseReason {
    /// It was stopped as asked; its disks are flushed and nothing is outstanding. What is asked for now stands: a
    /// machine that was told to start while it stopped is started again.
    Stopped,
    /// It was told to stop, and did without waiting for its disks: by force, or because it was frozen. Writes may be
    /// outstanding. What is asked for now stands.
    StoppedUndrained,
    /// The guest did not shut down in time and was powered off.
    ShutdownTimedOut,
    /// The guest switched itself off; disks flushed, nothing outstanding. It should not run any more.
    GuestShutDown,
    /// The guest asked for a reset, and what it boots was not to be had any more where it ran; disks flushed, nothing
    /// outstanding. It is started again.
    GuestReset,
    /// Its monitor ended, or failed, with writes that may be outstanding.
    MonitorEnded(String),
    /// It could not be started here.
    StartFailed(String),
    /// Its storage is reached elsewhere, and not here; writes may be outstanding. It is started there.
    PathLost,
    /// What was missing of its memory will never come: who had it is gone. Writes may be outstanding; it is started again.
    MemoryLost(String),
    /// A disk of its may be another machine's since the cluster was recovered: a person has to say whose.
    NotItsDisks(String),
}

/// Every change that the log knows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Command {
    /// Makes the cluster, with its first node (which is [`crate::FIRST_NODE`]).
    InitCluster {
        /// A UUID.
        id: String,
        /// The cluster's name.
        name: Name,
        /// The uid that will own disk files.
        broker_uid: u32,
        /// The first node's name.
        node_name: Name,
        /// The first node's address.
        address: String,
        /// The level that it begins at: all that the first node can.
        level: u32,
    },
    /// Lets a node in by its join token; its number is this entry's index.
    JoinNode {
        /// The token's id.
        token: String,
        /// Of the secret that the node showed.
        secret_hash: Sha256,
        /// The node's name: the one the token was made for.
        name: Name,
        /// `host:port`.
        address: String,
        /// Of its public key, which its certificates will carry.
        key: Sha256,
    },
    /// Who has a vote now: the leader saw to it. Whoever is leaving and has none any more is gone.
    Voters {
        /// All of them.
        voters: BTreeSet<NodeId>,
    },
    /// Takes a node out; it must own nothing. One with a vote leaves when another has it.
    RemoveNode {
        /// Which.
        node: NodeId,
    },
    /// A node's `clusterd` started and speaks for itself.
    RegisterNode {
        /// Which.
        node: NodeId,
        /// The life of its host.
        incarnation: Incarnation,
        /// The life that the log showed to it: what an earlier life asked for and comes late changes nothing.
        #[serde(default)]
        replaces: Incarnation,
        /// Where it is reached.
        address: String,
        /// What it offers.
        facts: NodeFacts,
    },
    /// A planned stop of `clusterd`: its monitors may run that much longer, and the leader waits for as long
    /// before it counts the node as lost.
    Absent {
        /// Which.
        node: NodeId,
        /// The life that goes.
        incarnation: Incarnation,
        /// At most [`crate::ABSENT_MS_MAX`].
        duration_ms: u32,
    },
    /// Back from a planned absence: each monitor of the node has acknowledged a deadline within the node's
    /// lease, so that nothing goes by the absence any more.
    Returned {
        /// Which.
        node: NodeId,
        /// Its life.
        incarnation: Incarnation,
        /// The entry that announced the absence; a newer one goes on.
        absence: LogIndex,
    },
    /// The leader saw a node's lease run out: its machines are taken from it.
    NodeLost {
        /// Which.
        node: NodeId,
        /// The life that was lost; a node that registered anew since is not.
        incarnation: Incarnation,
        /// What the leader saw.
        why: Why,
    },
    /// The host of a lost node is off: nothing of that life runs, or writes, any more.
    HostOff {
        /// Which.
        node: NodeId,
        /// The life that has ended.
        incarnation: Incarnation,
        /// Who says so, in words.
        says: String,
    },
    /// Begins to empty a node.
    StartDrain {
        /// Which.
        node: NodeId,
        /// The asker's words.
        reason: String,
        /// Whether disks that no other node reaches go along.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        with_storage: bool,
    },
    /// A machine's move failed during a drain, or it cannot move.
    DrainTrouble {
        /// Which node is drained.
        node: NodeId,
        /// Which machine.
        vm: VmId,
        /// What happened.
        reason: String,
        /// Whether it stays for good, or is tried again.
        stuck: bool,
    },
    /// The drain's work is over: empty, or only machines left that cannot move.
    EndDrain {
        /// Which.
        node: NodeId,
    },
    /// Takes a node back into duty (and out of quarantine).
    Uncordon {
        /// Which.
        node: NodeId,
        /// Whether the machines that a drain took from it return.
        #[serde(default)]
        failback: bool,
    },
    /// A machine does not return to the node that a drain took it from.
    StayAway {
        /// The node.
        node: NodeId,
        /// Which machine.
        vm: VmId,
        /// Why.
        reason: String,
    },
    /// The fail-back's work is over: every machine is back, or stays where it is.
    EndFailback {
        /// To which node.
        node: NodeId,
    },
    /// Adds a volume that was probed, adopted and certified.
    AddVolume {
        /// Name.
        name: Name,
        /// `nfs://…` or `dir:/…`.
        url: String,
        /// From its identity file.
        uuid: String,
        /// As certified.
        fence: FenceClass,
        /// As certified, ms.
        settle_ms: u32,
        /// Bytes in all.
        size_bytes: u64,
        /// Nodes that reach it; empty: all.
        nodes: BTreeSet<NodeId>,
        /// The certificates (PEM) that vouch for its server; with them it is reached under TLS only.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tls_ca: Option<String>,
    },
    /// A volume's fence was tried again, and is another.
    CertifyVolume {
        /// Which.
        volume: VolumeId,
        /// Its class now.
        fence: FenceClass,
        /// How long takeovers settle now, ms.
        settle_ms: u32,
    },
    /// Forgets a volume that no machine uses.
    RemoveVolume {
        /// Which.
        volume: VolumeId,
    },
    /// A node has lost its way to a volume's server and reaches it through another, or has its own again.
    Redirect {
        /// Which volume.
        volume: VolumeId,
        /// Whose way.
        node: NodeId,
        /// Through whom; `None`: directly.
        through: Option<NodeId>,
        /// See [`crate::replicated::state::Redirect::ticket`]; empty for the direct way.
        ticket: String,
        /// Why.
        why: Why,
    },
    /// Records a machine.
    CreateVm {
        /// Name.
        name: Name,
        /// What it is.
        spec: VmSpec,
        /// Its disks, in order.
        disks: Vec<DiskSpec>,
        /// Whether it should run at once.
        desired: Desired,
    },
    /// A machine is to be otherwise.
    ChangeVm {
        /// Which.
        vm: VmId,
        /// In what.
        change: VmChange,
    },
    /// Says anew all that a machine is to be. What cannot change while it runs does at its next start.
    DefineVm {
        /// Which.
        vm: VmId,
        /// Its [`crate::Vm::defined`] as whoever asks saw it: nobody undoes a change that they never saw.
        expects: LogIndex,
        /// Its name.
        name: Name,
        /// What it is.
        spec: VmSpec,
        /// Its disks: those that it has, by their files, and new ones. The files of those that are left out are kept.
        disks: Vec<DiskSpec>,
    },
    /// Somebody wants something of a machine that runs.
    Wish {
        /// Which.
        vm: VmId,
        /// What.
        wish: PowerAction,
    },
    /// Adds, changes or removes a network of machines.
    SetNetwork {
        /// Its name.
        name: Name,
        /// What it is; `None` removes it.
        network: Option<Network>,
    },
    /// Forgets a machine that nobody owns. Its disk files are deleted as soon as their volumes allow.
    DeleteVm {
        /// Which.
        vm: VmId,
        /// They stay, for a machine that takes them.
        #[serde(default)]
        keep_disks: bool,
    },
    /// A file on a volume that belongs to no machine is to stay for one that takes it, or to be deleted.
    LeaveFile {
        /// On which volume.
        volume: VolumeId,
        /// Its name there.
        path: String,
        /// As the volume's server says.
        size_bytes: u64,
        /// The token that it is under; tokens go on above it.
        token: Token,
        /// Whether it stays.
        keep: bool,
    },
    /// A file that was to be deleted is not there any more.
    FileGone {
        /// On which volume.
        volume: VolumeId,
        /// Its name there.
        path: String,
        /// The newest token that it could be under: another that was left there since is another file.
        token: Token,
    },
    /// Reports the real sizes of a volume's files after a recovery.
    VolumeMeasured {
        /// The volume.
        volume: VolumeId,
        /// The files that are larger than recorded, and their sizes in bytes.
        larger: BTreeMap<String, u64>,
    },
    /// Says whether a machine should run. Asking for `running` lifts a hold.
    SetDesired {
        /// Which.
        vm: VmId,
        /// What it should be.
        desired: Desired,
        /// With `stopped`: at once; writes that are not on disk yet are left behind.
        #[serde(default)]
        forced: bool,
        /// With `running`: where, if that node can take it.
        #[serde(default)]
        on: Option<NodeId>,
    },
    /// Stops a VM with a shutdown timeout other than its own.
    StopVm {
        /// The VM.
        vm: VmId,
        /// How long the guest may take, counted from the first shutdown request.
        timeout_s: u32,
    },
    /// Has a machine's disks served to programs in place of its guest, until it is stopped.
    ExportDisks {
        /// Which.
        vm: VmId,
        /// Where, if that node can take it.
        on: Option<NodeId>,
        /// That is over; a machine that runs by now runs on.
        ends: bool,
    },
    /// Ends one export of a VM's disks; a later export continues.
    EndExport {
        /// The VM.
        vm: VmId,
        /// See [`crate::Vm::export`].
        export: LogIndex,
    },
    /// Gives a machine that nobody owns to a node, to start it there.
    StartVm {
        /// Which.
        vm: VmId,
        /// Where.
        node: NodeId,
        /// The token it has now.
        expects: Token,
        /// Why there.
        why: Why,
    },
    /// The owner's broker made the disk files.
    DisksMade {
        /// Which machine.
        vm: VmId,
        /// The token they were made under.
        token: Token,
    },
    /// The owner's monitor runs under this token.
    Activated {
        /// Which machine.
        vm: VmId,
        /// Who says so.
        node: NodeId,
        /// Under which token.
        token: Token,
    },
    /// The guest has rebooted, under the token that it has.
    Rebooted {
        /// Which machine.
        vm: VmId,
        /// Who says so.
        node: NodeId,
        /// Under which token.
        token: Token,
        /// How often, since its monitor started.
        reboots: u32,
    },
    /// The owner gives a machine up.
    Release {
        /// Which.
        vm: VmId,
        /// Who owns it.
        node: NodeId,
        /// Under which token.
        expects: Token,
        /// Why.
        reason: ReleaseReason,
    },
    /// The owner takes a fresh token; a migration under way takes one too.
    Rekey {
        /// Which machine.
        vm: VmId,
        /// Who owns it.
        node: NodeId,
        /// Under which token.
        expects: Token,
        /// Its files are under a newer one than the log ever gave: of a cluster that was recovered elsewhere. The next is
        /// above this.
        above: Option<Token>,
        /// Whether a write of the old token may be outstanding.
        settle: bool,
        /// Why.
        reason: String,
    },
    /// Has the owner end a machine and let go of it: its storage is reached elsewhere, and not there.
    GiveUp {
        /// Which.
        vm: VmId,
        /// The token it has.
        expects: Token,
        /// Why.
        why: Why,
    },
    /// A machine's snapshots are to be otherwise, or are.
    Snapshot {
        /// Whose.
        vm: VmId,
        /// What changes.
        change: SnapshotChange,
    },
    /// A machine's disk is to be larger.
    GrowDisk {
        /// Whose.
        vm: VmId,
        /// Which, from 0.
        disk: u32,
        /// How large.
        size_bytes: u64,
    },
    /// The owner has had the files of a machine's disks grown, or its guest told of it.
    DisksGrown {
        /// Whose.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// How large each is.
        sizes: Vec<u64>,
        /// Whether the guest knows.
        told: bool,
    },
    /// Records a step in adding or removing a running VM's device.
    Hotplug {
        /// The VM.
        vm: VmId,
        /// Its owner's token.
        token: Token,
        /// The step.
        step: HotplugStep,
    },
    /// The cutover of an in-place storage move: the copies become the VM's disks, under a new token.
    SwitchDisks {
        /// The migration.
        migration: MigrationId,
        /// The VM's token.
        expects: Token,
    },
    /// An image is to be otherwise, or is.
    Image {
        /// Which.
        name: Name,
        /// What changes.
        change: ImageChange,
    },
    /// Starts, advances or ends a server-side operation, or changes a backup schedule.
    Operation(Box<OperationCommand>),
    /// Changes the scheduler's records.
    Scheduling(SchedulingCommand),
    /// Pairs clusters, or moves a VM between them.
    Remote(Box<RemoteCommand>),
    /// Asks for a live migration; the leader starts it when there is room.
    QueueMigration {
        /// Which machine.
        vm: VmId,
        /// Where to.
        to: NodeId,
        /// How.
        options: MigrationOptions,
        /// Why.
        cause: MigrationCause,
        /// Why there.
        why: Why,
    },
    /// Starts a queued migration: reserves the destination's token and room.
    StartMigration {
        /// Which.
        migration: MigrationId,
        /// The source's token.
        expects: Token,
        /// 32 random bytes in hex, drawn by the proposer.
        ticket: String,
    },
    /// The destination burnt its reserved token (a claim without a good answer).
    RenewMigrationToken {
        /// Which.
        migration: MigrationId,
        /// The burnt token.
        burnt: Token,
    },
    /// Ownership and leases pass to the destination.
    Cutover {
        /// Which.
        migration: MigrationId,
        /// The source's token.
        expects: Token,
        /// The token under which every file acknowledged the destination's claim.
        claimed: Token,
        /// Whether memory is left with the source, which serves it from now on (post-copy).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        post_copy: bool,
    },
    /// The rest of a machine's memory has come, or never will.
    EndPostCopy {
        /// By which migration the machine came.
        migration: MigrationId,
        /// Source: why it cannot serve it any more; `None`, by the destination: it has everything.
        lost: Option<String>,
    },
    /// Whoever was to receive a machine with its disks has ended its part: what it has of them belongs to nobody.
    LeaveCopies {
        /// Which migration.
        migration: MigrationId,
    },
    /// Ends a migration without a change of owner.
    AbortMigration {
        /// Which.
        migration: MigrationId,
        /// Why.
        reason: String,
    },
    /// Changes what a migration may send, while it waits or copies.
    LimitMigration {
        /// Which.
        migration: MigrationId,
        /// Bytes a second; 0: no cap of its own.
        bandwidth_max_bytes_s: u64,
    },
    /// What both sides measured.
    ReportMigration {
        /// Which.
        migration: MigrationId,
        /// At most [`crate::SUMMARY_BYTES_MAX`] bytes.
        summary: MigrationSummary,
    },
    /// Replaces the settings.
    SetSettings {
        /// All of them.
        settings: Settings,
    },
    /// Every lease that was granted under a longer `lost_ms` than the present one has run out.
    LongerLeasesEnded {
        /// The entry that set the present one; a newer one goes on.
        since: LogIndex,
    },
    /// Adds or replaces a placement rule.
    SetRule {
        /// Its name.
        name: Name,
        /// The rule; `None` removes it.
        rule: Option<Rule>,
    },
    /// Gives the cluster its certificate authority, once, right after it was made.
    FoundTrust {
        /// As the first node made it: one root, one issuing CA.
        authority: Authority,
        /// Of the public key of [`crate::FIRST_NODE`], which let itself in.
        first_node_key: Sha256,
    },
    /// Makes a token that lets one node in, once.
    CreateJoinToken {
        /// Drawn by the proposer.
        id: String,
        /// The node's name.
        node: Name,
        /// What it will be.
        role: NodeRole,
        /// Of its secret.
        secret_hash: Sha256,
        /// From then on it lets nobody in, ms since the Unix epoch.
        expires_at_ms: u64,
    },
    /// Forgets a join token.
    RevokeJoinToken {
        /// Which.
        id: String,
    },
    /// Makes a token that a person or a program shows.
    CreateAccessToken {
        /// Drawn by the proposer.
        id: String,
        /// Whose it is.
        user: Name,
        /// What they may do.
        role: Role,
        /// Machines they may do it to; empty: all, and the cluster too.
        tags: BTreeSet<Name>,
        /// Of its secret.
        secret_hash: Sha256,
        /// From then on it is worth nothing, ms since the Unix epoch.
        expires_at_ms: u64,
    },
    /// Forgets an access token: from this entry on it is worth nothing.
    RevokeAccessToken {
        /// Which.
        id: String,
    },
    /// Replaces the issuing CA, or begins to trust a second root.
    RotateAuthority {
        /// The generation of the issuing CA that the caller believes to be the present one.
        expects: u64,
        /// The roots from now on; one of them at least is trusted now.
        roots: Vec<Root>,
        /// The next generation; or, where a second root is added, unchanged.
        issuing: Issuing,
    },
    /// Ends the rotation of a root: the old one is not trusted any more.
    RetireRoot {
        /// Of the root's certificate.
        fingerprint: Sha256,
    },
    /// Trusts another cluster: its machines may come here.
    TrustCluster {
        /// What it is called here.
        name: Name,
        /// Its root.
        cluster: TrustedCluster,
    },
    /// Trusts another cluster no more.
    DistrustCluster {
        /// Which.
        name: Name,
    },
    /// Something that an operator should look at has begun, or is over.
    SetAlert {
        /// What.
        kind: AlertKind,
        /// In words; `None`: it is over.
        says: Option<String>,
    },
    /// The cluster goes on without nodes that never come back. It is written into a stopped node's own log, with that node as
    /// the only voter: nobody could agree on it.
    Recover {
        /// Who never comes back.
        gone: BTreeSet<NodeId>,
        /// From a backup: who takes the place of all. Its number is this entry's index.
        heir: Option<RecoveryNode>,
        /// Tokens to leave out, at least [`crate::cluster::recovery::TOKENS_LEFT_OUT`]: drawn, so that two recoveries of one state do
        /// not go on with the same.
        leaves_out: u32,
        /// Who said so, and what was assumed, in words.
        says: String,
    },
    /// From now on what that level brought may be written: no node goes back below it.
    RaiseLevel {
        /// The next one.
        to: u32,
    },
    /// Records an automatic act or refusal that changes nothing else.
    Note {
        /// What it is about.
        objects: Vec<Object>,
        /// How much it matters.
        severity: Severity,
        /// A stable kind, e.g. `failover.held`.
        kind: String,
        /// In words.
        detail: String,
        /// The rule and its inputs.
        why: Why,
    },
}
