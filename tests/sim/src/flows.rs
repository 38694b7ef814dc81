//! Executes the steps of the node agent's flows, as `clusterd` does. Here a step may be delayed, be interrupted or
//! never return.
//!
//! Between any two steps, the daemon may be killed, suspended or slow. A call to a suspended monitor waits in its
//! socket and executes when the monitor resumes. The daemon knows only a monitor's last reported status.

mod replies;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::node::agent::{Ended, Work};
use cluster_model::node::flow::{
    Answer, Failure, FailureKind, Flow as Core, FlowContext, Next, Step,
};
use cluster_model::{ClusterState, Envelope, Token, VmId};
use rand::RngExt;

use crate::matrix::{self, Mark, When};
use crate::mutants::Mutant;
use crate::world::{Event, MS, S, World, node_id};

/// The event that a flow waits for.
#[derive(Debug)]
enum Wait {
    Nothing,
    /// A delay, followed by this answer.
    Time(Answer),
    /// A delay before this step starts.
    Held(Step),
    /// A proposal, retried until `until`. `applies` is the entry that must still be applied locally.
    Command {
        envelope: Arc<Envelope>,
        until: u64,
        rpc: u64,
        applies: Option<usize>,
    },
    /// Concurrent storage calls, one per file: the outstanding ones, and the results so far.
    Calls {
        asked: StorageOp,
        open: BTreeMap<u64, usize>,
        failures: BTreeMap<usize, Failure>,
        done: usize,
        /// The newest token that a file was seen under.
        newest: Token,
    },
    /// A confirmed index, and the entry that is to be applied here.
    Confirm {
        rpc: u64,
        applies: Option<usize>,
    },
    /// A monitor's reply. With `view`, its status is the answer. With `lenient`, a timeout counts as success.
    Monitor {
        rpc: u64,
        view: bool,
        lenient: bool,
    },
    /// The destination's readiness reply.
    Ready {
        rpc: u64,
    },
    /// A monitor that is to be ended.
    End(u64),
    /// The pause after a failure.
    Pause(Ended),
}

/// A broker operation on every file of a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StorageOp {
    Make,
    Claim,
    VerifyAndCommit,
    Look,
    Write,
}

#[derive(Debug)]
pub struct Flow {
    pub id: u64,
    core: Core,
    waits: Wait,
    /// Numbers the waits, so that a stale timer is ignored.
    wait: u64,
    /// The nonce of the monitor that the flow started.
    built: Option<u64>,
    /// The answer to the broker's write under way, if that succeeds.
    written: Option<Answer>,
    /// The crash matrix: the step that was sent last.
    mark: Option<Mark>,
}

fn failed(kind: FailureKind, why: &str) -> Answer {
    Answer::Failed(Failure::new(kind, why))
}

impl World {
    /// Reports a finished flow to the agent.
    fn end_flow(&mut self, node: usize, ended: Ended) {
        if let Some(daemon) = self.daemon(node) {
            daemon.memory.take_in(ended);
            self.look(node);
        }
    }

    /// Begins work that was decided in `state`.
    pub fn begin_flow(&mut self, node: usize, work: Work, state: Arc<ClusterState>) {
        let id = self.number();
        self.trace(|| {
            let acts: Vec<String> = work.acts.iter().map(|act| format!("{act:?}")).collect();
            format!("n{} begins {}", node + 1, acts.join(", "))
        });
        let safeguards = crate::mutants::safeguards(self.mutant);
        let flow = Flow {
            id,
            core: Core::new(node_id(node), work, state, safeguards),
            waits: Wait::Nothing,
            wait: 0,
            built: None,
            written: None,
            mark: None,
        };
        self.keep(node, flow);
        self.advance_flow(node, id, Answer::Begin);
    }

    fn keep(&mut self, node: usize, flow: Flow) {
        if let Some(daemon) = self.daemon(node) {
            daemon.flows.insert(flow.id, flow);
        }
    }

    fn take(&mut self, node: usize, id: u64) -> Option<Flow> {
        self.daemon(node)?.flows.remove(&id)
    }

    /// Returns the daemon's view of a VM.
    fn seen(&mut self, node: usize, vm: VmId) -> Option<FlowContext> {
        let now_ns = self.clock(node) * 1_000;
        let daemon = self.daemon(node)?;
        Some(FlowContext {
            lease_deadline_ns: daemon.lease.deadline_ns(),
            state: daemon.state.clone(),
            monitors: daemon
                .sight
                .values()
                .filter(|(_, monitor)| monitor.vm == vm)
                .map(|(_, monitor)| monitor.clone())
                .collect(),
            now_ns,
        })
    }

    /// Passes a step's result to its flow, and starts the next step.
    fn advance_flow(&mut self, node: usize, id: u64, answer: Answer) {
        let Some(mut flow) = self.take(node, id) else {
            return;
        };
        let Some(seen) = self.seen(node, flow.core.vm()) else {
            return;
        };
        let next = flow.core.next(answer, &seen);
        for (act, failure) in flow.core.take_failures() {
            self.trace(|| format!("n{}: {act:?} failed: {}", node + 1, failure.why));
        }
        match next {
            Next::Do(step) => {
                if self.held_by_drill(node, &step) || self.trouble_between(node) {
                    let late = self.later_than_trouble(node);
                    return self.wait_for(node, flow, Wait::Held(step), late);
                }
                self.carry_out(node, flow, step);
            }
            Next::Over { ended, pause_ns } => {
                let at_once = self.mutant == Some(Mutant::NoPause);
                let pause_ns = if at_once { 0 } else { pause_ns };
                let until = self.after(node, pause_ns / 1_000);
                self.wait_for(node, flow, Wait::Pause(ended), until);
            }
        }
    }

    /// Delivers a step's result, possibly so late that it is stale.
    fn answer(&mut self, node: usize, id: u64, answer: Answer) {
        if self.stopped_by_drill(node, &answer) || self.trouble_between(node) {
            let late = self.later_than_trouble(node);
            if let Some(flow) = self.take(node, id) {
                self.wait_for(node, flow, Wait::Time(answer), late);
            }
            return;
        }
        self.advance_flow(node, id, answer);
    }

    /// Returns a time shortly after the daemon next runs.
    fn later_than_trouble(&mut self, node: usize) -> u64 {
        let from = self.hosts[node].paused_until.max(self.now);
        from + self.rng.random_range(0..2 * S)
    }

    /// Randomly delays, suspends or kills the daemon between two steps. Returns whether it did.
    fn trouble_between(&mut self, node: usize) -> bool {
        if self.now >= self.calm_at {
            return false;
        }
        match self.rng.random_range(0..600) {
            0 => {
                self.kill_daemon(node);
                let back = self.now + self.rng.random_range(100 * MS..6 * S);
                self.at(back, Event::StartDaemon { node });
                true
            }
            1..=3 => {
                let long = self.rng.random_range(100 * MS..9 * S);
                self.trace(|| format!("n{}: stopped between two steps", node + 1));
                let host = &mut self.hosts[node];
                host.paused_until = host.paused_until.max(self.now + long);
                true
            }
            4..=20 => true,
            _ => false,
        }
    }

    fn wait_for(&mut self, node: usize, mut flow: Flow, waits: Wait, until: u64) {
        flow.waits = waits;
        flow.wait += 1;
        let (id, wait) = (flow.id, flow.wait);
        self.keep(node, flow);
        let Some(life) = self.daemon(node).map(|daemon| daemon.life) else {
            return;
        };
        let flow = id;
        self.at(
            until,
            Event::Flow {
                node,
                life,
                flow,
                wait,
            },
        );
    }

    /// Executes a step. The crash matrix may inject its fault before it, after it, or before its reply.
    fn carry_out(&mut self, node: usize, mut flow: Flow, step: Step) {
        let mark = matrix::mark(&step).filter(|_| self.scene.is_some());
        let Some(mark) = mark else {
            return self.send_step(node, flow, step);
        };
        self.marked(node, mark, When::Before);
        if self.daemon(node).is_none() {
            return;
        }
        flow.mark = Some(mark);
        self.send_step(node, flow, step);
        self.marked(node, mark, When::Sent);
    }
}
