//! Defines the record that each of two clusters keeps of a replicated VM; see [`crate::replica`].

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Definition;
use super::qemu_config::is_default;
use super::remotes::Target;
use crate::ids::{LogIndex, NodeId, Token, VolumeId};

/// Identifies a replica in both clusters. It is random, because a restored log repeats its indices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// Identifies a pass, its change tracker and its recovery point. It is random too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PassId(pub u64);

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One site's record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replica {
    pub id: ReplicaId,
    /// The other cluster, and its names for this cluster's volumes and networks.
    pub target: Target,
    /// Whether this cluster created the replica.
    pub is_first_site: bool,
    pub role: SiteRole,
    /// The revision of the role that a volume has.
    pub recorded: Option<(u64, VolumeId)>,
    /// Set by a recovery, after which the volume may have a newer role.
    pub must_read_role: bool,
    /// Whether the administrator lets the other cluster stop the VM here. A failover suspends that in [`Replica::role`].
    pub allows_stop: bool,
    pub options: ReplicaOptions,
    pub retention: PointRetention,
    /// The other cluster's latest report; `None` until it has its copy.
    pub peer: Option<PeerRole>,
    /// Whether the other cluster no longer has the replica.
    pub is_abandoned: bool,
    /// The reason that the sender delivers nothing.
    pub problem: Option<String>,
    pub switch: Option<PlannedSwitch>,
    /// Set on a replica that became one through its own switch.
    pub handover: Option<Handover>,
    /// The VM's token when this site became the primary.
    pub takeover: Option<Token>,
    pub sending: Sending,
    pub receiving: Receiving,
    /// At the primary, this is the replica's latest report.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verification: Verification,
    /// Whether both clusters are new enough to verify the replica.
    #[serde(default, skip_serializing_if = "is_default")]
    pub peer_verifies: bool,
    /// The definitions of the points that differ from the VM's present one.
    pub earlier: Vec<(BTreeSet<PassId>, Definition)>,
}

/// The part of the record that is also stored on the VM's volume, where it outlasts a restore of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRole {
    /// The first site is the primary in even terms, and the second in odd ones.
    pub term: u64,
    /// Whether this site, as the primary, follows a higher term.
    pub consents: bool,
    /// Grows with every change.
    pub revision: u64,
}

/// The primary's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaOptions {
    /// The interval between points.
    pub every_s: u32,
    /// Whether the guest agent freezes the file systems for each point.
    pub quiesce: bool,
    /// 0: no limit.
    pub bandwidth_max_bytes_s: u64,
    /// See [`ReplicaOptions::verify_period_s`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub verify_every_s: Option<u32>,
}

impl ReplicaOptions {
    /// The time within which the verification covers all disks.
    pub fn verify_period_s(&self) -> u32 {
        self.verify_every_s.unwrap_or(7 * 86_400)
    }
}

impl Default for ReplicaOptions {
    fn default() -> ReplicaOptions {
        ReplicaOptions {
            every_s: 300,
            quiesce: false,
            bandwidth_max_bytes_s: 0,
            verify_every_s: None,
        }
    }
}

/// The receiver's settings. Points expire by number, so neither silence nor a wrong clock can remove them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointRetention {
    /// The number of points that are kept besides the newest.
    pub count: u32,
    /// The shortest time between two of them, by the receiver's clock.
    pub every_s: u32,
    /// The space that the points may take in addition to the disks. 0: no limit.
    pub space_bytes: u64,
}

impl Default for PointRetention {
    fn default() -> PointRetention {
        PointRetention {
            count: 24,
            every_s: 3_600,
            space_bytes: 0,
        }
    }
}

/// The role that a site reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRole {
    pub term: u64,
    pub handover: Option<Handover>,
}

/// The outcome of a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The point that has every write.
    pub point: PassId,
    /// Whether the VM was running.
    pub starts: bool,
}

/// A switch that has not been committed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedSwitch {
    /// The entry that requested it. The VMs of one request change sides together.
    pub group: LogIndex,
    /// Whether the VM was running.
    pub starts: bool,
    /// The delivered point of the stopped VM.
    pub point: Option<PassId>,
}

/// The primary's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    pub pass: Option<OutgoingPass>,
    /// The start of the latest pass, in ms since the Unix epoch.
    pub began_at_ms: u64,
    /// The time of the newest point that the receiver has confirmed.
    pub point_at_ms: Option<u64>,
    /// Whether the latest pass made no point, so that the next is due at once.
    pub is_behind: bool,
}

/// A pass that the receiver has not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingPass {
    pub id: PassId,
    /// Whether its snapshot has been requested. A pass gets only one.
    pub is_captured: bool,
    /// Whether it began after the VM had stopped for a switch.
    pub is_final: bool,
    /// The part of the disks that is done, in thousandths. Only long passes report it.
    pub done_permille: u16,
}

/// The replica's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiving {
    pub pass: Option<IncomingPass>,
    /// The pass whose tracker at the primary lists every block in which the disks may differ.
    pub base: Option<PassId>,
    /// Whether nothing has been written to the disks.
    pub is_blank: bool,
    /// Set if the disks must become a point of this kind before anything overwrites them.
    pub must_keep: Option<PointKind>,
    /// The node that may write under the VM's token.
    pub writer: Option<NodeId>,
    /// A digest of the primary's definition that the VM has.
    pub digest: u64,
}

/// A pass that is being received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncomingPass {
    pub id: PassId,
    /// The entry that began it. The same pass can begin again with another method.
    pub since: LogIndex,
    pub method: PassMethod,
    /// The time of the primary's snapshot, by this cluster's clock.
    pub at_ms: u64,
    pub quiesced: Option<bool>,
    /// Everything before this is on stable storage.
    pub checkpoint: PassPosition,
    /// Whether every block so far came from the snapshot.
    pub is_exact: bool,
}

/// The way in which a pass finds the blocks to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PassMethod {
    /// All blocks that are not zero.
    Data,
    /// The blocks that the tracker of this pass lists.
    Changes(PassId),
    /// The blocks whose checksums differ.
    Comparison,
}

/// A position on the receiver's disks. The end is the start of the disk after the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PassPosition {
    pub disk: u32,
    pub offset: u64,
}

/// The progress and the results of the comparisons of both clusters' disks; see [`crate::replica::verification`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// The start of the round, by the replica's clock.
    #[serde(skip_serializing_if = "is_default")]
    pub began_at_ms: u64,
    /// The round has compared everything before this position on the primary's disks.
    #[serde(skip_serializing_if = "is_default")]
    pub position: PassPosition,
    /// The end of the last complete round or comparison.
    #[serde(skip_serializing_if = "is_default")]
    pub verified_at_ms: Option<u64>,
    /// Counts the requests for an immediate round, in either cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub requested: u32,
    /// The last of them that has a result.
    #[serde(skip_serializing_if = "is_default")]
    pub served: u32,
    /// Set until a later round finds no difference.
    #[serde(skip_serializing_if = "is_default")]
    pub mismatch: Option<Mismatch>,
}

impl Verification {
    /// Whether a user waits for the round.
    pub fn is_requested(&self) -> bool {
        self.requested > self.served
    }

    /// Whether no point has arrived since a mismatch.
    pub fn is_repairing(&self) -> bool {
        self.mismatch.is_some_and(|it| !it.is_repaired)
    }
}

/// A difference between the disks that no tracker lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mismatch {
    /// The time at which it was found.
    pub at_ms: u64,
    pub is_repaired: bool,
}

/// The purpose of a snapshot that belongs to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaSnapshot {
    /// Lists the blocks that were written since a pass began.
    Tracker(PassId),
    /// Preserves the disks while a pass reads them.
    Capture(PassId),
    /// A recovery point.
    Point {
        id: PassId,
        kind: PointKind,
        /// This cluster's time at its creation.
        created_at_ms: u64,
    },
}

/// Decides how long a point is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PointKind {
    /// Until the next point.
    Latest,
    /// According to the retention.
    Retained,
    /// A former primary's disks, until an administrator deletes the point.
    Unreplicated,
    /// The same for disks that may be inconsistent, which a failover uses only if there is no other point.
    Unverified,
}

/// A site's report on one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub id: ReplicaId,
    /// `None` until the volume has the role.
    pub role: Option<PeerRole>,
    pub options: ReplicaOptions,
    pub problem: Option<String>,
    /// `None` if the cluster is too old to verify. A primary reports only its requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verification: Option<Verification>,
}
