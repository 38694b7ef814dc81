//! Defines the records of paired clusters, shared volumes and unfinished moves; see [`crate::remote`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::disks::Disk;
use super::identity::VmUuid;
use super::snapshots::SnapshotKind;
use super::vm_spec::Vm;
use crate::ids::{DiskId, MigrationId, Name, NodeId, Token, VmId, VolumeId};
use crate::replicated::trust::Sha256;

/// Everything that concerns other clusters. Clusters are identified by their IDs, which outlast a pairing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remotes {
    /// The paired clusters, by their local names.
    pub peers: BTreeMap<Name, Peer>,
    /// Pairing tokens, by the name that the other cluster will have.
    pub invitations: BTreeMap<Name, Invitation>,
    /// Outgoing moves whose decision is not acknowledged yet.
    pub exports: BTreeMap<MigrationId, Export>,
    /// Incoming moves whose decision is not known yet.
    pub imports: BTreeMap<MigrationId, Import>,
    /// Volumes that other clusters use too.
    pub shares: BTreeMap<VolumeId, Share>,
    /// The VMs that came from another cluster.
    pub origins: BTreeMap<VmId, Origin>,
    /// Drains that send their VMs to another cluster.
    pub drains: BTreeMap<NodeId, RemoteDrain>,
    /// After a recovery, the VMs that may have left since the recovered state, with the tokens that they had in it.
    pub unconfirmed: BTreeMap<VmId, Token>,
    /// The time of the latest recovery, which makes log indices ambiguous.
    pub epoch: u64,
}

impl Remotes {
    /// The paired cluster with this ID.
    pub fn peer(&self, cluster: &str) -> Option<(&Name, &Peer)> {
        let mut peers = self.peers.iter();
        peers.find(|(_, peer)| peer.identity.id == cluster)
    }

    /// A cluster's local name, or its ID if it is not paired.
    pub fn label(&self, cluster: &str) -> String {
        let name = self.peer(cluster).map(|(name, _)| name.as_str());
        name.unwrap_or(cluster).to_owned()
    }

    /// The export that this cluster knows as `key`, if it goes to `cluster`.
    pub fn export(&self, cluster: &str, key: MoveKey) -> Option<&Export> {
        let export = self.exports.get(&key.migration);
        export.filter(|export| export.key == key && export.target.cluster == cluster)
    }

    /// Whether an export began before the latest recovery, so that lost entries may have continued it.
    pub(crate) fn is_recovered(&self, export: &Export) -> bool {
        export.key.epoch != self.epoch
    }

    /// The import that `cluster` knows as `key`.
    pub fn import(&self, cluster: &str, key: MoveKey) -> Option<(MigrationId, &Import)> {
        let mut imports = self.imports.iter();
        let found = imports.find(|(_, import)| import.key == key && import.cluster == cluster);
        found.map(|(id, import)| (*id, import))
    }

    /// The import of a VM. Both are numbered by the entry that prepared it.
    pub fn import_of(&self, vm: VmId) -> Option<&Import> {
        self.imports.get(&MigrationId(vm.0))
    }

    /// Whether the other cluster's part of this migration is still outstanding.
    pub fn is_unfinished(&self, migration: MigrationId) -> bool {
        self.exports.contains_key(&migration) || self.imports.contains_key(&migration)
    }

    /// Returns the reason that an unfinished move is stalled.
    pub fn obstacle(&self, migration: MigrationId) -> Option<&str> {
        let export = self.exports.get(&migration).map(|it| &it.obstacle);
        let import = self.imports.get(&migration).map(|it| &it.obstacle);
        export.or(import)?.as_deref()
    }
}

/// A paired cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// The peer's latest description of itself.
    pub identity: ClusterIdentity,
    /// The resources that the peer's VMs may use here.
    pub allowance: Allowance,
    /// The keys of nodes that it has removed, whose certificates may still be valid.
    pub revoked_keys: VecDeque<Sha256>,
    /// The outcomes of its latest moves to this cluster.
    pub receipts: VecDeque<Receipt>,
    /// Whether it has yet to say which VMs it has received, after a recovery of this cluster.
    pub must_ask: bool,
}

impl Peer {
    /// The outcome of one of its moves, if that is still recorded.
    pub fn receipt(&self, key: MoveKey) -> Option<&Receipt> {
        self.receipts.iter().find(|receipt| receipt.key == key)
    }
}

/// The addresses and certificates of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// A UUID.
    pub id: String,
    /// The name that it gave itself.
    pub name: Name,
    /// The root certificates, as PEM.
    pub roots: Vec<String>,
    pub nodes: Vec<PeerNode>,
}

/// A node of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNode {
    /// `host:port`.
    pub address: String,
    /// The hash of its public key, which survives a CA rotation.
    pub key: Option<Sha256>,
    /// Whether it may write to its cluster's log on another's behalf.
    pub is_voter: bool,
}

/// The resources that a peer's VMs may use. Without a volume, the peer can send no VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// Volumes for their disks.
    pub volumes: BTreeSet<Name>,
    /// Networks or bridges; `NAME:VLAN` for a NIC that sets its own VLAN.
    pub networks: BTreeSet<String>,
    /// Host directories with files that their specifications may name, such as kernels.
    pub directories: BTreeSet<String>,
    /// The limit on total memory.
    pub memory_mib: Option<u64>,
    /// The limit on total vCPUs.
    pub vcpus: Option<u64>,
    /// The limit on total disk size.
    pub storage_bytes: Option<u64>,
}

/// A pairing token that this cluster has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The hash of its secret.
    pub secret_hash: Sha256,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    pub allowance: Allowance,
    /// The cluster that has used it, and may repeat its request.
    pub used_by: Option<String>,
}

/// Identifies a move among those of its source cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MoveKey {
    /// The source's [`Remotes::epoch`].
    pub epoch: u64,
    /// The source's migration.
    pub migration: MigrationId,
}

/// The outcome of an incoming move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub key: MoveKey,
    /// The VM and its token on arrival; `None` if it was discarded.
    pub arrived: Option<(VmUuid, Token)>,
    /// Whether the VM has since gone back to the cluster that sent it.
    pub returned: bool,
}

/// A VM's destination, and the mapping of its resources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The destination cluster.
    pub cluster: String,
    /// The destination node; `None` lets the destination choose.
    pub node: Option<Name>,
    /// The VM's new name.
    pub name: Option<Name>,
    /// Whether disks outside shared volumes are copied even if they have no mapping.
    pub with_storage: bool,
    /// The destination's volume for each of the source's.
    pub volumes: BTreeMap<Name, Name>,
    /// The destination's volume for all others.
    pub default_volume: Option<Name>,
    /// The destination's network for each of the source's. Others keep their names.
    pub networks: BTreeMap<String, String>,
    /// Whether the destination refuses a VM that lowers its failure tolerance, even if its policy is only to warn.
    pub keeps_reserve: bool,
}

/// The source's record of a move.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Export {
    pub key: MoveKey,
    pub target: Target,
    /// The decision, if there is one.
    pub state: ExportState,
    /// The volumes whose files are copied. Files on the others change their owner in place.
    pub copied: BTreeSet<VolumeId>,
    /// The progress of a stopped VM's copy.
    pub copied_bytes: u64,
    /// The reason that the decision cannot be delivered.
    pub obstacle: Option<String>,
}

impl Export {
    /// The VM's last record, if the move is committed.
    pub(crate) fn record(&self) -> Option<&Vm> {
        match &self.state {
            ExportState::Committed { vm, .. } => Some(vm),
            ExportState::Open | ExportState::Aborted => None,
        }
    }

    /// The UUID that identifies the VM of a committed move in every cluster. `source` is this cluster's ID.
    pub(crate) fn global_uuid(&self, source: &str) -> Option<VmUuid> {
        let ExportState::Committed { vm, origin, .. } = &self.state else {
            return None;
        };
        let birth = origin.as_ref().map_or(source, |it| &it.birth.cluster);
        Some(vm.uuid().qualified(birth))
    }

    /// The VM as its source's monitor sends it: the disks that are copied count as not made, and change trackers stay behind.
    pub(crate) fn as_sent(&self, vm: &Vm) -> Vm {
        let mut sent = vm.clone();
        sent.snapshots
            .retain(|it| it.keeps == SnapshotKind::Contents);
        for disk in &mut sent.disks {
            disk.made &= !self.copied.contains(&disk.volume);
        }
        sent
    }

    /// The files of a committed VM that the destination does not use.
    pub(crate) fn files_left<'v>(&'v self, vm: &'v Vm) -> impl Iterator<Item = &'v Disk> {
        let trackers = vm
            .snapshots
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Changes);
        let is_tracker = move |file: &Disk| trackers.clone().any(|it| it.files.contains(file));
        let files = vm.files();
        files.filter(move |it| self.copied.contains(&it.volume) || !it.made || is_tracker(it))
    }
}

/// The decision on a move.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExportState {
    /// Undecided.
    Open,
    /// The VM stays.
    Aborted,
    /// The VM belongs to the destination.
    Committed {
        /// The VM's token on the destination.
        token: Token,
        /// The VM's last record, for deleting its files or taking it back.
        vm: Box<Vm>,
        /// Set if the VM had come from another cluster.
        origin: Option<Origin>,
    },
}

/// The destination's record of a prepared move. Its VM is in the state already, without an owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Import {
    /// The source cluster.
    pub cluster: String,
    pub key: MoveKey,
    /// The VM's token on the source.
    pub expects: Token,
    /// The VM's token in this cluster.
    pub reserved: Token,
    /// The source's volumes whose files are copied.
    pub copied: BTreeSet<VolumeId>,
    /// For each file that is copied, the source's file.
    pub sources: BTreeMap<DiskId, DiskId>,
    /// Whether all data is known to have arrived. A live move records this only if the source cannot be reached.
    pub is_complete: bool,
    /// Whether this record is from a recovered log, so that the VM may have run here since.
    pub is_recovered: bool,
    /// The reason that the decision cannot be obtained.
    pub obstacle: Option<String>,
}

/// The end of a migration that is in another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteEnd {
    /// That cluster's ID.
    pub cluster: String,
    pub key: MoveKey,
    /// The node there; `None` until the destination has chosen it.
    pub node: Option<Name>,
    /// That node's address.
    pub address: String,
    /// The VM's name in this cluster.
    pub vm: Name,
    /// Whether the VM is running.
    pub is_live: bool,
    /// Whether both nodes are on one host, and share a clock.
    pub is_same_host: bool,
}

/// The cluster that created a VM, and its number there. The guest sees serial numbers that are derived from these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Birth {
    /// The cluster's ID.
    pub cluster: String,
    /// The VM's ID.
    pub vm: VmId,
}

/// The provenance of a VM that came from another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster that sent it, whose allowance it counts against.
    pub cluster: String,
    /// The VM's token on arrival.
    pub token: Token,
    pub birth: Birth,
}

/// A volume that several clusters use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Share {
    /// This cluster owns the volume, and the listed clusters may add it.
    Lent(BTreeSet<String>),
    /// Another cluster owns the volume.
    Borrowed(VolumeOwner),
}

/// The cluster that a volume is marked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOwner {
    /// The cluster's ID.
    pub cluster: String,
    /// The uid that owns every disk file on the volume.
    pub broker_uid: u32,
}

/// A drain's destination in another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteDrain {
    pub target: Target,
}
