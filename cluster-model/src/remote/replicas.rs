//! Defines the messages about replicas; [`crate::replica::protocol`] handles them.

use serde::{Deserialize, Serialize};

use crate::ids::LogIndex;
use crate::replicated::command::remote::Offer;
use crate::replicated::command::replicas::SliceOutcome;
use crate::replicated::state::replicas::{
    PassId, PassMethod, PassPosition, ReplicaId, ReplicaReport, Verification,
};

/// A request about replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaRequest {
    /// Asks whether a VM could be replicated. The response is a placement.
    Check(Box<Offer>),
    /// Exchanges the reports on all replicas of the two clusters.
    Reports(Vec<ReplicaReport>),
    /// Begins or resumes a pass.
    Begin(Box<PassOffer>),
    /// Asks for the next slice to verify. The offer names no pass.
    Slice(Box<PassOffer>),
    /// Reports the result of a slice.
    Compared(SliceResult),
}

/// The primary's description of a pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PassOffer {
    pub replica: ReplicaId,
    pub term: u64,
    /// Whether the receiver may have to create its copy.
    pub is_new: bool,
    pub id: PassId,
    /// The earlier passes since which the primary knows the changes.
    pub bases: Vec<PassId>,
    /// The time since the snapshot.
    pub age_ms: u64,
    pub quiesced: Option<bool>,
    pub offer: Offer,
}

/// The answer to a [`ReplicaRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaResponse {
    Reports(Vec<ReplicaReport>),
    /// The pass needs another step, so the request should be repeated at once.
    Repeat,
    Plan(PassPlan),
    /// The pass is already complete.
    Complete {
        is_point: bool,
    },
    Slice(Box<SlicePlan>),
    /// The disks cannot be compared before another pass.
    NeedsPass,
    /// The result of a slice is recorded, or no longer matters.
    Noted,
}

/// The receiver's instructions for a pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PassPlan {
    /// The node that takes the blocks.
    pub address: String,
    /// Distinguishes this attempt from others of the same pass.
    pub since: LogIndex,
    pub method: PassMethod,
    /// The position from which to continue.
    pub position: PassPosition,
    /// For each of the replica's disks, the index of the primary's; `None` if it has no such disk any more.
    pub sources: Vec<Option<u32>>,
}

/// The receiver's instructions for a slice.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlicePlan {
    /// The node that reads the replica.
    pub address: String,
    /// The entry that this node must have applied.
    pub since: LogIndex,
    /// The blocks that the tracker of this pass lists may differ.
    pub base: PassId,
    pub verification: Verification,
    /// See [`PassPlan::sources`].
    pub sources: Vec<Option<u32>>,
}

/// The result of a [`SlicePlan`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct SliceResult {
    pub replica: ReplicaId,
    pub base: PassId,
    /// Identifies the round.
    pub began_at_ms: u64,
    pub outcome: SliceOutcome,
}
