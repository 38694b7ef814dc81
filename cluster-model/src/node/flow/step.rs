//! Defines the interface between a flow and its executor: steps, answers and failures.

use std::sync::Arc;

use crate::ids::{MigrationId, NodeId, SnapshotId, Token, VmId};
use crate::node::agent::{Ended, MonitorView};
use crate::node::permit::RunPermit;
use crate::ownership::settle::Settle;
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Device, MigrationOptions};

/// The flow's surroundings at the moment of a call. **The lease is read before the state**: what the log said is good
/// for the lease that was held before it was asked, and no longer.
#[derive(Clone, Debug)]
pub struct FlowContext {
    /// The end of the lease held now, absolute, ns on the clock of `now_ns`.
    pub lease_deadline_ns: u64,
    /// The newest state applied here.
    pub state: Arc<ClusterState>,
    /// The monitors of the flow's machine, as they last described themselves.
    pub monitors: Vec<MonitorView>,
    /// The host's clock that never stops, ns.
    pub now_ns: u64,
}

impl FlowContext {
    pub(super) fn monitor(&self, nonce: u64) -> Option<&MonitorView> {
        self.monitors.iter().find(|monitor| monitor.nonce == nonce)
    }

    pub(super) fn under(&self, token: Token) -> Option<&MonitorView> {
        self.monitors.iter().find(|monitor| monitor.token == token)
    }
}

/// What an executor must do. Each is answered once.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Have the storage broker run. Answer: [`Answer::Done`].
    EnsureBroker,
    /// Make the machine's disk files under `token`. Answer: [`Answer::Done`].
    MakeDisks {
        /// Whose.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// Those that the machine will have after that migration, and has not yet.
        incoming: Option<MigrationId>,
    },
    /// Propose a command of this node's own and wait until its entry is applied here. Answer: [`Answer::Done`].
    Propose(Box<Command>),
    /// Claim every file of the machine, each once. Answer: [`Answer::Done`] when every one acknowledged.
    Claim {
        /// Whose.
        vm: VmId,
        /// For which token.
        token: Token,
        /// Those that the machine will have after that migration.
        incoming: Option<MigrationId>,
    },
    /// Wait. Answer: [`Answer::Done`].
    Wait {
        /// How long, ns.
        ns: u64,
        /// What for.
        why: WaitReason,
    },
    /// See that the storage answers for every file of the machine; nothing is changed. Answer: [`Answer::Done`], or
    /// [`Answer::Newest`].
    LookAtDisks {
        /// Whose.
        vm: VmId,
    },
    /// See that every file still carries `token`, and have the server write down what it holds. Answer:
    /// [`Answer::Done`].
    VerifyAndCommit {
        /// Whose.
        vm: VmId,
        /// Which token.
        token: Token,
    },
    /// Put some more of the machine's disks back to what they were at the snapshot that it goes back to. Answer:
    /// [`Answer::Done`] when all is as it was, or else [`Answer::RevertFrom`].
    Revert {
        /// Whose.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// Where to continue.
        from: DiskPosition,
        /// The lease deadline. Nothing may be written after it, unless the lease is renewed before.
        deadline_ns: u64,
    },
    /// Free the space of what the VM's [merge](Vm::merge) has copied, and copy more. Answer: [`Answer::Remaining`].
    Merge {
        /// The VM.
        vm: VmId,
        /// The lease deadline. Nothing may be written after it, unless the lease is renewed before.
        deadline_ns: u64,
    },
    /// Claim the VM's [`ClusterState::files_to_seal`]. Answer: [`Answer::Done`].
    ClaimRetired {
        /// The VM.
        vm: VmId,
        /// Its token, which no node holds.
        token: Token,
    },
    /// As [`Step::VerifyAndCommit`], for the same files. Answer: [`Answer::Done`].
    CommitRetired {
        /// The VM.
        vm: VmId,
        /// The claimed token.
        token: Token,
    },
    /// Have a monitor keep up these snapshots, and no others: what it writes over goes there first, from one moment on for
    /// all disks. Answer: [`Answer::Done`].
    KeepSnapshots {
        /// Which monitor.
        nonce: u64,
        /// Which.
        snapshots: Vec<SnapshotId>,
    },
    /// Tell a monitor its machine's wishes, as they stood when this was decided. Answer: [`Answer::Done`].
    TellWishes {
        /// Which monitor.
        nonce: u64,
    },
    /// Create the file of a disk that is being hot-added. Answer: [`Answer::Done`].
    MakeNewDisk {
        /// The VM.
        vm: VmId,
        /// Its token.
        token: Token,
        /// The disk.
        device: Device,
    },
    /// Tell a monitor its VM's devices. Answer: [`Answer::Done`], or [`FailureKind::RefusedForGood`] if the monitor will
    /// never add the device that is being attached.
    SetDevices {
        /// The monitor.
        nonce: u64,
    },
    /// Have a monitor copy its disks for a move in place. Answer: [`Answer::Done`] when it has begun.
    CopyDisks {
        /// The monitor.
        nonce: u64,
        /// The migration.
        migration: MigrationId,
    },
    /// Copies a stopped VM's files from another cluster, until they are on stable storage or the migration ends.
    FetchFiles {
        /// The migration.
        migration: MigrationId,
    },
    /// Asks the source cluster to commit a move, and records its decision.
    AskCommit {
        /// The migration.
        migration: MigrationId,
        /// The token that the files were claimed with. [`Token::NONE`] asks for an abort instead.
        token: Token,
    },
    /// Begin to make a monitor; it is waited for later. Answer: [`Answer::Done`] at once.
    Build {
        /// Whose.
        vm: VmId,
        /// The token that it stands under.
        token: Token,
        /// The migration that it receives.
        incoming: Option<MigrationId>,
    },
    /// Wait for the monitor that was begun. Answer: [`Answer::Monitor`].
    Built,
    /// A linearizable read of the log, begun after this step was given. Answer: [`Answer::Confirmed`].
    Confirm,
    /// Give a monitor a token that is claimed and confirmed. Answer: [`Answer::Monitor`], as it then describes itself.
    Rekey {
        /// Which monitor.
        nonce: u64,
        /// Which token.
        token: Token,
    },
    /// Hand the permit to its monitor. Answer: [`Answer::Done`] when the guest runs.
    Run(RunPermit),
    /// End a monitor, whatever it does. Answer: [`Answer::Done`] when its process is gone.
    End {
        /// Which.
        nonce: u64,
        /// Why.
        why: String,
    },
    /// Ask a monitor to stop its guest. Answer: [`Answer::Done`] when it was told.
    Stop {
        /// Which monitor.
        nonce: u64,
        /// Its token.
        token: Token,
        /// Leave behind what is not on disk yet.
        forced: bool,
    },
    /// Refresh the status of a monitor, if it responds. Answer: [`Answer::Done`] in any case.
    Refresh {
        /// Which.
        nonce: u64,
    },
    /// Ask the destination whether its monitor is ready for this source. Answer: [`Answer::Ready`] or
    /// [`Answer::NotReady`].
    AskReady {
        /// Which node.
        to: NodeId,
        /// Which migration.
        migration: MigrationId,
        /// The monitor that will send.
        nonce: u64,
    },
    /// Have a monitor send its machine. Answer: [`Answer::Done`] when it has begun.
    Send {
        /// Which monitor.
        nonce: u64,
        /// Which migration.
        migration: MigrationId,
        /// Where to.
        ready: Ready,
        /// How.
        options: MigrationOptions,
    },
    /// Have a monitor end its sending. Answer: [`Answer::Done`].
    CancelSend {
        /// Which monitor.
        nonce: u64,
        /// Which migration.
        migration: MigrationId,
    },
    /// Put both sides' measurements together and propose them. Answer: [`Answer::Done`].
    Report {
        /// Whose.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
}

/// A position on one of a VM's disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskPosition {
    /// The disk's number.
    pub disk: usize,
    /// The offset, bytes.
    pub offset: u64,
}

/// What a flow waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Writes of the last owner that the storage server has let in already.
    Settle(Settle),
    /// A guest that stops.
    Stop,
    /// A destination that is being built.
    Destination,
}

/// A destination whose monitor waits for this source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// Where it listens.
    pub addresses: Vec<String>,
    /// What its channel shows.
    pub fingerprint: Vec<u8>,
}

/// What came of a step.
#[derive(Clone, Debug)]
pub enum Answer {
    /// None was given yet.
    Begin,
    /// It was done.
    Done,
    /// A monitor, as it describes itself.
    Monitor(MonitorView),
    /// The newest token that a file of the machine is under.
    Newest {
        /// This.
        token: Token,
        /// If the log never gave it, the next is to be so far above it: drawn, since two clusters may look at once.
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
        /// What it says.
        why: String,
        /// Whether it would say the same again.
        for_good: bool,
    },
    /// It was not done, or nobody knows.
    Failed(Failure),
}

/// Why a step was not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What follows from it.
    pub kind: FailureKind,
    /// For people.
    pub why: String,
}

/// What follows from a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A claim has no acknowledgement by every file, or a verified group was not the claimed one: the token is burnt.
    Burnt,
    /// The storage server refuses for good.
    RefusedForGood,
    /// The storage does not answer, or says that it cannot now: nothing is known to be wrong with the machine.
    Storage,
    /// The log did not answer, or not as needed: nothing is known to be wrong with the machine.
    Log,
    /// A monitor, the broker or the host could not do it.
    Host,
    /// A file may be another machine's by now: a person has to say whose.
    NotItsDisks,
}

impl Failure {
    /// A failure of that kind.
    pub fn new(kind: FailureKind, why: impl std::fmt::Display) -> Failure {
        Failure {
            kind,
            why: why.to_string(),
        }
    }
}

/// What an operator should hear of though nothing failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// A guest was asked to stop, did not, and is stopped: what it had not written is lost.
    DidNotStop {
        /// Which machine.
        vm: VmId,
        /// How long it was waited for, ns.
        waited_ns: u64,
    },
}

/// What a flow wants.
#[derive(Debug)]
pub enum Next {
    /// This.
    Do(Step),
    /// Nothing more: the agent takes `ended` in after a pause.
    Over {
        /// What came of the work.
        ended: Ended,
        /// The pause, ns.
        pause_ns: u64,
    },
}
