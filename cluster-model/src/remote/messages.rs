//! Defines the requests between paired clusters, and their responses. Both travel as JSON.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ReplicaRequest, ReplicaResponse};
use crate::ids::{Name, Token};
use crate::replicated::command::remote::{Decision, Offer, Prepared, Received};
use crate::replicated::state::migration_summary::MigrationSummary;
use crate::replicated::state::remotes::{Allowance, ClusterIdentity, MoveKey};
use crate::replicated::state::{FenceClass, VmUuid};

/// Everything that a peer can ask of this cluster's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(
    missing_docs,
    reason = "the fields have the meanings of the commands' fields"
)]
pub enum Request {
    /// Asks for the cluster's identity and load.
    Status,
    /// Asks a destination what an offer would do.
    Check(Box<Offer>),
    /// Asks a destination to prepare an import.
    Offer(Box<Offer>),
    /// Tells a destination the decision.
    Decided { key: MoveKey, decision: Decision },
    /// Tells a destination that the source was recovered, and asks what it has received.
    Recovered {
        epoch: u64,
        committed: BTreeSet<MoveKey>,
    },
    /// Asks a source to commit a move.
    Commit { key: MoveKey, token: Token },
    /// Asks a source to abort a move, unless it is committed.
    Abort { key: MoveKey, reason: String },
    /// Tells a source how much of a stopped VM has been copied.
    Copied { key: MoveKey, bytes: u64 },
    /// Gives a source the measurements of a finished move.
    Report {
        key: MoveKey,
        summary: Box<MigrationSummary>,
    },
    /// See [`crate::replica::protocol`], which handles these.
    Replica(ReplicaRequest),
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// Answers [`Request::Status`].
    Status(Box<Status>),
    /// Answers [`Request::Check`].
    Placement(Placement),
    /// Answers [`Request::Offer`].
    Prepared(Prepared),
    /// Answers [`Request::Commit`] and [`Request::Abort`].
    Decision(Decision),
    /// Answers [`Request::Recovered`].
    Received(Received),
    /// Answers [`Request::Replica`].
    Replica(ReplicaResponse),
    /// The request is recorded.
    Acknowledged,
    /// The destination had discarded a committed move's VM, and never ran it.
    Discarded,
    /// The destination has no record of a committed move.
    Unknown,
    /// The request should be repeated later, for this reason.
    Busy(String),
    /// The request is refused, for this reason.
    Refused(String),
}

/// A cluster's description of itself for a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The data needed to reach and authenticate the cluster.
    pub identity: ClusterIdentity,
    /// The cluster's format level.
    pub level: u32,
    /// The cluster's capacity and usage.
    pub load: Load,
    /// The resources that the peer may use.
    pub allowance: Allowance,
    /// The volumes that the peer may add.
    pub lent: Vec<SharedVolume>,
    /// The UUIDs of the peer's volumes that this cluster has added.
    pub borrowed: BTreeSet<String>,
    /// The VMs that this cluster has kept, although the peer may have them on the same files.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub disputed: BTreeSet<VmUuid>,
}

/// The capacity and use of a cluster's nodes that accept VMs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The number of those nodes.
    pub nodes: u32,
    /// The VMs that run there.
    pub vms: u32,
    /// The memory for VMs.
    pub memory_mib: u64,
    /// The memory allocated to VMs.
    pub used_memory_mib: u64,
    /// The vCPUs that the nodes offer.
    pub vcpus: u64,
    /// The vCPUs allocated to VMs.
    pub used_vcpus: u64,
    /// The free memory that the asking peer may use.
    pub spare_memory_mib: u64,
}

/// A volume that a peer may add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedVolume {
    /// The name in the owning cluster.
    pub name: Name,
    pub uuid: String,
    /// The uid that owns its files.
    pub broker_uid: u32,
    /// `gid-token` stands for every class that stores tokens, because older peers cannot decode the others.
    pub fence: FenceClass,
    pub settle_ms: u32,
    /// The URL in the owning cluster.
    pub url: String,
    /// The CA of its server (PEM), if the owner requires TLS.
    pub tls_ca: Option<String>,
}

/// The planned placement of an offered VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub node: Name,
    /// The size of the disks that are copied.
    pub copied_bytes: u64,
    /// The mapping of each volume, network and image.
    pub mappings: Vec<String>,
    /// The differences that the move will cause.
    pub warnings: Vec<String>,
    /// Whether a backup schedule will select the VM. Release 0.3.0 does not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_backup_schedule: bool,
}
