//! Defines the reasons for rejecting a command, and their error messages.

mod display;
mod frozen;

use serde::{Deserialize, Serialize};

use crate::access::TrustRefusal;
use crate::ids::{MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId};
use crate::replicated::settings::SettingsError;

/// Why a command was refused. The text says what to try.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    /// There is a cluster already.
    #[error("this node already belongs to the cluster `{0}`")]
    AlreadyInitialised(Name),
    /// There is none yet.
    #[error("there is no cluster yet; try: clusterctl cluster init")]
    NotInitialised,
    /// Names are unique among their kind.
    #[error("{kind} `{name}` already exists; choose another name")]
    NameTaken {
        /// node, machine, volume.
        kind: String,
        /// Which.
        name: Name,
    },
    /// No such thing.
    #[error("there is no {kind} {what}; try: clusterctl {kind} list")]
    Unknown {
        /// node, vm, volume, migration, rule.
        kind: String,
        /// As it was asked for.
        what: String,
    },
    /// The spec cannot be.
    #[error("{field}: {problem}")]
    BadSpec {
        /// Which field.
        field: String,
        /// What is wrong and what would be right.
        problem: String,
    },
    /// A setting cannot be.
    #[error(transparent)]
    BadSettings(SettingsError),
    /// The caller believes in an older owner or token.
    #[error("{vm} is owned by {} under {token}, but the request expected {expected}; see: clusterctl vm show", owner.map_or("nobody".to_owned(), |node| node.to_string()))]
    Stale {
        /// Which machine.
        vm: VmId,
        /// Its owner.
        owner: Option<NodeId>,
        /// Its token.
        token: Token,
        /// What the caller believed, in words.
        expected: String,
    },
    /// The machine has an owner.
    #[error("{vm} is on {owner}; stop it first: clusterctl vm stop")]
    Owned {
        /// Which machine.
        vm: VmId,
        /// Its owner.
        owner: NodeId,
    },
    /// The machine has no owner.
    #[error("{vm} is not running; start it first: clusterctl vm start")]
    NotRunning {
        /// Which machine.
        vm: VmId,
    },
    /// The machine should not run.
    #[error("{vm} is set to be stopped; to start it: clusterctl vm start")]
    NotDesired {
        /// Which machine.
        vm: VmId,
    },
    /// The machine is held.
    #[error("{vm} is held: {reason}; to try again: clusterctl vm start")]
    Held {
        /// Which machine.
        vm: VmId,
        /// Why.
        reason: String,
    },
    /// A node cannot take machines.
    #[error("{node} does not accept VMs: {reason}")]
    NodeUnfit {
        /// Which node.
        node: NodeId,
        /// Lost, draining, witness, ….
        reason: String,
    },
    /// A node's QEMU is not what a machine needs.
    #[error("{node} cannot run {vm}: {why}")]
    Hypervisor {
        /// Which machine.
        vm: VmId,
        /// Which node.
        node: NodeId,
        /// What is in the way, and what to try.
        why: String,
    },
    /// A machine stands still for a snapshot.
    #[error(
        "the memory of {vm} is being saved for a snapshot; try again when the snapshot is complete"
    )]
    Saving {
        /// Which.
        vm: VmId,
    },
    /// A node has no room.
    #[error("{node} has insufficient {what}: {needs} needed, {free} free")]
    NoRoom {
        /// Which node.
        node: NodeId,
        /// Memory or vCPUs.
        what: String,
        /// Asked for.
        needs: u64,
        /// There.
        free: u64,
    },
    /// A node does not reach a volume.
    #[error(
        "{node} cannot reach volume `{volume}`; choose a node that can (clusterctl volume list), or migrate the disks too with --with-storage"
    )]
    VolumeUnreachable {
        /// Which node.
        node: NodeId,
        /// Which volume.
        volume: VolumeId,
    },
    /// A node lacks a bridge that the VM uses.
    #[error(
        "{node} has no bridge {bridge}; create it there, or correct the VM's NIC or its network"
    )]
    BridgeMissing {
        /// The node.
        node: NodeId,
        /// The bridge.
        bridge: String,
    },
    /// CPUs differ too much.
    #[error(
        "cannot migrate between CPU vendors: {from} has {ours} and {to} has {theirs}; stop the VM and start it on the destination"
    )]
    CpuDiffers {
        /// Source.
        from: NodeId,
        /// Destination.
        to: NodeId,
        /// Source's vendor.
        ours: String,
        /// Destination's vendor.
        theirs: String,
    },
    /// A CPU cannot do what a guest was told that its own can.
    #[error(
        "cannot migrate {vm} to {node}: missing CPU features ({lacks}); choose a node that has them, or stop the VM and start it there"
    )]
    CpuLacks {
        /// Whose guest.
        vm: VmId,
        /// Destination.
        node: NodeId,
        /// The features.
        lacks: String,
    },
    /// The destination speaks another stream version.
    #[error(
        "{to} runs an older Baton ({theirs}) that cannot read the migration stream of {from} ({ours}); upgrade it first"
    )]
    VersionsDiffer {
        /// Source.
        from: NodeId,
        /// Destination.
        to: NodeId,
        /// Source's.
        ours: String,
        /// Destination's.
        theirs: String,
    },
    /// A migration to where it is.
    #[error("{vm} is already on {node}; choose another node with --to")]
    SameNode {
        /// Which machine.
        vm: VmId,
        /// Where.
        node: NodeId,
    },
    /// One migration of a machine at a time.
    #[error(
        "{vm} is already migrating ({migration}); wait for it, or: clusterctl migration cancel {migration}"
    )]
    AlreadyMigrating {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
    /// The simultaneous migrations of a node are used up.
    #[error(
        "{node} already has {running} of {max} migrations {direction}; this migration waits in the queue"
    )]
    TooManyMigrations {
        /// Which node.
        node: NodeId,
        /// in or out.
        direction: String,
        /// Under way.
        running: u32,
        /// The setting.
        max: u32,
    },
    /// The migration is not in the state that the command needs.
    #[error("{migration} is {is}, so {cannot}")]
    MigrationState {
        /// Which migration.
        migration: MigrationId,
        /// How it stands.
        is: String,
        /// What cannot be done.
        cannot: String,
    },
    /// The destination burnt its token too often.
    #[error(
        "{migration}: the destination's storage did not acknowledge {tries} claims; the migration must be aborted"
    )]
    RenewalsUsedUp {
        /// Which migration.
        migration: MigrationId,
        /// How many.
        tries: u8,
    },
    /// The node lives another life than the caller believes.
    #[error("{node} has registered again since the request was made; see: clusterctl node show")]
    OtherIncarnation {
        /// Which node.
        node: NodeId,
    },
    /// The node is in use.
    #[error("{node} {reason}")]
    NodeInUse {
        /// Which node.
        node: NodeId,
        /// What is left, and what to do.
        reason: String,
    },
    /// The volume is in use.
    #[error(
        "volume `{volume}` is in use by {vms}; delete them first: clusterctl vm delete, image delete"
    )]
    VolumeInUse {
        /// Which volume.
        volume: Name,
        /// Whose disks.
        vms: String,
    },
    /// The drain is not as the command needs.
    #[error("{node} is {is}; {hint}")]
    DrainState {
        /// Which node.
        node: NodeId,
        /// How it stands.
        is: String,
        /// What to try.
        hint: String,
    },
    /// A placement rule forbids it.
    #[error("rule `{rule}` does not allow {vm} on {node}; change the rule, or choose another node")]
    RuleForbids {
        /// Which rule.
        rule: Name,
        /// Which machine.
        vm: VmId,
        /// Which node.
        node: NodeId,
    },
    /// The storage cannot fence the lost owner.
    #[error(
        "{vm} is on a volume of fence class none, so its lost owner may still write to it; make sure that the host is powered off, then run: clusterctl node confirm-off (or, for this VM only: clusterctl vm start)"
    )]
    NoFence {
        /// Which machine.
        vm: VmId,
    },
    /// Programs have its disks.
    #[error("the disks of {vm} are exported; stop the export first: clusterctl vm stop")]
    Exported {
        /// Which machine.
        vm: VmId,
    },
    /// Snapshots are of the disks that they were taken of.
    #[error(
        "{vm} has snapshots, which cannot migrate with its disks; delete them first (clusterctl vm snapshot list), or migrate it without its disks"
    )]
    HasSnapshots {
        /// Which machine.
        vm: VmId,
    },
    /// The counter's end.
    #[error("all 2^30 fencing tokens have been issued; restore into a new cluster")]
    TokensUsedUp,
    /// Certificates and tokens.
    #[error(transparent)]
    Trust(TrustRefusal),
    /// Older nodes could not read it.
    #[error(
        "this requires level {needs}, but the cluster is at level {level}; upgrade every node and finalize the upgrade; see: clusterctl cluster upgrade status"
    )]
    TooNew {
        /// The level that brought it.
        needs: u32,
        /// The cluster's.
        level: u32,
    },
    /// A node cannot work at the cluster's level.
    #[error(
        "{node} does not support level {level}: its clusterd is too old or has not registered yet; upgrade it first"
    )]
    TooOld {
        /// Which.
        node: NodeId,
        /// The level.
        level: u32,
    },
    /// The id was used for something else.
    #[error(
        "the request id `{}` was already used for a different request; try again with a new id",
        request.0
    )]
    RequestTaken {
        /// Which.
        request: RequestId,
    },
    /// A text or list is too long, or another bound was passed.
    #[error("limit of {max} exceeded: {what}")]
    TooLarge {
        /// What.
        what: String,
        /// The bound.
        max: u64,
    },
    /// A pairing, a shared volume or a move between clusters does not allow it.
    #[error("{problem}")]
    Remote {
        /// What is wrong.
        problem: String,
    },
    /// A move between clusters has to wait for something that passes by itself.
    #[error("{problem}")]
    RemoteBusy {
        /// What it waits for.
        problem: String,
    },
}
