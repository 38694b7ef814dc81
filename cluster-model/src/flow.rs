//! What comes next: the node agent's procedures, as steps out and answers in.
//!
//! `decide` says *what* a node should do; a [`Flow`] says *how*, one step at a time, and an executor does what the
//! step says and comes back with what came of it. There are two executors of these very steps: `clusterd`, where a
//! step is a call to a storage broker, a monitor or the log, and the simulation, where it may besides be late, be
//! stopped in the middle, or never come back.
//!
//! ```text
//!             ┌────────────── answer ───────────────┐
//!             ▼                                     │
//!  Work ─► Flow::next ─► Step ─► executor ─► broker, monitor, log
//!             │   ▲
//!             │   └─ Seen: state, lease, monitors, clock, as they are at that moment
//!             └─► Over: what the agent takes in
//! ```
//! The steps of each act stand in `flow/program.rs`. A flow collects the proofs that a [`RunPermit`] needs and makes
//! it itself; nobody else can. Whatever a flow holds is lost with the process, and nothing depends on it.

mod program;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::agent::{Act, Ended, Learnt, MonitorPhase, MonitorView, Side, Work, permit_allowed};
use crate::command::{Command, ReleaseReason};
use crate::ids::{MigrationId, NodeId, SnapshotId, Token, VmId};
use crate::permit::{ClaimAck, Confirm, RunPermit};
use crate::safeguards::{Safeguard, Safeguards};
use crate::settle::Settle;
use crate::state::{ClusterState, MergeChange, Migration, MigrationOptions, Vm};

use program::Op;

/// A flow that failed pauses this long before its machine is decided anew, ns, doubling...
const PAUSE_FIRST_NS: u64 = 50_000_000;
/// ...up to this...
const PAUSE_MAX_NS: u64 = 2_000_000_000;
/// ...and up to this where each try costs a token: a server that answers and refuses does so for long.
const BURNT_PAUSE_MAX_NS: u64 = 30_000_000_000;
/// A guest that was asked to stop may take this long before it is stopped, ns.
pub const STOP_PATIENCE_NS: u64 = 20_000_000_000;
/// How often a stopping monitor is looked at, ns.
const STOP_LOOK_NS: u64 = 50_000_000;
/// How long the destination may take to have its monitor ready, ns: it reserves the machine's memory.
pub const READY_PATIENCE_NS: u64 = 30_000_000_000;
/// A destination that is not ready is asked again after this pause, ns.
const READY_PAUSE_NS: u64 = 10_000_000;

/// The flow's surroundings at the moment of a call. **The lease is read before the state**: what the log said is good
/// for the lease that was held before it was asked, and no longer.
#[derive(Clone, Debug)]
pub struct Seen {
    /// The end of the lease held now, absolute, ns on the clock of `now_ns`.
    pub lease_deadline_ns: u64,
    /// The newest state applied here.
    pub state: Arc<ClusterState>,
    /// The monitors of the flow's machine, as they last described themselves.
    pub monitors: Vec<MonitorView>,
    /// The host's clock that never stops, ns.
    pub now_ns: u64,
}

impl Seen {
    fn monitor(&self, nonce: u64) -> Option<&MonitorView> {
        self.monitors.iter().find(|monitor| monitor.nonce == nonce)
    }

    fn under(&self, token: Token) -> Option<&MonitorView> {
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
        why: Waits,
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
    /// Have a monitor describe itself anew, if it answers. Answer: [`Answer::Done`] in any case.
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
pub enum Waits {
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
    /// The merge's progress on each disk; see [`crate::state::MergeStage::Copying`].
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

/// One machine's work under way.
#[derive(Debug)]
pub struct Flow {
    me: NodeId,
    safeguards: Safeguards,
    work: Work,
    /// The state that the acts were decided in.
    state: Arc<ClusterState>,
    acts: VecDeque<Act>,
    act: Option<Act>,
    ops: VecDeque<Op>,
    /// What the last step was for.
    asked: Option<Op>,
    /// The present act's failure, while what it began is cleared away.
    failure: Option<Failure>,
    failures: Vec<(Act, Failure)>,
    remarks: Vec<Remark>,
    proofs: Proofs,
    failed: bool,
    /// A token was spent for nothing.
    burnt: bool,
    learnt: Vec<Learnt>,
}

/// What a flow has collected for its present act.
#[derive(Debug, Default)]
struct Proofs {
    claim: Option<ClaimAck>,
    confirm: Option<Confirm>,
    /// When the confirm was asked for, and the lease that was held then.
    confirm_begun: Option<(u64, u64)>,
    /// What the next token is to be above.
    above: Option<Token>,
    monitor: Option<MonitorView>,
    /// A monitor was begun and not waited for.
    building: bool,
    ready: Option<Ready>,
    /// Since when something is waited for.
    waits_since_ns: Option<u64>,
}

impl Flow {
    /// Work that was decided in `state` on node `me`.
    pub fn new(me: NodeId, work: Work, state: Arc<ClusterState>, safeguards: Safeguards) -> Flow {
        Flow {
            me,
            safeguards,
            acts: work.acts.iter().cloned().collect(),
            work,
            state,
            act: None,
            ops: VecDeque::new(),
            asked: None,
            failure: None,
            failures: Vec::new(),
            remarks: Vec::new(),
            proofs: Proofs::default(),
            failed: false,
            burnt: false,
            learnt: Vec::new(),
        }
    }

    /// The machine.
    pub fn vm(&self) -> VmId {
        self.work.vm
    }

    /// The act under way.
    pub fn act(&self) -> Option<&Act> {
        self.act.as_ref()
    }

    /// The state that the acts were decided in.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// The failures of acts since it was last asked, for the executor's log.
    pub fn take_failures(&mut self) -> Vec<(Act, Failure)> {
        std::mem::take(&mut self.failures)
    }

    /// What an operator should hear of, decided since it was last asked, for the executor's log.
    pub fn take_remarks(&mut self) -> Vec<Remark> {
        std::mem::take(&mut self.remarks)
    }

    /// Takes in what came of the last step, and says what comes next.
    pub fn next(&mut self, answer: Answer, seen: &Seen) -> Next {
        if let Some(op) = self.asked.take() {
            self.take_in(op, answer, seen);
        }
        loop {
            while let Some(op) = self.ops.pop_front() {
                match self.begin(op, seen) {
                    Begun::Step(step) => return Next::Do(step),
                    Begun::Done => {}
                    Begun::Failed(failure) => self.fail(failure),
                }
            }
            self.conclude();
            let Some(act) = self.acts.pop_front() else {
                return self.over();
            };
            self.proofs = Proofs::default();
            self.ops = self.program(&act).into();
            self.act = Some(act);
        }
    }

    fn machine(&self) -> Option<&Vm> {
        self.state.vms.get(&self.work.vm)
    }

    /// Begins an operation: it is a step, or it needs nobody.
    fn begin(&mut self, op: Op, seen: &Seen) -> Begun {
        let vm = self.work.vm;
        let step = match &op {
            Op::EnsureBroker => Step::EnsureBroker,
            Op::MakeDisks(token, incoming) => Step::MakeDisks {
                vm,
                token: *token,
                incoming: *incoming,
            },
            Op::Propose(command) => Step::Propose(command.clone()),
            Op::Claim(token, incoming) => Step::Claim {
                vm,
                token: *token,
                incoming: *incoming,
            },
            Op::Settle => match self.settle_time() {
                Some(settle) => Step::Wait {
                    ns: settle.ms.saturating_mul(1_000_000),
                    why: Waits::Settle(settle),
                },
                None => return Begun::log("the log knows no such machine"),
            },
            Op::VerifyAndCommit(token) => Step::VerifyAndCommit { vm, token: *token },
            Op::LookAtDisks => Step::LookAtDisks { vm },
            Op::Revert(token, from) => match self.write_deadline(seen) {
                Ok(deadline_ns) => Step::Revert {
                    vm,
                    token: *token,
                    from: *from,
                    deadline_ns,
                },
                Err(failure) => return Begun::Failed(failure),
            },
            Op::Merge(_) => match self.write_deadline(seen) {
                Ok(deadline_ns) => Step::Merge { vm, deadline_ns },
                Err(failure) => return Begun::Failed(failure),
            },
            Op::StillMerging(snapshot) => {
                if !self.is_still_merging(*snapshot) {
                    self.ops.clear();
                }
                return Begun::Done;
            }
            Op::ClaimRetired(token) => Step::ClaimRetired { vm, token: *token },
            Op::CommitRetired(token) => Step::CommitRetired { vm, token: *token },
            Op::TellWishes(nonce) => Step::TellWishes { nonce: *nonce },
            Op::SayKept(nonce, token, kept) => {
                if let Some(say) = self.say_kept(seen.monitor(*nonce), *token, kept) {
                    self.ops.push_front(say);
                }
                return Begun::Done;
            }
            Op::KeepMore(snapshots) => {
                let monitor = self.proofs.monitor.as_ref();
                let kept = monitor.map_or(&[][..], |monitor| &monitor.snapshots);
                if snapshots.iter().any(|wanted| !kept.contains(wanted)) {
                    self.ops.push_front(Op::KeepSnapshots(snapshots.clone()));
                }
                return Begun::Done;
            }
            Op::KeepSnapshots(snapshots) => match &self.proofs.monitor {
                Some(monitor) => Step::KeepSnapshots {
                    nonce: monitor.nonce,
                    snapshots: snapshots.clone(),
                },
                None => return Begun::host("it has no monitor to keep snapshots"),
            },
            Op::Build(token, incoming) => {
                self.proofs.building = true;
                Step::Build {
                    vm,
                    token: *token,
                    incoming: *incoming,
                }
            }
            Op::Built => Step::Built,
            Op::Confirm => {
                self.proofs.confirm_begun = Some((seen.now_ns, seen.lease_deadline_ns));
                Step::Confirm
            }
            Op::ConfirmByDecision => {
                // The mutant's: what was decided in is taken for what the log says now.
                let (state, now) = (self.state.clone(), seen.now_ns);
                self.proofs.confirm = Some(Confirm::read(state, now, seen.lease_deadline_ns));
                return Begun::Done;
            }
            Op::Allowed(token) => return self.allowed(*token),
            Op::FindMonitor(nonce) => return self.find_monitor(*nonce, seen),
            Op::ClaimOfOneThatRan => return self.claim_of_one_that_ran(),
            Op::ClaimByCutover(token) => return self.claim_by_cutover(*token, seen),
            Op::Rekey(token) => match &self.proofs.monitor {
                Some(monitor) if monitor.token == *token && self.is_after_cutover() => {
                    return Begun::Done;
                }
                Some(monitor) => Step::Rekey {
                    nonce: monitor.nonce,
                    token: *token,
                },
                None => return Begun::host("it has no monitor to re-key"),
            },
            Op::Run => match self.permit(seen) {
                Ok(permit) => Step::Run(permit),
                Err(failure) => return Begun::Failed(failure),
            },
            Op::LookAgain(nonce) => {
                let phase = seen.monitor(*nonce).map(|monitor| monitor.phase);
                if phase != Some(MonitorPhase::Ready) {
                    return Begun::Done;
                }
                self.ops.push_front(Op::UnlessItRuns(*nonce));
                Step::Refresh { nonce: *nonce }
            }
            Op::UnlessItRuns(nonce) => {
                let runs = seen.monitor(*nonce).is_some_and(|monitor| {
                    let record = seen.state.vms.get(&vm).map(|known| &known.ownership);
                    let mine = record.is_some_and(|record| {
                        record.owner == Some(self.me) && record.token == monitor.token
                    });
                    monitor.phase == MonitorPhase::Running && mine
                });
                if runs {
                    self.ops.clear();
                }
                return Begun::Done;
            }
            Op::End(nonce, why) => {
                if seen.monitor(*nonce).is_none() {
                    return Begun::Done;
                }
                Step::End {
                    nonce: *nonce,
                    why: why.clone(),
                }
            }
            Op::EndBuilt(why) => match &self.proofs.monitor {
                Some(monitor) => Step::End {
                    nonce: monitor.nonce,
                    why: (*why).to_owned(),
                },
                None => return Begun::Done,
            },
            Op::Stop(token, forced) => match seen.under(*token) {
                Some(monitor) => Step::Stop {
                    nonce: monitor.nonce,
                    token: *token,
                    forced: *forced,
                },
                None => return Begun::Done,
            },
            Op::AwaitStop(token) => return self.await_stop(*token, seen),
            Op::Refresh(token) => match seen.under(*token) {
                Some(monitor) => Step::Refresh {
                    nonce: monitor.nonce,
                },
                None => return Begun::Done,
            },
            Op::RefreshOne(nonce) => Step::Refresh { nonce: *nonce },
            Op::UnlessRunning(token, command) => {
                // What was decided rests on an older status.
                let runs = seen.under(*token).map(|monitor| monitor.phase);
                if runs == Some(MonitorPhase::Running) {
                    return Begun::Done;
                }
                let mut command = command.clone();
                if let Command::Rekey { above, .. } = &mut *command {
                    *above = self.proofs.above;
                }
                self.ops.push_front(Op::Propose(command));
                return Begun::Done;
            }
            Op::AskReady(migration) => return self.ask_ready(*migration, seen),
            Op::Send(migration) => return self.send(*migration),
            Op::CancelSend(migration) => {
                let part_of = |monitor: &&MonitorView| {
                    let part = monitor.migration.as_ref();
                    part.is_some_and(|part| part.id == *migration && part.side == Side::Source)
                };
                match seen.monitors.iter().find(part_of) {
                    Some(monitor) => Step::CancelSend {
                        nonce: monitor.nonce,
                        migration: *migration,
                    },
                    None => return Begun::Done,
                }
            }
            Op::LearnClaimed(token) => {
                self.learnt.push(Learnt::Claimed(vm, *token));
                return Begun::Done;
            }
            Op::Report(migration) => Step::Report {
                vm,
                migration: *migration,
            },
            Op::Pause => Step::Wait {
                ns: READY_PAUSE_NS,
                why: Waits::Destination,
            },
            Op::Waited => return Begun::Done,
        };
        self.asked = Some(op);
        Begun::Step(step)
    }

    /// The deadline for the broker's writes: the end of the lease that was held before the log was confirmed.
    fn write_deadline(&self, seen: &Seen) -> Result<u64, Failure> {
        if !self.safeguards.hold(Safeguard::BrokerWritesExpire) {
            return Ok(u64::MAX);
        }
        let deadline_ns = self.proofs.confirm.as_ref().map(Confirm::lease_deadline_ns);
        let valid = deadline_ns.filter(|deadline_ns| *deadline_ns > seen.now_ns);
        valid.ok_or_else(|| Failure::new(FailureKind::Log, "the node's lease has expired"))
    }

    /// Whether the confirmed log still assigns this merge to this node.
    fn is_still_merging(&self, snapshot: SnapshotId) -> bool {
        let state = self.proofs.confirm.as_ref().map(Confirm::state);
        state.is_some_and(|state| {
            state.vms.get(&self.work.vm).is_some_and(|vm| {
                vm.merge().is_some_and(|merge| merge.source.id == snapshot)
                    && state.merging_node(vm) == Some(self.me)
            })
        })
    }

    fn is_after_cutover(&self) -> bool {
        matches!(self.act, Some(Act::RunAfterCutover { .. }))
    }

    /// How long the takeover waits: see [`crate::settle`].
    fn settle_time(&self) -> Option<Settle> {
        let vm = self.machine()?;
        let latency_us = self
            .proofs
            .monitor
            .as_ref()
            .map_or(0, |monitor| monitor.write_latency_p999_us);
        Some(match self.act {
            Some(Act::Start { .. } | Act::Revert { .. } | Act::SealSnapshots { .. }) => {
                self.state.settle_to_start(vm, latency_us)
            }
            _ => self.state.settle(vm, latency_us),
        })
    }

    /// The monitor is told a token only after the log said that it is current.
    fn allowed(&self, token: Token) -> Begun {
        let Some(confirm) = &self.proofs.confirm else {
            return Begun::log("the log was not confirmed");
        };
        match permit_allowed(confirm.state(), self.work.vm, self.me, token) {
            Ok(_) => Begun::Done,
            Err(refusal) => Begun::log(&refusal),
        }
    }

    fn find_monitor(&mut self, nonce: u64, seen: &Seen) -> Begun {
        match seen.monitor(nonce) {
            Some(monitor) => {
                self.proofs.monitor = Some(monitor.clone());
                Begun::Done
            }
            None => Begun::host("its monitor is gone"),
        }
    }

    fn claim_of_one_that_ran(&mut self) -> Begun {
        let monitor = self.proofs.monitor.as_ref();
        self.proofs.claim = monitor.and_then(ClaimAck::of_a_machine_that_ran);
        // The mutant's quiet source is taken for a frozen one.
        if self.proofs.claim.is_none()
            && !self.safeguards.hold(Safeguard::QuietBinds)
            && let Some(monitor) = monitor
        {
            self.proofs.claim = Some(ClaimAck::acknowledged(monitor.vm, monitor.token, 0));
        }
        match self.proofs.claim {
            Some(_) => Begun::Done,
            None => Begun::host("the monitor's phase does not prove that its files were claimed"),
        }
    }

    /// The cutover is applied here; it is the confirm of the claim that it names.
    fn claim_by_cutover(&mut self, token: Token, seen: &Seen) -> Begun {
        let stands =
            Confirm::by_cutover(&seen.state, self.work.vm, self.me, seen.lease_deadline_ns);
        match stands.filter(|(claim, _)| claim.token() == token) {
            Some((claim, confirm)) => {
                self.proofs.claim = Some(claim);
                self.proofs.confirm = Some(confirm);
                Begun::Done
            }
            None => Begun::log("the log does not show the cutover here"),
        }
    }

    fn permit(&self, seen: &Seen) -> Result<RunPermit, Failure> {
        let missing = |what: &str| Failure::new(FailureKind::Log, what);
        let proofs = &self.proofs;
        let monitor = proofs.monitor.as_ref();
        let monitor = monitor.ok_or_else(|| missing("it has no monitor"))?;
        let claim = match proofs.claim {
            None if !self.safeguards.hold(Safeguard::ClaimBeforeRun) => {
                ClaimAck::acknowledged(monitor.vm, monitor.token, 0)
            }
            claim => claim.ok_or_else(|| missing("its files were not claimed"))?,
        };
        let confirm = proofs.confirm.as_ref();
        let confirm = confirm.ok_or_else(|| missing("the log was not confirmed"))?;
        let outlived;
        let confirm = if self.safeguards.hold(Safeguard::LeaseOfTheConfirm) {
            confirm
        } else {
            outlived = confirm.with_lease(seen.lease_deadline_ns);
            &outlived
        };
        RunPermit::new(
            self.me,
            claim,
            confirm,
            monitor,
            seen.now_ns,
            self.safeguards,
        )
        .map_err(|error| Failure::new(FailureKind::Log, format!("no permit: {error}")))
    }

    /// Looks until the guest has stopped, and stops it when its patience is over.
    fn await_stop(&mut self, token: Token, seen: &Seen) -> Begun {
        let Some(monitor) = seen.under(token) else {
            return Begun::Done;
        };
        // The monitor times a guest's shutdown itself. The flow ends, so that a thaw, a re-key or a forced stop can follow.
        if monitor.phase != MonitorPhase::Running || monitor.attends.shutdown_timeout_s.is_some() {
            return Begun::Done;
        }
        let since = *self.proofs.waits_since_ns.get_or_insert(seen.now_ns);
        let waited_ns = seen.now_ns.saturating_sub(since);
        if waited_ns >= STOP_PATIENCE_NS {
            let vm = self.work.vm;
            self.remarks.push(Remark::DidNotStop { vm, waited_ns });
            self.ops.push_front(Op::RefreshOne(monitor.nonce));
            self.ops.push_front(Op::Stop(token, true));
            return Begun::Done;
        }
        self.ops.push_front(Op::AwaitStop(token));
        self.asked = Some(Op::Waited);
        Begun::Step(Step::Wait {
            ns: STOP_LOOK_NS,
            why: Waits::Stop,
        })
    }

    /// Asks the destination until it is ready, the migration has ended, or it took too long.
    fn ask_ready(&mut self, id: MigrationId, seen: &Seen) -> Begun {
        let running = |monitor: &&MonitorView| monitor.phase == MonitorPhase::Running;
        let Some(migration) = self.state.migrations.get(&id) else {
            self.ops.clear();
            return Begun::Done;
        };
        if self.proofs.monitor.is_none() {
            // Gone or stopped meanwhile: the next look knows what to do.
            let Some(monitor) = seen.monitors.iter().find(running) else {
                self.ops.clear();
                return Begun::Done;
            };
            self.proofs.monitor = Some(monitor.clone());
        }
        self.proofs.waits_since_ns.get_or_insert(seen.now_ns);
        let step = Step::AskReady {
            to: migration.to,
            migration: id,
            nonce: self.proofs.monitor.as_ref().map_or(0, |found| found.nonce),
        };
        self.asked = Some(Op::AskReady(id));
        Begun::Step(step)
    }

    fn send(&mut self, id: MigrationId) -> Begun {
        let (Some(migration), Some(monitor), Some(ready)) = (
            self.state.migrations.get(&id),
            self.proofs.monitor.as_ref(),
            self.proofs.ready.take(),
        ) else {
            return Begun::host("the destination is not known");
        };
        let Some(machine) = self.machine() else {
            return Begun::host("the log knows no such machine");
        };
        let step = Step::Send {
            nonce: monitor.nonce,
            migration: id,
            ready,
            options: migration.options.in_force(machine, &self.state),
        };
        self.asked = Some(Op::Send(id));
        Begun::Step(step)
    }

    /// A file is under that token, and none is under a newer one.
    fn looked_at_disks(&mut self, newest: Token, apart: u32) {
        if newest > self.state.token_last {
            self.proofs.above = Some(Token(newest.0.saturating_add(apart)));
        }
        let unheard = self
            .machine()
            .filter(|_| matches!(self.act, Some(Act::Start { .. })));
        let unheard = unheard.filter(|vm| vm.unheard.is_some_and(|unheard| unheard.has(newest)));
        if let Some(name) = unheard.map(|vm| vm.name.clone()) {
            let why = format!(
                "a disk of {name} was taken under {newest}, of which this cluster has not heard: it was recovered from an older log. \
                 It may be another machine's by now. If it is {name}'s: clusterctl vm set {name} --accept-disks"
            );
            self.fail(Failure::new(FailureKind::NotItsDisks, why));
        }
    }

    /// Takes in what came of an operation.
    fn take_in(&mut self, op: Op, answer: Answer, seen: &Seen) {
        match (op, answer) {
            (op, Answer::Failed(failure)) => self.step_failed(op, failure),
            (Op::Claim(token, _), Answer::Done) => {
                let claim = ClaimAck::acknowledged(self.work.vm, token, seen.now_ns);
                self.proofs.claim = Some(claim);
            }
            (Op::Built, Answer::Monitor(monitor)) => {
                self.proofs.building = false;
                self.proofs.monitor = Some(monitor);
            }
            (Op::LookAtDisks, Answer::Newest { token, apart }) => {
                self.looked_at_disks(token, apart)
            }
            (Op::Rekey(_), Answer::Monitor(monitor)) => self.proofs.monitor = Some(monitor),
            (Op::Confirm, Answer::Confirmed(state)) => {
                if let Some((begun, lease)) = self.proofs.confirm_begun {
                    self.proofs.confirm = Some(Confirm::read(state, begun, lease));
                }
            }
            (Op::Revert(token, _), Answer::RevertFrom(next)) => {
                for op in self.revert_from(token, next).into_iter().rev() {
                    self.ops.push_front(op);
                }
            }
            (Op::Merge(snapshot), Answer::Remaining(remaining)) => {
                let change = MergeChange::Copied {
                    snapshot,
                    remaining,
                };
                self.ops.push_front(program::merge(self.work.vm, change));
            }
            (Op::AskReady(_), Answer::Ready(ready)) => self.proofs.ready = Some(ready),
            (Op::AskReady(id), Answer::NotReady { why, for_good }) => {
                let since = self.proofs.waits_since_ns.unwrap_or(seen.now_ns);
                let open = seen.state.migrations.get(&id);
                let ended = !open.is_some_and(Migration::is_active);
                let late = seen.now_ns.saturating_sub(since) >= READY_PATIENCE_NS;
                if for_good || ended || late {
                    let why = format!("the destination has no monitor ready: {why}");
                    self.step_failed(Op::AskReady(id), Failure::new(FailureKind::Host, why));
                } else {
                    self.ops.push_front(Op::AskReady(id));
                    self.ops.push_front(Op::Pause);
                }
            }
            (
                op,
                Answer::Begin | Answer::Monitor(_) | Answer::Confirmed(_) | Answer::Newest { .. },
            )
            | (op, Answer::RevertFrom(_) | Answer::Remaining(_))
            | (op, Answer::Ready(_) | Answer::NotReady { .. }) => {
                // An executor's mistake; nothing may be built on it.
                let why = format!("{op:?} was answered with something else");
                self.fail(Failure::new(FailureKind::Host, why));
            }
            (_, Answer::Done) => {}
        }
    }
}

/// How an operation began.
enum Begun {
    /// It needs an executor.
    Step(Step),
    /// It is done.
    Done,
    /// It cannot be done.
    Failed(Failure),
}

impl Begun {
    fn log(why: &(impl std::fmt::Display + ?Sized)) -> Begun {
        Begun::Failed(Failure::new(FailureKind::Log, why))
    }

    fn host(why: &str) -> Begun {
        Begun::Failed(Failure::new(FailureKind::Host, why))
    }
}

impl Flow {
    /// What follows from a step that was not done.
    fn step_failed(&mut self, op: Op, failure: Failure) {
        if matches!(op, Op::Built) {
            self.proofs.building = false;
        }
        let claim_failed = match (&op, failure.kind) {
            (Op::Claim(..), FailureKind::Burnt) => Some(false),
            (Op::Claim(..), FailureKind::RefusedForGood) => Some(true),
            _ => None,
        };
        if claim_failed == Some(false) && !self.safeguards.hold(Safeguard::ClaimOnce) {
            return self.ops.push_front(op);
        }
        match (&self.act, claim_failed) {
            // One that does not answer is ended all the same.
            _ if matches!(op, Op::LookAgain(_)) => {}
            // The next decision renews the token.
            (Some(Act::ClaimForCutover { .. }), Some(false)) => self.ops.clear(),
            // No later token would help: the source runs on after the abort and a re-key.
            (Some(Act::ClaimForCutover { migration, .. }), Some(true)) => {
                self.ops = [program::abort(*migration, &failure.why)].into();
            }
            (Some(Act::PrepareIncoming { migration, .. }), _)
                if matches!(op, Op::MakeDisks(..)) =>
            {
                self.ops = [program::abort(*migration, &failure.why)].into();
                self.failure = Some(failure);
            }
            // Not tried for ever: whoever wants the move queues it again.
            (Some(Act::Send { migration, .. }), _)
                if matches!(op, Op::AskReady(_) | Op::Send(_)) =>
            {
                self.ops = [program::abort(*migration, &failure.why)].into();
                self.failure = Some(failure);
            }
            _ => self.fail(failure),
        }
    }

    /// The act is given up; a monitor that it has begun and not waited for goes first.
    fn fail(&mut self, failure: Failure) {
        self.ops.clear();
        if std::mem::take(&mut self.proofs.building) {
            self.ops.push_back(Op::Built);
            self.ops
                .push_back(Op::EndBuilt("its token was not claimed"));
        }
        self.failure.get_or_insert(failure);
    }

    /// The act is over.
    fn conclude(&mut self) {
        let Some(act) = self.act.take() else {
            return;
        };
        let Some(failure) = self.failure.take() else {
            return;
        };
        self.failed = true;
        self.burnt |= failure.kind == FailureKind::Burnt;
        if let Act::Start { vm, token, .. }
        | Act::Revert { vm, token, .. }
        | Act::PrepareIncoming {
            vm,
            reserved: token,
            ..
        } = act
            && let Some(reason) = release_after(&failure)
        {
            self.learnt.push(Learnt::StartFailed(vm, token, reason));
        }
        // What follows an end takes the monitor for gone.
        if act.ends().is_some() {
            self.acts.clear();
        }
        self.failures.push((act, failure));
    }

    fn over(&mut self) -> Next {
        if self.work.acts.iter().any(Act::is_merge) {
            self.learnt.push(Learnt::MergeStepEnded);
        }
        let doubled = PAUSE_FIRST_NS.saturating_mul(1 << self.work.failures.min(10));
        Next::Over {
            ended: Ended {
                vm: self.work.vm,
                nonces: self.work.acts.iter().filter_map(Act::ends).collect(),
                is_flow: self.work.kind.is_some(),
                failed: self.failed,
                learnt: std::mem::take(&mut self.learnt),
            },
            pause_ns: match (self.failed, self.burnt) {
                (false, _) => 0,
                (true, false) => doubled.min(PAUSE_MAX_NS),
                (true, true) => doubled.min(BURNT_PAUSE_MAX_NS),
            },
        }
    }
}

/// What a machine is let go of for after a failed start. A burnt token is answered with a fresh one instead, and who did not
/// answer is asked again.
fn release_after(failure: &Failure) -> Option<ReleaseReason> {
    let why = failure.why.clone();
    match failure.kind {
        FailureKind::Burnt | FailureKind::Storage | FailureKind::Log => None,
        FailureKind::RefusedForGood | FailureKind::Host => Some(ReleaseReason::StartFailed(why)),
        FailureKind::NotItsDisks => Some(ReleaseReason::NotItsDisks(why)),
    }
}

#[cfg(test)]
mod tests;
