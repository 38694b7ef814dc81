//! Runs the node agent's actions as sequences of steps, without performing I/O.
//!
//! `decide` chooses an action. A [`Flow`] emits its steps one at a time, and an executor performs each step and
//! returns the result. In `clusterd`, a step is a call to the storage broker, a monitor or the log. The simulation
//! executes the same steps, and also delays, interrupts or drops them.
//!
//! ```text
//!             ┌────────────── answer ───────────────┐
//!             ▼                                     │
//!  Work ─► Flow::next ─► Step ─► executor ─► broker, monitor, log
//!             │   ▲
//!             │   └─ FlowContext: state, lease, monitors, clock, as they are at that moment
//!             └─► Over: the outcome, which the agent records
//! ```
//!
//! `flow/program.rs` lists the steps of each action. Only a flow can collect the proofs for a [`RunPermit`] and
//! construct it. A flow's state is lost with the process, and nothing depends on it.

mod answers;
mod begin;
mod foreign_claims;
mod op;
mod preparation;
mod program;
mod proofs;
mod refused_files;
mod step;

pub use step::{
    Answer, DiskPosition, Failure, FailureKind, FlowContext, Next, Ready, Remark, Step, WaitReason,
};

use std::collections::VecDeque;
use std::sync::Arc;

use self::op::Op;
use crate::ids::{NodeId, Token, VmId};
use crate::node::agent::{Act, FlowObservation, MonitorView, Work};
use crate::node::permit::{ClaimAck, Confirm};
use crate::replicated::state::{ClusterState, Vm};
use crate::safeguards::Safeguards;

/// The time limit for a graceful stop, after which the guest is stopped by force.
pub const STOP_PATIENCE_NS: u64 = 20_000_000_000;
/// The time limit for the destination to prepare its monitor, which includes reserving the VM's memory.
pub const READY_PATIENCE_NS: u64 = 30_000_000_000;

/// One VM's actions in progress.
#[derive(Debug)]
pub struct Flow {
    me: NodeId,
    safeguards: Safeguards,
    work: Work,
    /// The state on which the actions were based.
    state: Arc<ClusterState>,
    acts: VecDeque<Act>,
    act: Option<Act>,
    ops: VecDeque<Op>,
    /// The operation that awaits the executor's answer.
    asked: Option<Op>,
    /// The current action's failure, kept during its cleanup.
    failure: Option<Failure>,
    failures: Vec<(Act, Failure)>,
    remarks: Vec<Remark>,
    proofs: Proofs,
    failed: bool,
    /// Whether a failure made the token unusable.
    burnt: bool,
    learnt: Vec<FlowObservation>,
}

/// The results collected for the current action.
#[derive(Debug, Default)]
struct Proofs {
    claim: Option<ClaimAck>,
    confirm: Option<Confirm>,
    /// The start time of the confirmation, and the lease deadline at that time.
    confirm_begun: Option<(u64, u64)>,
    /// A token that the next one must exceed.
    above: Option<Token>,
    monitor: Option<MonitorView>,
    /// Whether a monitor is starting and has not been awaited.
    building: bool,
    ready: Option<Ready>,
    /// The start of the current wait.
    waits_since_ns: Option<u64>,
}

impl Flow {
    /// Creates a flow for work decided in `state` on node `me`.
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

    pub fn vm(&self) -> VmId {
        self.work.vm
    }

    /// The current action.
    pub fn act(&self) -> Option<&Act> {
        self.act.as_ref()
    }

    /// The state on which the actions were based.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// Takes the failures since the last call, for the executor's log.
    pub fn take_failures(&mut self) -> Vec<(Act, Failure)> {
        std::mem::take(&mut self.failures)
    }

    /// Takes the pending notices for the executor's log.
    pub fn take_remarks(&mut self) -> Vec<Remark> {
        std::mem::take(&mut self.remarks)
    }

    /// Consumes the result of the last step and returns the next step.
    pub fn next(&mut self, answer: Answer, seen: &FlowContext) -> Next {
        if let Some(op) = self.asked.take() {
            self.handle_answer(op, answer, seen);
        }
        loop {
            while let Some(op) = self.ops.pop_front() {
                match self.begin(&op, seen) {
                    OpStart::Step(step) => {
                        self.asked = Some(op);
                        return Next::Do(step);
                    }
                    OpStart::Done => {}
                    OpStart::Failed(failure) => self.fail(failure),
                }
            }
            self.conclude();
            let Some(act) = self.acts.pop_front() else {
                return self.finish();
            };
            self.proofs = Proofs::default();
            let preparation = self.preparation_program(&act);
            self.ops = preparation.unwrap_or_else(|| self.program(&act)).into();
            self.act = Some(act);
        }
    }

    fn vm_record(&self) -> Option<&Vm> {
        self.state.vms.get(&self.work.vm)
    }
}

/// The result of starting an operation.
enum OpStart {
    /// The executor must perform this step.
    Step(Step),
    Done,
    Failed(Failure),
}

impl OpStart {
    fn log(why: &(impl std::fmt::Display + ?Sized)) -> OpStart {
        OpStart::Failed(Failure::new(FailureKind::Log, why))
    }

    fn host(why: &str) -> OpStart {
        OpStart::Failed(Failure::new(FailureKind::Host, why))
    }
}

#[cfg(test)]
mod tests;
