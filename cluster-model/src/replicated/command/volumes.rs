//! Defines the changes of a volume, and of the records of its files, that need level 5.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, Name, NodeId, SnapshotId, Token, VmId};
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{
    FoundReplica, FoundSnapshots, ImageFault, ImageKind, NooutFlag, Snapshot, StoredReplica,
    VolumeRisks, VolumeServers,
};
use crate::replicated::trust::Sha256;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeChange {
    /// Replaces the nodes that reach the volume. An empty set means all.
    SetNodes { nodes: BTreeSet<NodeId> },
    /// Replaces the nodes that serve a volume other than an RBD pool.
    SetServers { nodes: BTreeSet<NodeId> },
    /// Declares whether the volume's write cache survives a power failure.
    SetCache { is_protected: bool },
    /// Declares whether the volume compresses or deduplicates data.
    SetCompression { compresses: bool },
    /// Reports the result of a test of the volume's flushes, encryption and guest access.
    RisksTested { risks: VolumeRisks },
    /// Reports where the daemons of an RBD pool run.
    CephFound { servers: VolumeServers },
    /// Records a flag before Baton sets it, or forgets it after Baton has cleared it.
    Noout { flag: NooutFlag, set: bool },
    /// Registers a file as the image that its record describes.
    AdoptImage {
        name: Name,
        kind: ImageKind,
        path: String,
        size_bytes: u64,
        token: Token,
        checksum: Sha256,
    },
    /// Reports the condition of the image whose file has that token.
    ImageChecked {
        token: Token,
        fault: Option<ImageFault>,
    },
    /// Declares a disk file complete, although its block map is lost.
    ForgetMap { disk: String },
    /// Reports a recovered VM's snapshots, before the volume's comparison.
    SnapshotsFound {
        vm: VmId,
        /// The last entry that the node had applied before it read the volume.
        as_of: LogIndex,
        found: FoundSnapshots,
    },
    /// The same for its replica.
    ReplicaFound {
        vm: VmId,
        as_of: LogIndex,
        found: FoundReplica,
    },
    /// Creates a VM from kept files, with the snapshots that were found beside them.
    RecoverVm {
        vm: Box<NewVm>,
        snapshots: Vec<Snapshot>,
        reverts_to: Option<SnapshotId>,
        revert_begun: bool,
        resumes_from: Option<SnapshotId>,
        /// Whether its snapshots follow in reports, as after a restore.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        awaits_reports: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replica: Option<Box<StoredReplica>>,
    },
}
