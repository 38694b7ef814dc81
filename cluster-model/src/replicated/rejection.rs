//! Defines the reasons for rejecting a command, and their error messages.

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId};
use crate::replicated::settings::SettingsError;
use crate::replicated::trust::TrustRefusal;
use crate::text::text;

/// Why a command was refused. The text says what to try.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    /// There is a cluster already.
    #[error("{}", text!(AlreadyInitialised, name = _0))]
    AlreadyInitialised(Name),
    /// There is none yet.
    #[error("{}", text!(NotInitialised))]
    NotInitialised,
    /// Names are unique among their kind.
    #[error("{}", text!(NameTaken, kind, name))]
    NameTaken {
        /// node, machine, volume.
        kind: String,
        /// Which.
        name: Name,
    },
    /// No such thing.
    #[error("{}", text!(UnknownObject, kind, what))]
    Unknown {
        /// node, vm, volume, migration, rule.
        kind: String,
        /// As it was asked for.
        what: String,
    },
    /// The spec cannot be.
    #[error("{}", text!(InvalidField, field, problem))]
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
    #[error("{}", text!(StaleOwner, vm, owner = owner.map_or(text!(Nobody).to_owned(), |node| node.to_string()), token, expected))]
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
    #[error("{}", text!(VmOwned, vm, owner))]
    Owned {
        /// Which machine.
        vm: VmId,
        /// Its owner.
        owner: NodeId,
    },
    /// The machine has no owner.
    #[error("{}", text!(VmNotRunning, vm))]
    NotRunning {
        /// Which machine.
        vm: VmId,
    },
    /// The machine should not run.
    #[error("{}", text!(VmNotDesired, vm))]
    NotDesired {
        /// Which machine.
        vm: VmId,
    },
    /// The machine is held.
    #[error("{}", text!(VmHeld, vm, reason))]
    Held {
        /// Which machine.
        vm: VmId,
        /// Why.
        reason: String,
    },
    /// A node cannot take machines.
    #[error("{}", text!(NodeUnfit, node, reason))]
    NodeUnfit {
        /// Which node.
        node: NodeId,
        /// Lost, draining, witness, ….
        reason: String,
    },
    /// A node's QEMU is not what a machine needs.
    #[error("{}", text!(CannotRun, node, vm, why))]
    Hypervisor {
        /// Which machine.
        vm: VmId,
        /// Which node.
        node: NodeId,
        /// What is in the way, and what to try.
        why: String,
    },
    /// A machine stands still for a snapshot.
    #[error("{}", text!(SavingMemory, vm))]
    Saving {
        /// Which.
        vm: VmId,
    },
    /// A node has no room.
    #[error("{}", text!(NoRoom, node, what, needs, free))]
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
    #[error("{}", text!(VolumeUnreachable, node, volume))]
    VolumeUnreachable {
        /// Which node.
        node: NodeId,
        /// Which volume.
        volume: VolumeId,
    },
    /// A node lacks a bridge that the VM uses.
    #[error("{}", text!(BridgeMissing, node, bridge))]
    BridgeMissing {
        /// The node.
        node: NodeId,
        /// The bridge.
        bridge: String,
    },
    /// CPUs differ too much.
    #[error("{}", text!(CpuVendorsDiffer, from, ours, to, theirs))]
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
    #[error("{}", text!(CpuLacksFeatures, vm, node, lacks))]
    CpuLacks {
        /// Whose guest.
        vm: VmId,
        /// Destination.
        node: NodeId,
        /// The features.
        lacks: String,
    },
    /// The destination speaks another stream version.
    #[error("{}", text!(VersionsDiffer, to, theirs, from, ours))]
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
    #[error("{}", text!(SameNode, vm, node))]
    SameNode {
        /// Which machine.
        vm: VmId,
        /// Where.
        node: NodeId,
    },
    /// One migration of a machine at a time.
    #[error("{}", text!(AlreadyMigrating, vm, migration))]
    AlreadyMigrating {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
    /// The simultaneous migrations of a node are used up.
    #[error("{}", text!(TooManyMigrations, node, running, max, direction))]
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
    #[error("{}", text!(WrongMigrationState, migration, is, cannot))]
    MigrationState {
        /// Which migration.
        migration: MigrationId,
        /// How it stands.
        is: String,
        /// What cannot be done.
        cannot: String,
    },
    /// The destination burnt its token too often.
    #[error("{}", text!(RenewalsUsedUp, migration, tries))]
    RenewalsUsedUp {
        /// Which migration.
        migration: MigrationId,
        /// How many.
        tries: u8,
    },
    /// The node lives another life than the caller believes.
    #[error("{}", text!(OtherIncarnation, node))]
    OtherIncarnation {
        /// Which node.
        node: NodeId,
    },
    /// The node is in use.
    #[error("{}", text!(NodeInUse, node, reason))]
    NodeInUse {
        /// Which node.
        node: NodeId,
        /// What is left, and what to do.
        reason: String,
    },
    /// The volume is in use.
    #[error("{}", text!(VolumeInUse, volume, vms))]
    VolumeInUse {
        /// Which volume.
        volume: Name,
        /// Whose disks.
        vms: String,
    },
    /// The drain is not as the command needs.
    #[error("{}", text!(WrongDrainState, node, is, hint))]
    DrainState {
        /// Which node.
        node: NodeId,
        /// How it stands.
        is: String,
        /// What to try.
        hint: String,
    },
    /// A placement rule forbids it.
    #[error("{}", text!(RuleForbids, rule, vm, node))]
    RuleForbids {
        /// Which rule.
        rule: Name,
        /// Which machine.
        vm: VmId,
        /// Which node.
        node: NodeId,
    },
    /// The storage cannot fence the lost owner.
    #[error("{}", text!(NoFence, vm))]
    NoFence {
        /// Which machine.
        vm: VmId,
    },
    /// Programs have its disks.
    #[error("{}", text!(DisksExported, vm))]
    Exported {
        /// Which machine.
        vm: VmId,
    },
    /// Snapshots are of the disks that they were taken of.
    #[error("{}", text!(SnapshotsCannotMigrate, vm))]
    HasSnapshots {
        /// Which machine.
        vm: VmId,
    },
    /// The counter's end.
    #[error("{}", text!(TokensUsedUp))]
    TokensUsedUp,
    /// Certificates and tokens.
    #[error(transparent)]
    Trust(TrustRefusal),
    /// Older nodes could not read it.
    #[error("{}", text!(LevelTooLow, needs, level))]
    TooNew {
        /// The level that brought it.
        needs: u32,
        /// The cluster's.
        level: u32,
    },
    /// A node cannot work at the cluster's level.
    #[error("{}", text!(NodeTooOld, node, level))]
    TooOld {
        /// Which.
        node: NodeId,
        /// The level.
        level: u32,
    },
    /// The id was used for something else.
    #[error("{}", text!(RequestTaken, request = request.0))]
    RequestTaken {
        /// Which.
        request: RequestId,
    },
    /// A text or list is too long, or another bound was passed.
    #[error("{}", text!(LimitExceeded, max, what))]
    TooLarge {
        /// What.
        what: String,
        /// The bound.
        max: u64,
    },
    /// A pairing, a shared volume or a move between clusters does not allow it.
    #[error("{}", text!(RemoteRefused, problem))]
    Remote {
        /// What is wrong.
        problem: String,
    },
    /// A move between clusters has to wait for something that passes by itself.
    #[error("{}", text!(RemoteRefused, problem))]
    RemoteBusy {
        /// What it waits for.
        problem: String,
    },
}
