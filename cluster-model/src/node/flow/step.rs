//! Defines the interface between a flow (the steps of a node agent's action) and the executor that performs its I/O, in
//! `clusterd` or the simulation. A `nonce` identifies a monitor process, and a `token` is a fencing token.

use std::sync::Arc;

use super::op::Nonce;
use crate::ids::{MigrationId, NodeId, SnapshotId, Token, VmId};
use crate::node::agent::{Ended, MonitorView};
use crate::node::permit::RunPermit;
use crate::ownership::settle::Settle;
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Device, MigrationOptions};

/// The node's state at the time of a call. **Read the lease before the state**: a read of the log is valid only for the
/// lease that was held before it.
#[derive(Clone, Debug)]
pub struct FlowContext {
    /// The end of the lease held now, absolute, ns on the clock of `now_ns`.
    pub lease_deadline_ns: u64,
    /// The newest state applied here.
    pub state: Arc<ClusterState>,
    /// The last reported status of the VM's monitors.
    pub monitors: Vec<MonitorView>,
    /// The time on `CLOCK_BOOTTIME`.
    pub now_ns: u64,
}

impl FlowContext {
    pub(super) fn monitor(&self, Nonce(nonce): Nonce) -> Option<&MonitorView> {
        self.monitors.iter().find(|monitor| monitor.nonce == nonce)
    }

    pub(super) fn under(&self, token: Token) -> Option<&MonitorView> {
        self.monitors.iter().find(|monitor| monitor.token == token)
    }
}

/// A request to the executor, which answers it exactly once.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Ensure that the storage broker is running. Answer: [`Answer::Done`].
    EnsureBroker,
    /// Create the VM's disk files under `token`. Answer: [`Answer::Done`].
    MakeDisks {
        vm: VmId,
        token: Token,
        /// If set, create only the files that this migration adds.
        incoming: Option<MigrationId>,
    },
    /// Propose a command of this node's own and wait until its entry is applied here. Answer: [`Answer::Done`].
    Propose(Box<Command>),
    /// Set `token` on each of the VM's files, once. Answer: [`Answer::Done`] when all have acknowledged.
    Claim {
        vm: VmId,
        token: Token,
        /// If set, claim the files that the VM will have after this migration.
        incoming: Option<MigrationId>,
    },
    /// Wait. Answer: [`Answer::Done`].
    Wait { ns: u64, why: WaitReason },
    /// Check that the storage responds for every file, without changing any. Answer: [`Answer::Done`] or
    /// [`Answer::Newest`].
    LookAtDisks { vm: VmId },
    /// Verify that every file still has `token`, and flush the server's cache. Answer: [`Answer::Done`].
    VerifyAndCommit { vm: VmId, token: Token },
    /// Revert the next part of the disks to the snapshot. Answer: [`Answer::Done`] when finished, otherwise
    /// [`Answer::RevertFrom`].
    Revert {
        vm: VmId,
        token: Token,
        from: DiskPosition,
        /// The lease deadline. Nothing may be written after it, unless the lease is renewed before.
        deadline_ns: u64,
    },
    /// Free the space of what the VM's [merge](Vm::merge) has copied, and copy more. Answer: [`Answer::Remaining`].
    Merge {
        vm: VmId,
        /// The lease deadline. Nothing may be written after it, unless the lease is renewed before.
        deadline_ns: u64,
    },
    /// Claim the VM's [`ClusterState::files_to_seal`]. Answer: [`Answer::Done`].
    ClaimRetired {
        vm: VmId,
        /// The VM's token, which no node holds.
        token: Token,
    },
    /// As [`Step::VerifyAndCommit`], for the same files. Answer: [`Answer::Done`].
    CommitRetired {
        vm: VmId,
        /// The claimed token.
        token: Token,
    },
    /// Set the snapshots that receive old data before it is overwritten, atomically for all disks. Answer:
    /// [`Answer::Done`].
    KeepSnapshots {
        nonce: u64,
        snapshots: Vec<SnapshotId>,
    },
    /// Send a monitor the power actions requested at the time of the decision. Answer: [`Answer::Done`].
    TellWishes { nonce: u64 },
    /// Create the file of a disk that is being hot-added. Answer: [`Answer::Done`].
    MakeNewDisk {
        vm: VmId,
        token: Token,
        device: Device,
    },
    /// Tell a monitor its VM's devices. Answer: [`Answer::Done`], or [`FailureKind::RefusedForGood`] if the monitor will
    /// never add the device that is being attached.
    SetDevices { nonce: u64 },
    /// Start copying the disks in a monitor, for a move in place. Answer: [`Answer::Done`] when it has begun.
    CopyDisks { nonce: u64, migration: MigrationId },
    /// Copies a stopped VM's files from another cluster, until they are on stable storage or the migration ends.
    FetchFiles { migration: MigrationId },
    /// Asks the source cluster to commit a move, and records its decision.
    AskCommit {
        migration: MigrationId,
        /// The token that the files were claimed with. [`Token::NONE`] asks for an abort instead.
        token: Token,
    },
    /// Start a monitor without waiting for it. Answer: [`Answer::Done`] at once.
    Build {
        vm: VmId,
        token: Token,
        /// The migration that it receives.
        incoming: Option<MigrationId>,
    },
    /// Wait for the monitor that is starting. Answer: [`Answer::Monitor`].
    Built,
    /// A linearizable read of the log, begun after this step was given. Answer: [`Answer::Confirmed`].
    Confirm,
    /// Give a monitor a token that is claimed and confirmed. Answer: [`Answer::Monitor`] with its new status.
    Rekey { nonce: u64, token: Token },
    /// Hand the permit to its monitor. Answer: [`Answer::Done`] when the guest runs.
    Run(RunPermit),
    /// Kill a monitor. Answer: [`Answer::Done`] when its process is gone.
    End { nonce: u64, why: String },
    /// Ask a monitor to stop its guest. Answer: [`Answer::Done`] once the request is delivered.
    Stop {
        nonce: u64,
        token: Token,
        /// Whether to abandon unwritten data.
        forced: bool,
    },
    /// Refresh the status of a monitor, if it responds. Answer: [`Answer::Done`] in any case.
    Refresh { nonce: u64 },
    /// Ask the destination whether its monitor is ready for this source. Answer: [`Answer::Ready`] or
    /// [`Answer::NotReady`].
    AskReady {
        to: NodeId,
        migration: MigrationId,
        /// The monitor that will send.
        nonce: u64,
    },
    /// Start the outgoing migration. Answer: [`Answer::Done`] when it has begun.
    Send {
        nonce: u64,
        migration: MigrationId,
        ready: Ready,
        options: MigrationOptions,
    },
    /// Cancel the outgoing migration. Answer: [`Answer::Done`].
    CancelSend { nonce: u64, migration: MigrationId },
    /// Combine both sides' measurements and propose them. Answer: [`Answer::Done`].
    Report { vm: VmId, migration: MigrationId },
}

/// A position on one of a VM's disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskPosition {
    /// The disk's number.
    pub disk: usize,
    /// The offset, bytes.
    pub offset: u64,
}

/// The reason for a [`Step::Wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Writes of the last owner that the storage server has already accepted.
    Settle(Settle),
    /// A guest is shutting down.
    Stop,
    /// The destination is preparing its monitor.
    Destination,
}

/// A destination whose monitor waits for this source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    pub addresses: Vec<String>,
    /// The fingerprint that authenticates the destination's channel.
    pub fingerprint: Vec<u8>,
}

/// The result of a step.
#[derive(Clone, Debug)]
pub enum Answer {
    /// No step has been issued yet.
    Begin,
    Done,
    /// A monitor's status.
    Monitor(MonitorView),
    /// The newest token on any of the VM's files.
    Newest {
        token: Token,
        /// The gap to the next token if this log never issued `token`. Random, because two clusters may check at once.
        apart: u32,
    },
    /// The revert continues here.
    RevertFrom(DiskPosition),
    /// The merge's progress on each disk; see [`crate::replicated::state::MergeStage::Copying`].
    Remaining(Vec<u64>),
    /// A quorum confirmed; the state, applied at least that far.
    Confirmed(Arc<ClusterState>),
    /// The destination waits for this source.
    Ready(Ready),
    /// The destination is not ready.
    NotReady {
        why: String,
        /// Whether the refusal is permanent.
        for_good: bool,
    },
    /// The step failed, or its outcome is unknown.
    Failed(Failure),
}

/// The failure of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    pub why: String,
}

/// The class of a failure, which determines the flow's reaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A file did not acknowledge the claim, or has another token. This token must not be used again.
    Burnt,
    /// The storage server refused permanently.
    RefusedForGood,
    /// The storage is unresponsive or temporarily unavailable. The VM is not known to be at fault.
    Storage,
    /// The log did not give the required answer. The VM is not known to be at fault.
    Log,
    /// A monitor, the broker or the host failed.
    Host,
    /// A file may now belong to another VM or cluster, which an administrator must resolve.
    NotItsDisks,
}

impl Failure {
    pub fn new(kind: FailureKind, why: impl std::fmt::Display) -> Failure {
        Failure {
            kind,
            why: why.to_string(),
        }
    }
}

/// A notice for the operator that is not a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// A guest ignored a stop request and was stopped by force, losing its unwritten data.
    DidNotStop { vm: VmId, waited_ns: u64 },
}

/// A flow's next request.
#[derive(Debug)]
pub enum Next {
    Do(Step),
    /// The flow has finished. The agent records `ended` after the pause.
    Over {
        ended: Ended,
        pause_ns: u64,
    },
}
