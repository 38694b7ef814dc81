//! Defines the reasons for rejecting a command, and their error messages.

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId};
use crate::replicated::settings::SettingsError;
use crate::replicated::trust::TrustRefusal;
use crate::text::text;

/// The reason that a command was rejected. The message suggests a next step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    #[error("{}", text!(AlreadyInitialised, name = _0))]
    AlreadyInitialised(Name),
    #[error("{}", text!(NotInitialised))]
    NotInitialised,
    /// Names are unique among their kind.
    #[error("{}", text!(NameTaken, kind, name))]
    NameTaken {
        /// The object type.
        kind: String,
        name: Name,
    },
    /// The object does not exist.
    #[error("{}", text!(UnknownObject, kind, what))]
    Unknown {
        /// node, vm, volume, migration, rule.
        kind: String,
        what: String,
    },
    #[error("{}", text!(InvalidField, field, problem))]
    BadSpec {
        field: String,
        /// The problem and the valid values.
        problem: String,
    },
    #[error(transparent)]
    BadSettings(SettingsError),
    /// The caller expected an earlier owner or fencing token.
    #[error("{}", text!(StaleOwner, vm, owner = owner.map_or(text!(Nobody).to_owned(), |node| node.to_string()), token, expected))]
    Stale {
        vm: VmId,
        owner: Option<NodeId>,
        token: Token,
        /// A description of the caller's expectation.
        expected: String,
    },
    /// Another entry has changed the object from which an update was built.
    #[error("{}", text!(ChangedMeanwhile))]
    ChangedMeanwhile,
    /// The VM has an owner.
    #[error("{}", text!(VmOwned, vm, owner))]
    Owned { vm: VmId, owner: NodeId },
    /// The VM has no owner.
    #[error("{}", text!(VmNotRunning, vm))]
    NotRunning { vm: VmId },
    /// The VM's desired state is stopped.
    #[error("{}", text!(VmNotDesired, vm))]
    NotDesired { vm: VmId },
    /// The VM is blocked from restarting.
    #[error("{}", text!(VmHeld, vm, reason))]
    Held { vm: VmId, reason: String },
    /// A node cannot accept VMs.
    #[error("{}", text!(NodeUnfit, node, reason))]
    NodeUnfit {
        node: NodeId,
        /// Lost, draining, witness, ….
        reason: String,
    },
    /// A node's hypervisor cannot run the VM.
    #[error("{}", text!(CannotRun, node, vm, why))]
    Hypervisor {
        vm: VmId,
        node: NodeId,
        /// The obstacle and its remedy.
        why: String,
    },
    /// The VM is saving its memory for a snapshot.
    #[error("{}", text!(SavingMemory, vm))]
    Saving { vm: VmId },
    /// A node lacks capacity.
    #[error("{}", text!(NoRoom, node, what, needs, free))]
    NoRoom {
        node: NodeId,
        /// Memory or vCPUs.
        what: String,
        needs: u64,
        free: u64,
    },
    /// A node does not reach a volume.
    #[error("{}", text!(VolumeUnreachable, node, volume))]
    VolumeUnreachable { node: NodeId, volume: VolumeId },
    /// A node lacks a bridge that the VM uses.
    #[error("{}", text!(BridgeMissing, node, bridge))]
    BridgeMissing { node: NodeId, bridge: String },
    /// The CPU vendors differ.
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
    /// The destination lacks CPU features that the guest sees.
    #[error("{}", text!(CpuLacksFeatures, vm, node, lacks))]
    CpuLacks {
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
    /// The VM is already on the destination.
    #[error("{}", text!(SameNode, vm, node))]
    SameNode { vm: VmId, node: NodeId },
    /// A VM has at most one open migration.
    #[error("{}", text!(AlreadyMigrating, vm, migration))]
    AlreadyMigrating { vm: VmId, migration: MigrationId },
    /// A node has reached its limit of concurrent migrations.
    #[error("{}", text!(TooManyMigrations, node, running, max, direction))]
    TooManyMigrations {
        node: NodeId,
        /// in or out.
        direction: String,
        running: u32,
        /// The setting.
        max: u32,
    },
    /// The migration is not in the state that the command needs.
    #[error("{}", text!(WrongMigrationState, migration, is, cannot))]
    MigrationState {
        migration: MigrationId,
        /// The current state.
        is: String,
        /// The refused action.
        cannot: String,
    },
    /// The destination's token was renewed too often.
    #[error("{}", text!(RenewalsUsedUp, migration, tries))]
    RenewalsUsedUp { migration: MigrationId, tries: u8 },
    /// The caller expected another incarnation of the node.
    #[error("{}", text!(OtherIncarnation, node))]
    OtherIncarnation { node: NodeId },
    /// The node is in use.
    #[error("{}", text!(NodeInUse, node, reason))]
    NodeInUse {
        node: NodeId,
        /// The remaining use and its remedy.
        reason: String,
    },
    /// The volume is in use.
    #[error("{}", text!(VolumeInUse, volume, vms))]
    VolumeInUse {
        volume: Name,
        /// The VMs with disks on the volume.
        vms: String,
    },
    /// The drain is not in the state that the command needs.
    #[error("{}", text!(WrongDrainState, node, is, hint))]
    DrainState {
        node: NodeId,
        /// The current state.
        is: String,
        hint: String,
    },
    /// A placement rule forbids it.
    #[error("{}", text!(RuleForbids, rule, vm, node))]
    RuleForbids { rule: Name, vm: VmId, node: NodeId },
    /// The storage cannot fence the lost owner.
    #[error("{}", text!(NoFence, vm))]
    NoFence { vm: VmId },
    /// The VM's disks are exported.
    #[error("{}", text!(DisksExported, vm))]
    Exported { vm: VmId },
    /// Snapshots prevent the disks from moving.
    #[error("{}", text!(SnapshotsCannotMigrate, vm))]
    HasSnapshots { vm: VmId },
    /// The fencing token counter is exhausted.
    #[error("{}", text!(TokensUsedUp))]
    TokensUsedUp,
    /// Certificates and tokens.
    #[error(transparent)]
    Trust(TrustRefusal),
    /// Older nodes could not read it.
    #[error("{}", text!(LevelTooLow, needs, level))]
    TooNew {
        /// The command's level.
        needs: u32,
        /// The cluster's level.
        level: u32,
    },
    /// A node cannot work at the cluster's level.
    #[error("{}", text!(NodeTooOld, node, level))]
    TooOld { node: NodeId, level: u32 },
    /// The id was used for something else.
    #[error("{}", text!(RequestTaken, request = request.0))]
    RequestTaken { request: RequestId },
    /// A text or list is too long, or another bound was passed.
    #[error("{}", text!(LimitExceeded, max, what))]
    TooLarge { what: String, max: u64 },
    /// A pairing, a shared volume or a move between clusters does not allow it.
    #[error("{}", text!(RemoteRefused, problem))]
    Remote { problem: String },
    /// A move between clusters has to wait for something that passes by itself.
    #[error("{}", text!(RemoteRefused, problem))]
    RemoteBusy { problem: String },
    /// The change would exceed a tag's quota.
    #[error("{}", text!(QuotaRefused, problem))]
    Quota { problem: String },
}
