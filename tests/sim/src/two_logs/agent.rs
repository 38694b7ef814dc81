//! Runs each cluster's node agent, and executes the steps of its flows as `clusterd` does.
//!
//! Each step is atomic, and anything can happen between two steps.

use cluster_model::node::agent::{Memory, MonitorPhase, MonitorView, NodeObservation};
use cluster_model::node::flow::{Answer, Failure, FailureKind, Flow, FlowContext, Next, Step};
use cluster_model::remote::protocol::Outgoing;
use cluster_model::remote::{Decision, RemoteCommand, Request};
use cluster_model::safeguards::{Safeguard, Safeguards};
use cluster_model::{
    Command, Desired, FIRST_NODE, LogIndex, MigrationId, ReleaseReason, Token, Why,
};
use rand::RngExt;

use super::{History, Message, Mutant};

/// One run of a node's daemon.
#[derive(Default)]
pub(super) struct Daemon {
    registered_at: LogIndex,
    safeguards: Safeguards,
    memory: Memory,
    /// Each flow with the step that it waits for.
    flows: Vec<(Flow, Step)>,
}

impl Daemon {
    pub(super) fn new(registered_at: LogIndex, mutant: Option<Mutant>) -> Daemon {
        let safeguards = match mutant {
            Some(Mutant::ResumesUndecided) => Safeguards::without(Safeguard::QuietBinds),
            _ => Safeguards::ALL,
        };
        Daemon {
            registered_at,
            safeguards,
            memory: Memory::with(safeguards),
            flows: Vec::new(),
        }
    }
}

/// The outcome of a step; `None` while it is in progress.
pub(super) type Executed = Result<Option<Answer>, Failure>;

impl History {
    /// Starts a VM that should run, as the leader does.
    pub(super) fn schedule(&mut self, side: usize) {
        let is_idle = |vm: &cluster_model::Vm| {
            let import = self.logs[side].remotes.import_of(vm.id);
            vm.ownership.owner.is_none() && import.is_none() && !vm.is_held()
        };
        let vm = self.vm(side).filter(is_idle);
        if let Some(vm) = vm.filter(|vm| vm.desired == Desired::Running) {
            let start = Command::StartVm {
                vm: vm.id,
                node: FIRST_NODE,
                expects: vm.ownership.token,
                why: Why::rule("simulation"),
            };
            self.propose(side, start);
        }
    }

    fn monitor_views(&self, side: usize) -> impl Iterator<Item = MonitorView> {
        self.monitors[side].values().map(|it| it.view.clone())
    }

    pub(super) fn decide(&mut self, side: usize) {
        let state = self.logs[side].clone();
        let observation = NodeObservation {
            me: FIRST_NODE,
            incarnation: state.nodes[&FIRST_NODE].incarnation,
            session_since: Some(self.daemons[side].registered_at),
            lease_valid: true,
            monitors: self.monitor_views(side).collect(),
            now_ns: self.now_ns,
        };
        for work in self.daemons[side].memory.look(&state, observation) {
            let safeguards = self.daemons[side].safeguards;
            let flow = Flow::new(FIRST_NODE, work, state.clone(), safeguards);
            self.answer(side, flow, Answer::Begin);
        }
    }

    fn answer(&mut self, side: usize, mut flow: Flow, answer: Answer) {
        let monitors = self.monitor_views(side).filter(|it| it.vm == flow.vm());
        let seen = FlowContext {
            lease_deadline_ns: u64::MAX,
            state: self.logs[side].clone(),
            monitors: monitors.collect(),
            now_ns: self.now_ns,
        };
        match flow.next(answer, &seen) {
            Next::Do(step) => self.daemons[side].flows.push((flow, step)),
            Next::Over { ended, .. } => self.daemons[side].memory.take_in(ended),
        }
    }

    /// Executes up to four steps of each flow.
    pub(super) fn advance_flows(&mut self, side: usize) {
        for _ in 0..self.random.random_range(1..=4) {
            for (flow, step) in std::mem::take(&mut self.daemons[side].flows) {
                match self.execute(side, &flow, &step) {
                    Ok(Some(answer)) => self.answer(side, flow, answer),
                    Ok(None) => self.daemons[side].flows.push((flow, step)),
                    Err(failure) => self.answer(side, flow, Answer::Failed(failure)),
                }
            }
        }
    }

    fn execute(&mut self, side: usize, flow: &Flow, step: &Step) -> Executed {
        let state = flow.state();
        match step {
            Step::EnsureBroker | Step::Wait { .. } | Step::Refresh { .. } => {}
            Step::Propose(command) => self.propose_for_flow(side, (**command).clone())?,
            Step::Report { migration, .. } => {
                let report = Command::ReportMigration {
                    migration: *migration,
                    summary: Default::default(),
                };
                self.propose_for_flow(side, report)?;
            }
            Step::Confirm => return Ok(Some(Answer::Confirmed(self.logs[side].clone()))),
            Step::AskCommit { migration, token } => self.ask_commit(side, *migration, *token)?,
            Step::MakeDisks { .. }
            | Step::Claim { .. }
            | Step::LookAtDisks { .. }
            | Step::VerifyAndCommit { .. }
            | Step::FetchFiles { .. } => return self.call_broker(side, flow, step),
            Step::Build {
                vm,
                token,
                incoming,
            } => {
                self.start_monitor(side, state, *vm, *token, *incoming);
            }
            _ => return self.call_monitor(side, flow, step),
        }
        Ok(Some(Answer::Done))
    }

    fn propose_for_flow(&mut self, side: usize, mut command: Command) -> Result<(), Failure> {
        match &mut command {
            Command::Rekey { above, .. } if self.mutant == Some(Mutant::PassesForeignTokens) => {
                *above = self.files.values().map(|file| file.token).max();
            }
            Command::Release {
                reason: ReleaseReason::NotItsDisks(_),
                ..
            } => self.holds += 1,
            _ => {}
        }
        let reply = self.propose(side, command).into_result();
        reply
            .map(drop)
            .map_err(|rejection| Failure::new(FailureKind::Log, rejection))
    }

    /// Sends the request. Its response is recorded whenever it arrives, and until then the agent asks again.
    fn ask_commit(
        &mut self,
        side: usize,
        migration: MigrationId,
        token: Token,
    ) -> Result<(), Failure> {
        let Some(import) = self.logs[side].remotes.imports.get(&migration).cloned() else {
            return Ok(());
        };
        let (cluster, key) = (import.cluster, import.key);
        if self.mutant == Some(Mutant::CommitsLocally) {
            let decide = RemoteCommand::Decide {
                cluster,
                key,
                decision: Decision::Committed(token),
            };
            return self.propose_for_flow(side, decide.into());
        }
        let request = match token {
            Token::NONE => Request::Abort {
                key,
                reason: "its daemon restarted".into(),
            },
            token => Request::Commit { key, token },
        };
        let asked = Outgoing {
            cluster,
            migration: Some(migration),
            request,
        };
        self.network.push(Message::Request { from: side, asked });
        if !import.is_complete && self.random.random() {
            self.propose(side, RemoteCommand::Complete { migration });
        }
        Err(Failure::new(FailureKind::Log, "no decision yet"))
    }

    pub(super) fn runs(&self, side: usize) -> bool {
        let mut monitors = self.monitors[side].values();
        monitors.any(|it| it.view.phase == MonitorPhase::Running)
    }
}
