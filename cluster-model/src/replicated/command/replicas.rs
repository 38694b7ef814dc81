//! Defines the commands of replicas; see [`crate::replica`]. All of them need level 5 or later.

use serde::{Deserialize, Serialize};

use super::Command;
use super::remote::Offer;
use crate::ids::{LogIndex, NodeId, SnapshotId, Token, VmId, VolumeId};
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::remotes::Target;
use crate::replicated::state::replicas::{
    PassId, PassMethod, PassPosition, PointRetention, ReplicaId, ReplicaOptions, ReplicaReport,
    SiteRole,
};

/// A change to one or several replicas. One that lists VMs changes all or none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaCommand {
    /// Starts to replicate VMs.
    Create {
        vms: Vec<(VmId, ReplicaId)>,
        target: Target,
        options: ReplicaOptions,
        allows_stop: bool,
    },
    /// Changes settings. `None` leaves one unchanged.
    Set {
        vms: Vec<VmId>,
        change: ReplicaChange,
    },
    /// Ends the replication. The VM stays, with its points as snapshots, unless it is a replica without any.
    Delete { vms: Vec<VmId> },
    /// Clones a point.
    Test {
        vm: VmId,
        point: SnapshotId,
        target: Box<NewVm>,
    },
    /// Requests a switch.
    Switch { vms: Vec<VmId> },
    /// Withdraws the switches that include these VMs, and starts the guests again.
    CancelSwitch { vms: Vec<VmId> },
    /// Makes replicas the primaries, and starts them from these points; `None` stands for the newest.
    FailOver {
        vms: Vec<(VmId, Option<SnapshotId>)>,
    },
    /// Requests an immediate verification of all disks.
    Verify { vms: Vec<VmId> },
    /// Records the result of a slice with this base, in the round that began at that time.
    Compared {
        vm: VmId,
        base: PassId,
        began_at_ms: u64,
        outcome: SliceOutcome,
    },
    /// Stops the next VMs of a switch, or commits it.
    AdvanceSwitch { group: LogIndex },
    /// Records the other cluster's news.
    Heard {
        cluster: String,
        reports: Vec<ReplicaReport>,
        /// The replicas that it no longer has.
        missing: Vec<ReplicaId>,
    },
    /// Creates the copy of another cluster's VM.
    Accept {
        cluster: String,
        id: ReplicaId,
        offer: Box<Offer>,
    },
    /// Gives a replica the primary's definition.
    Define { vm: VmId, offer: Box<Offer> },
    /// Records the start of an incoming pass.
    Begin {
        vm: VmId,
        term: u64,
        pass: PassId,
        method: PassMethod,
        /// The time since the primary's snapshot.
        age_ms: u64,
        quiesced: Option<bool>,
    },
    /// A report of the node that works on a VM's replica.
    Step {
        vm: VmId,
        node: NodeId,
        step: ReplicaStep,
    },
}

/// The result of comparing a slice of the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SliceOutcome {
    /// The disks are equal up to this position.
    Equal(PassPosition),
    /// They are equal up to the end of the last one.
    Complete,
    Differs,
}

/// A partial update of a replica's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    pub every_s: Option<u32>,
    pub quiesce: Option<bool>,
    pub bandwidth_max_bytes_s: Option<u64>,
    pub keep: Option<u32>,
    pub keep_every_s: Option<u32>,
    pub space_bytes: Option<u64>,
    pub allows_stop: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_every_s: Option<u32>,
}

/// A node's report. `token` is the one that its claim took.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaStep {
    /// The volume has this revision of the role.
    Recorded { revision: u64, volume: VolumeId },
    /// After a recovery, the volume has this role.
    Restored { role: Option<SiteRole> },
    /// Takes a token for a stopped VM's files. It exceeds `above`, which was found on one.
    Claim {
        expects: Token,
        above: Option<Token>,
    },
    /// The files are claimed and settled, and those of the snapshots up to `until` exist.
    Ready { token: Token, until: LogIndex },
    /// Starts a pass and its change tracker.
    Track { pass: PassId },
    /// Requests the pass's snapshot.
    Capture { pass: PassId },
    /// Requests such a snapshot outside a pass, so that the trackers can be read exactly.
    CaptureTrackers { pass: PassId },
    /// Deletes that snapshot.
    Release { pass: PassId },
    /// Reports the progress of a long pass.
    Progress { pass: PassId, done_permille: u16 },
    /// The receiver has completed the pass; with a point of this time, if there is one.
    Sent {
        pass: PassId,
        point_at_ms: Option<u64>,
    },
    /// Nothing has been delivered for a while, for this reason.
    Stalled { problem: String },
    /// Another program has written to the replica's disks since this pass.
    Altered { base: PassId },
    /// The incoming pass that began at `since` has reached this position.
    Written {
        token: Token,
        since: LogIndex,
        position: PassPosition,
        is_exact: bool,
    },
}

impl From<ReplicaCommand> for Command {
    fn from(command: ReplicaCommand) -> Command {
        Command::Replica(Box::new(command))
    }
}

impl ReplicaChange {
    /// Whether it changes a setting that only the primary has.
    pub(crate) fn has_options(&self) -> bool {
        self.every_s.is_some()
            || self.quiesce.is_some()
            || self.bandwidth_max_bytes_s.is_some()
            || self.verify_every_s.is_some()
    }

    /// Returns `old` with the change applied.
    pub fn options(&self, old: ReplicaOptions) -> ReplicaOptions {
        ReplicaOptions {
            every_s: self.every_s.unwrap_or(old.every_s),
            quiesce: self.quiesce.unwrap_or(old.quiesce),
            bandwidth_max_bytes_s: (self.bandwidth_max_bytes_s)
                .unwrap_or(old.bandwidth_max_bytes_s),
            verify_every_s: self.verify_every_s.or(old.verify_every_s),
        }
    }

    pub(crate) fn retention(&self, old: PointRetention) -> PointRetention {
        PointRetention {
            count: self.keep.unwrap_or(old.count),
            every_s: self.keep_every_s.unwrap_or(old.every_s),
            space_bytes: self.space_bytes.unwrap_or(old.space_bytes),
        }
    }
}

impl ReplicaCommand {
    /// The existing VMs that the command names.
    pub(crate) fn vms(&self) -> Vec<VmId> {
        match self {
            ReplicaCommand::Create { vms, .. } => vms.iter().map(|it| it.0).collect(),
            ReplicaCommand::FailOver { vms } => vms.iter().map(|it| it.0).collect(),
            ReplicaCommand::Set { vms, .. }
            | ReplicaCommand::Delete { vms }
            | ReplicaCommand::Switch { vms }
            | ReplicaCommand::Verify { vms }
            | ReplicaCommand::CancelSwitch { vms } => vms.clone(),
            ReplicaCommand::Test { vm, .. }
            | ReplicaCommand::Define { vm, .. }
            | ReplicaCommand::Begin { vm, .. }
            | ReplicaCommand::Compared { vm, .. }
            | ReplicaCommand::Step { vm, .. } => vec![*vm],
            ReplicaCommand::AdvanceSwitch { .. }
            | ReplicaCommand::Heard { .. }
            | ReplicaCommand::Accept { .. } => Vec::new(),
        }
    }

    /// The VM, if the command names exactly one.
    pub(crate) fn only_vm(&self) -> Option<VmId> {
        <[VmId; 1]>::try_from(self.vms()).ok().map(|[vm]| vm)
    }
}
