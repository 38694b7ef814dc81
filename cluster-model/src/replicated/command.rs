//! Defines the commands of the Raft log, which the API, the leader and the node agents propose.
//!
//! A *fencing token* grows with every change of a VM's ownership, and an *incarnation* identifies one boot of a host.
//! Commands carry the values that their proposer saw, often as `expects`, so that `apply` can reject a stale command. A
//! *monitor* is the process that runs a VM.

mod conditional;
mod luns;
mod object;
pub(crate) mod operations;
mod preparation;
pub(crate) mod remote;
pub(crate) mod replicas;
mod scheduling;
mod sign_in;
mod trash;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::conditional::ConditionalCommand;
pub use self::luns::{FoundFile, LunStep};
pub use self::preparation::PreparationStep;
use self::remote::RemoteCommand;
pub use self::scheduling::{HostStep, SchedulingCommand};
pub use self::sign_in::{NewSession, SignInCommand};
pub use self::trash::TrashCommand;
pub use self::volumes::VolumeChange;
use crate::ids::{
    Incarnation, LogIndex, MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId,
};
use crate::replicated::audit::{ActivityReport, AuditContext};
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::event::{AlertKind, Object, Severity, Why};
use crate::replicated::settings::Settings;
use crate::replicated::state::migration_summary::MigrationSummary;
use crate::replicated::state::recovery::RecoveryNode;
use crate::replicated::state::{
    Account, Comparison, Desired, DiskSpec, FenceClass, HostKey, HotplugStep, ImageChange,
    MigrationCause, MigrationOptions, Network, NodeFacts, NodeRole, PowerAction, Quota, Rule,
    SnapshotChange, Team, VmChange, VmSpec,
};
use crate::replicated::trust::{Authority, Issuing, Role, Root, Sha256, TrustedCluster};
use crate::text::encoding;

impl From<RemoteCommand> for Command {
    fn from(command: RemoteCommand) -> Command {
        Command::Remote(Box::new(command))
    }
}

impl From<SignInCommand> for Command {
    fn from(command: SignInCommand) -> Command {
        Command::SignIn(Box::new(command))
    }
}

/// A log entry: a command, its actor, and the request ID that makes it idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// Chosen by the caller. A repeated ID gets the stored reply.
    pub request: RequestId,
    /// A person, `node/n1`, or a controller such as `controller/failover`.
    pub actor: String,
    /// The proposer's wall clock, in ms since the Unix epoch. No safety decision depends on it.
    pub at_ms: u64,
    /// Set for user requests, which the audit log records.
    #[serde(default)]
    pub asked: Option<AuditContext>,
    pub command: Command,
}

impl Envelope {
    /// Replaces the characters that [`crate::worded`] interprets. From level 4, `apply` does so itself.
    #[must_use]
    pub fn sanitized(self) -> Envelope {
        encoding::sanitized(&self).unwrap_or(self)
    }
}

/// The reason that an owner releases a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseReason {
    /// The VM stopped on request, with all writes flushed. Its desired state is unchanged, so a start that was
    /// requested during the stop still happens.
    Stopped,
    /// The VM stopped on request without draining its disks, by force or because it was frozen. Writes may be
    /// outstanding. Its desired state is unchanged.
    StoppedUndrained,
    /// The guest did not shut down in time and was powered off.
    ShutdownTimedOut,
    /// The guest powered itself off, with all writes flushed. The VM stays stopped.
    GuestShutDown,
    /// The guest requested a reset, but its boot files were no longer available on the node. All writes are flushed,
    /// and the VM is restarted.
    GuestReset,
    /// The monitor exited or failed. Writes may be outstanding.
    MonitorEnded(String),
    /// The VM could not start on this node.
    StartFailed(String),
    /// The owner lost access to the storage, so the VM restarts on a node that has it. Writes may be outstanding.
    PathLost,
    /// The post-copy source was lost before all memory arrived. Writes may be outstanding. The VM is restarted.
    MemoryLost(String),
    /// A disk may belong to another VM, or has data that the test guest would overwrite. An administrator must decide.
    NotItsDisks(String),
}

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Command {
    /// Creates the cluster with its first node, [`crate::FIRST_NODE`].
    InitCluster {
        /// A UUID.
        id: String,
        name: Name,
        /// The uid that will own disk files.
        broker_uid: u32,
        node_name: Name,
        address: String,
        /// The initial format level: the newest that the first node supports.
        level: u32,
    },
    /// Admits a node with a join token. The node's ID is this entry's index.
    JoinNode {
        /// The token's id.
        token: String,
        secret_hash: Sha256,
        /// Must match the name in the join token.
        name: Name,
        /// `host:port`.
        address: String,
        /// The hash of the public key in the node's certificates.
        key: Sha256,
    },
    /// Records the current Raft voters, and removes leaving nodes that no longer vote.
    Voters {
        voters: BTreeSet<NodeId>,
    },
    /// Removes a node, which must own no VMs. A voter stays until it has lost its vote.
    RemoveNode {
        node: NodeId,
    },
    /// Renames a node. Its former names stay reserved, unless `frees_old_names` is set.
    RenameNode {
        node: NodeId,
        name: Name,
        frees_old_names: bool,
    },
    /// Registers a node after its `clusterd` has started.
    RegisterNode {
        node: NodeId,
        incarnation: Incarnation,
        /// The incarnation that the node saw in the log, so that a delayed registration changes nothing.
        #[serde(default)]
        replaces: Incarnation,
        address: String,
        facts: NodeFacts,
    },
    /// Announces a planned stop of `clusterd`. The node's monitors may run for `duration_ms` longer, and the leader
    /// waits as much longer before it declares the node lost.
    Absent {
        node: NodeId,
        incarnation: Incarnation,
        /// At most [`crate::ABSENT_MS_MAX`].
        duration_ms: u32,
    },
    /// Ends a planned absence, once every monitor of the node has acknowledged a deadline within the node's lease.
    Returned {
        node: NodeId,
        incarnation: Incarnation,
        /// The entry that announced the absence. A newer absence continues.
        absence: LogIndex,
    },
    /// Records that a node's lease has expired, and revokes its ownership of all VMs.
    NodeLost {
        node: NodeId,
        /// A later incarnation is not affected.
        incarnation: Incarnation,
        why: Why,
    },
    /// Confirms that a lost host is powered off, so this incarnation can no longer run or write anything.
    HostOff {
        node: NodeId,
        incarnation: Incarnation,
        /// The source of the confirmation.
        says: String,
    },
    /// Starts draining a node.
    StartDrain {
        node: NodeId,
        reason: String,
        /// Whether to migrate the disks that no other node reaches.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        with_storage: bool,
    },
    /// Records that a VM failed to migrate during a drain, or cannot migrate.
    DrainTrouble {
        node: NodeId,
        vm: VmId,
        reason: String,
        /// Whether the drain gives up on the VM instead of retrying.
        stuck: bool,
    },
    /// Ends a drain when no movable VM remains.
    EndDrain {
        node: NodeId,
    },
    /// Returns a node to service, and ends its quarantine.
    Uncordon {
        node: NodeId,
        /// Whether the drained VMs return.
        #[serde(default)]
        failback: bool,
    },
    /// Excludes a VM from a failback.
    StayAway {
        node: NodeId,
        vm: VmId,
        reason: String,
    },
    /// Ends a failback when every VM has returned or is excluded.
    EndFailback {
        node: NodeId,
    },
    /// Adds a volume that was probed, adopted and certified.
    AddVolume {
        name: Name,
        /// `nfs://…` or `dir:/…`.
        url: String,
        /// The UUID in the volume's identity file.
        uuid: String,
        /// As certified.
        fence: FenceClass,
        /// As certified, ms.
        settle_ms: u32,
        size_bytes: u64,
        /// Nodes that reach it; empty: all.
        nodes: BTreeSet<NodeId>,
        /// The server's CA certificates, as PEM. If set, all connections use TLS.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tls_ca: Option<String>,
    },
    /// Records a volume's fence class after a new certification.
    CertifyVolume {
        volume: VolumeId,
        fence: FenceClass,
        settle_ms: u32,
    },
    /// Gives an idle volume a new address, with the result of its certification there.
    RelocateVolume {
        volume: VolumeId,
        url: String,
        tls_ca: Option<String>,
        fence: FenceClass,
        settle_ms: u32,
    },
    /// Removes a volume that no VM uses.
    RemoveVolume {
        volume: VolumeId,
    },
    /// Routes a node's storage traffic through another node, or restores the direct path.
    Redirect {
        volume: VolumeId,
        node: NodeId,
        /// The gateway; `None` for the direct path.
        through: Option<NodeId>,
        /// See [`crate::replicated::state::Redirect::ticket`]; empty for the direct path.
        ticket: String,
        why: Why,
    },
    /// Creates a VM.
    CreateVm {
        name: Name,
        spec: VmSpec,
        disks: Vec<DiskSpec>,
        desired: Desired,
    },
    /// Changes individual fields of a VM.
    ChangeVm {
        vm: VmId,
        change: VmChange,
    },
    /// Replaces a VM's definition. Changes that need a restart stay pending until the next start.
    DefineVm {
        vm: VmId,
        /// The [`crate::Vm::defined`] that the caller saw, so that a concurrent change is not overwritten.
        expects: LogIndex,
        name: Name,
        spec: VmSpec,
        /// Existing disks, identified by file, and new ones. The files of omitted disks are kept.
        disks: Vec<DiskSpec>,
    },
    /// Requests a power action on a running VM.
    Wish {
        vm: VmId,
        wish: PowerAction,
    },
    /// Adds, changes or removes a VM network.
    SetNetwork {
        name: Name,
        /// `None` removes the network.
        network: Option<Network>,
    },
    /// Deletes a VM that has no owner. Its disks go to the trash, or are deleted as soon as their volumes allow.
    DeleteVm {
        vm: VmId,
        /// Keeps the files for use by another VM.
        #[serde(default)]
        keep_disks: bool,
    },
    /// Records a file that belongs to no VM, to be kept for reuse or deleted.
    LeaveFile {
        volume: VolumeId,
        path: String,
        /// The size that the storage server reports.
        size_bytes: u64,
        /// The file's fencing token. Later tokens are higher.
        token: Token,
        keep: bool,
    },
    /// Restores or deletes files in the trash.
    Trash(TrashCommand),
    /// Changes a volume, or the records of its files.
    Volume {
        volume: VolumeId,
        change: VolumeChange,
    },
    /// A step of the host that uses a shared LUN under `key`.
    Lun {
        volume: VolumeId,
        node: NodeId,
        key: HostKey,
        step: LunStep,
    },
    /// Sets or replaces the account of an SMB or RBD volume.
    SetAccount {
        volume: VolumeId,
        account: Account,
    },
    /// Reports that the server has refused the account whose secret is under `key`, or accepts it again.
    SignedIn {
        volume: VolumeId,
        node: NodeId,
        key: String,
        refusal: Option<String>,
    },
    /// Records that a leftover file has been deleted.
    FileGone {
        volume: VolumeId,
        path: String,
        /// The newest token that the file could have had, which distinguishes it from a later file of the same name.
        token: Token,
    },
    /// Reports how a volume's files differ from records that may be older.
    VolumeMeasured {
        volume: VolumeId,
        /// The files that are larger than recorded, and their sizes in bytes.
        larger: BTreeMap<String, u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        comparison: Option<Comparison>,
    },
    /// Sets a VM's desired state. Requesting `running` lifts a hold.
    SetDesired {
        vm: VmId,
        desired: Desired,
        /// With `stopped`: stops immediately, without waiting for outstanding writes.
        #[serde(default)]
        forced: bool,
        /// With `running`: the preferred node.
        #[serde(default)]
        on: Option<NodeId>,
    },
    /// Stops a VM with a shutdown timeout other than its own.
    StopVm {
        vm: VmId,
        /// The timeout, counted from the first shutdown request.
        timeout_s: u32,
    },
    /// Serves a VM's disks to clients instead of running its guest, until the VM is stopped.
    ExportDisks {
        vm: VmId,
        /// The preferred node.
        on: Option<NodeId>,
        /// Ends the export instead. A guest that has started since keeps running.
        ends: bool,
    },
    /// Ends one export of a VM's disks; a later export continues.
    EndExport {
        vm: VmId,
        /// See [`crate::Vm::export`].
        export: LogIndex,
    },
    /// Assigns a VM without an owner to a node, which starts it.
    StartVm {
        vm: VmId,
        node: NodeId,
        expects: Token,
        why: Why,
    },
    /// Records that the owner's storage broker has created the disk files.
    DisksMade {
        vm: VmId,
        token: Token,
    },
    /// Records that the owner's monitor runs under this token.
    Activated {
        vm: VmId,
        node: NodeId,
        token: Token,
    },
    /// Records a guest reboot. The token does not change.
    Rebooted {
        vm: VmId,
        node: NodeId,
        token: Token,
        /// The count since the monitor started.
        reboots: u32,
    },
    /// Gives up the ownership of a VM.
    Release {
        vm: VmId,
        node: NodeId,
        expects: Token,
        reason: ReleaseReason,
    },
    /// Issues a new fencing token to the owner, and another to an active migration.
    Rekey {
        vm: VmId,
        node: NodeId,
        expects: Token,
        /// A token on the VM's files that is newer than any in this log, issued by a cluster that was recovered
        /// elsewhere. The new token exceeds it.
        above: Option<Token>,
        /// Whether a write of the old token may be outstanding.
        settle: bool,
        reason: String,
    },
    /// Tells the owner to end and release a VM whose storage only other nodes can reach.
    GiveUp {
        vm: VmId,
        expects: Token,
        why: Why,
    },
    /// Requests or records a change to a VM's snapshots.
    Snapshot {
        vm: VmId,
        change: SnapshotChange,
    },
    /// Requests a larger size for a disk.
    GrowDisk {
        vm: VmId,
        /// The disk's index, from 0.
        disk: u32,
        size_bytes: u64,
    },
    /// Records that the owner has grown the disk files, or notified the guest.
    DisksGrown {
        vm: VmId,
        token: Token,
        /// The size of each disk, in bytes.
        sizes: Vec<u64>,
        /// Whether the guest has been notified.
        told: bool,
    },
    /// Records a step in creating or growing a stopped VM's disk files.
    Prepare {
        vm: VmId,
        step: PreparationStep,
    },
    /// Records a step in adding or removing a running VM's device.
    Hotplug {
        vm: VmId,
        /// The owner's token.
        token: Token,
        step: HotplugStep,
    },
    /// The cutover of an in-place storage move: the copies become the VM's disks, under a new token.
    SwitchDisks {
        migration: MigrationId,
        /// The VM's token.
        expects: Token,
    },
    /// Requests or records a change to an image.
    Image {
        name: Name,
        change: ImageChange,
    },
    /// Starts, advances or ends a server-side operation, or changes a backup schedule.
    Operation(Box<OperationCommand>),
    /// Changes the scheduler's records.
    Scheduling(SchedulingCommand),
    /// Pairs clusters, or moves a VM between them.
    Remote(Box<RemoteCommand>),
    /// Changes a replica, or records its progress.
    Replica(Box<replicas::ReplicaCommand>),
    /// Queues a live migration, which the leader starts when a slot is free.
    QueueMigration {
        vm: VmId,
        to: NodeId,
        options: MigrationOptions,
        cause: MigrationCause,
        /// The reason for choosing the destination.
        why: Why,
    },
    /// Starts a queued migration, reserving a token and capacity for the destination.
    StartMigration {
        migration: MigrationId,
        /// The source's token.
        expects: Token,
        /// 32 random bytes in hex, drawn by the proposer.
        ticket: String,
    },
    /// Replaces the destination's reserved token, which is unusable after an unconfirmed storage claim.
    RenewMigrationToken {
        migration: MigrationId,
        burnt: Token,
    },
    /// Ownership and leases pass to the destination.
    Cutover {
        migration: MigrationId,
        /// The source's token.
        expects: Token,
        /// The token under which every file acknowledged the destination's claim.
        claimed: Token,
        /// Whether memory is left with the source, which serves it from now on (post-copy).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        post_copy: bool,
    },
    /// Ends post-copy, because all memory has arrived or the rest is lost.
    EndPostCopy {
        migration: MigrationId,
        /// The reason that the source can no longer serve memory; `None` if the destination reports completion.
        lost: Option<String>,
    },
    /// Releases the disk copies of an aborted storage migration for deletion, once the destination has stopped writing
    /// them.
    LeaveCopies {
        migration: MigrationId,
    },
    /// Ends a migration without a change of owner.
    AbortMigration {
        migration: MigrationId,
        reason: String,
    },
    /// Changes the bandwidth limit of a queued or active migration.
    LimitMigration {
        migration: MigrationId,
        /// 0 removes the migration's own limit.
        bandwidth_max_bytes_s: u64,
    },
    /// Records a migration's statistics.
    ReportMigration {
        migration: MigrationId,
        /// At most [`crate::SUMMARY_BYTES_MAX`] bytes.
        summary: MigrationSummary,
    },
    /// Replaces the settings.
    SetSettings {
        settings: Settings,
    },
    /// Every lease that was granted under a longer `lost_ms` than the present one has run out.
    LongerLeasesEnded {
        /// The entry that set the current `lost_ms`. A later change is not affected.
        since: LogIndex,
    },
    /// Adds or replaces a placement rule.
    SetRule {
        name: Name,
        /// The rule; `None` removes it.
        rule: Option<Rule>,
    },
    /// Makes a change if its precondition holds.
    Conditional(Box<ConditionalCommand>),
    /// Adds, replaces or removes a tag's quota.
    SetQuota {
        tag: Name,
        /// `None` removes the quota.
        quota: Option<Quota>,
    },
    /// Adds, replaces or removes a team's lists of networks, VLANs and volumes.
    SetTeam {
        tag: Name,
        /// `None` removes the lists.
        team: Option<Team>,
    },
    /// Replaces or removes the settings for alerts by mail.
    SetMail {
        mail: Option<Box<crate::replicated::state::Mail>>,
    },
    /// Sets the certificate authority, once, right after the cluster is created.
    FoundTrust {
        /// One root and one issuing CA, created by the first node.
        authority: Authority,
        /// The hash of the public key of [`crate::FIRST_NODE`], which used no join token.
        first_node_key: Sha256,
    },
    /// Creates a single-use join token.
    CreateJoinToken {
        /// Drawn by the proposer.
        id: String,
        node: Name,
        role: NodeRole,
        secret_hash: Sha256,
        /// Milliseconds since the Unix epoch.
        expires_at_ms: u64,
    },
    RevokeJoinToken {
        id: String,
    },
    CreateAccessToken {
        /// Drawn by the proposer.
        id: String,
        user: Name,
        role: Role,
        /// Restricts the token to VMs with these tags; empty: all VMs and the cluster itself.
        tags: BTreeSet<Name>,
        secret_hash: Sha256,
        /// Milliseconds since the Unix epoch.
        expires_at_ms: u64,
    },
    SignIn(Box<SignInCommand>),
    /// Revokes an access token, effective with this entry.
    RevokeAccessToken {
        id: String,
    },
    /// Replaces the issuing CA, or begins to trust a second root.
    RotateAuthority {
        /// The generation of the issuing CA that the caller believes to be the present one.
        expects: u64,
        /// The new set of roots, which must include a currently trusted one.
        roots: Vec<Root>,
        /// The next generation; or, where a second root is added, unchanged.
        issuing: Issuing,
    },
    /// Ends the rotation of a root: the old one is not trusted any more.
    RetireRoot {
        /// The fingerprint of the root certificate.
        fingerprint: Sha256,
    },
    /// Trusts another cluster to send VMs.
    TrustCluster {
        /// The cluster's local name.
        name: Name,
        cluster: TrustedCluster,
    },
    /// Stops trusting another cluster.
    DistrustCluster {
        name: Name,
    },
    /// Raises or clears an alert.
    SetAlert {
        kind: AlertKind,
        /// The message; `None` clears the alert.
        says: Option<String>,
    },
    /// Continues the cluster without permanently lost nodes. There is no quorum, so the entry is written directly to a
    /// stopped node's log, with that node as the only voter.
    Recover {
        gone: BTreeSet<NodeId>,
        /// For a restore from backup, the node that replaces all others. Its ID is this entry's index.
        heir: Option<RecoveryNode>,
        /// The number of tokens to skip, at least [`crate::cluster::recovery::TOKENS_LEFT_OUT`]. It is random, so that
        /// two recoveries of one state continue with different tokens.
        leaves_out: u32,
        /// A description of the recovery's initiator and assumptions.
        says: String,
    },
    /// Raises the format level, which enables its features and rules out a downgrade.
    RaiseLevel {
        /// The next level.
        to: u32,
    },
    /// Adds the refusals, consoles and downloads of a node's API to the audit log.
    ReportActivity {
        node: NodeId,
        /// At most [`crate::access::ACTIVITY_REPORTS_MAX`].
        reports: Vec<ActivityReport>,
    },
    /// Records an automatic action or refusal that changes nothing else.
    Note {
        objects: Vec<Object>,
        severity: Severity,
        /// A stable kind, e.g. `failover.held`.
        kind: String,
        detail: String,
        /// The rule and its inputs.
        why: Why,
    },
}
