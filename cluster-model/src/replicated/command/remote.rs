//! Defines the commands for pairing and for moves between clusters, and the parts of messages that they record.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, Name, NodeId, SnapshotId, Token, VmId, VolumeId};
use crate::replicated::cpu::CpuFeatures;
use crate::replicated::settings::Transport;
use crate::replicated::state::remotes::{
    Allowance, Birth, ClusterIdentity, MoveKey, Target, VolumeOwner,
};
use crate::replicated::state::{
    Additions, CpuExtras, Disk, MigrationCause, MigrationOptions, Node, PeerPrimary, Snapshot,
    VmSpec, VmUuid, Volume,
};
use crate::replicated::trust::Sha256;

/// A change that concerns another cluster. `cluster` is always that cluster's ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(
    missing_docs,
    reason = "the fields have the meanings of the records' fields"
)]
pub enum RemoteCommand {
    /// Issues a pairing token.
    Invite {
        name: Name,
        secret_hash: Sha256,
        expires_at_ms: u64,
        allowance: Allowance,
    },
    /// Pairs with the cluster that has presented a pairing token.
    Accept {
        name: Name,
        secret_hash: Sha256,
        identity: ClusterIdentity,
    },
    /// Pairs with the cluster that has accepted its pairing token from this one.
    Pair {
        name: Name,
        identity: ClusterIdentity,
        allowance: Allowance,
    },
    /// Changes what a peer may use.
    Allow { name: Name, allowance: Allowance },
    /// Records a peer's current certificates and nodes.
    Update { identity: ClusterIdentity },
    /// Ends a pairing or revokes a pairing token. Without `force`, unfinished moves prevent this.
    Remove { name: Name, force: bool },
    /// Lets a peer add a volume, or ends that.
    Lend {
        volume: VolumeId,
        cluster: String,
        is_lent: bool,
    },
    /// Adds a volume that a peer has lent.
    Borrow { volume: Volume, owner: VolumeOwner },
    /// Drains a node to a peer.
    Drain {
        node: NodeId,
        reason: String,
        target: Target,
    },

    /// On the source: queues a move.
    Export {
        vm: VmId,
        target: Target,
        options: MigrationOptions,
        cause: MigrationCause,
    },
    /// On the source: records the destination's token and starts the migration.
    Reserve {
        migration: MigrationId,
        prepared: Prepared,
    },
    /// On the source: records how much of a stopped VM has been copied.
    Copied { migration: MigrationId, bytes: u64 },
    /// On the source: the cutover, unless an abort came first.
    Commit {
        cluster: String,
        key: MoveKey,
        token: Token,
    },
    /// On the source: the destination has recorded the decision.
    Forget { migration: MigrationId },
    /// On the source: the destination had discarded the VM without running it.
    TakeBack { migration: MigrationId },
    /// On a recovered source: a peer has listed the VMs that it received.
    Confirm {
        cluster: String,
        epoch: u64,
        received: Received,
    },

    /// On the destination: reserves capacity and a token.
    Prepare {
        cluster: String,
        offer: Box<Offer>,
        node: NodeId,
        ticket: String,
    },
    /// On the destination: all data has arrived.
    Complete { migration: MigrationId },
    /// On the destination: records the source's decision.
    Decide {
        cluster: String,
        key: MoveKey,
        decision: Decision,
    },
    /// On the destination: the source was recovered, and will not commit its earlier moves apart from those in `committed`.
    Abandon {
        cluster: String,
        epoch: u64,
        committed: BTreeSet<MoveKey>,
    },

    /// Records why an unfinished move cannot continue.
    Stall { migration: MigrationId, why: String },
    /// An administrator decides an unfinished move: this cluster keeps the VM, or gives it up.
    Resolve {
        migration: MigrationId,
        keep: bool,
        force: bool,
    },

    /// Removes a VM that another cluster has too, and deletes no file.
    ForgetVm { vm: VmId },
    /// Takes a VM from the cluster that acquired it with the token `above`.
    AcquireVm { vm: VmId, above: Token },
    /// Issues the token with which this cluster acquires the VMs of a lost one, whose records have tokens up to `above`.
    TakeOver { cluster: String, above: Token },
    /// Keeps an unknown file that the volume records as this cluster's since the token `since`.
    AdoptFile {
        volume: VolumeId,
        path: String,
        size_bytes: u64,
        token: Token,
        since: Token,
    },
    /// Forgets an unused file that the volume records as another cluster's.
    ForgetFile {
        volume: VolumeId,
        path: String,
        cluster: String,
    },
}

/// A VM as its source describes it. IDs are the source's, and the destination trusts none of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub key: MoveKey,
    /// The source's format level.
    pub level: u32,
    /// The newest token that the source has issued.
    pub last_token: Token,
    /// The VM's token.
    pub token: Token,
    pub target: Target,
    /// The transport that the source will ask for.
    pub transport: Option<Transport>,
    /// The node that runs the VM, or that reads its files.
    pub node: Node,
    /// Whether the VM is running.
    pub is_live: bool,
    /// The VM's name on the source.
    pub name: Name,
    pub birth: Birth,
    pub spec: VmSpec,
    /// The specification for the next start, if it differs.
    pub pending: Option<VmSpec>,
    /// The disks, including the NVRAM.
    pub disks: Vec<Disk>,
    /// The snapshots, without change trackers.
    pub snapshots: Vec<Snapshot>,
    /// The volumes that hold those files.
    pub volumes: BTreeMap<VolumeId, OfferedVolume>,
    /// The checksums of the CD and firmware images that it uses.
    pub images: BTreeMap<Name, Sha256>,
    /// See [`crate::Vm::cpu`].
    pub cpu: CpuFeatures,
    /// See [`crate::Vm::qemu_cpu`].
    pub qemu_cpu: Option<String>,
    /// See [`crate::Vm::qemu_cpu_extras`].
    pub qemu_cpu_extras: CpuExtras,
    /// See [`crate::Vm::generation`].
    pub generation: Option<Token>,
    /// See [`crate::Vm::reverts_to`].
    pub reverts_to: Option<SnapshotId>,
    /// See [`crate::Vm::resumes_from`].
    pub resumes_from: Option<SnapshotId>,
    /// Whether its guest is paused.
    pub paused: bool,
    /// The memory that its balloon leaves to the guest.
    pub balloon_mib: Option<u64>,
    /// The vCPUs and memory that were added to the running guest.
    #[serde(default, skip_serializing_if = "Additions::is_empty")]
    pub added: Additions,
    /// The space that its files use, as far as the source could measure it. The destination does not store this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub used_bytes: BTreeMap<crate::ids::DiskId, u64>,
}

/// A volume of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedVolume {
    pub name: Name,
    /// Set for a shared volume.
    pub shared_uuid: Option<String>,
}

/// The destination's answer to an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The VM's token in the offer that was accepted.
    pub expects: Token,
    /// Its token on the destination.
    pub reserved: Token,
    /// Authorizes the migration's channels.
    pub ticket: String,
    /// The destination node.
    pub node: Name,
    /// That node's address.
    pub address: String,
    /// The source's volumes whose files are copied.
    pub copied: BTreeSet<VolumeId>,
}

/// The source's decision on a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Decision {
    /// The VM belongs to the destination, under this token.
    Committed(Token),
    /// The VM stays, for this reason.
    Aborted(String),
    /// The source has no record of the move.
    Unknown,
}

/// The VMs that a cluster has received from a recovered peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// The VMs that have not gone back, with their tokens on arrival.
    pub vms: Vec<(VmUuid, Token)>,
    /// The newest token that the cluster has issued.
    pub last_token: Token,
    /// The replicated VMs that it may run; release 0.3.0 does not say. An entry with this list only holds those VMs,
    /// so that many can take several entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primaries: Option<Vec<PeerPrimary>>,
}
