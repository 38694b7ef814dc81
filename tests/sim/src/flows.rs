//! Executes the steps of the node agent's flows, as `clusterd` does. Here a step may be delayed, be interrupted or
//! never return.
//!
//! Between any two steps, the daemon may be killed, suspended or slow. A call to a suspended monitor waits in its
//! socket and executes when the monitor resumes. The daemon knows only a monitor's last reported status.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::node::agent::{Act, Ended, Work};
use cluster_model::node::flow::{
    Answer, DiskPosition, Failure, FailureKind, Flow as Core, Next, Ready, Seen, Step,
};
use cluster_model::node::phase::Phase;
use cluster_model::ownership::lease_deadline::permit::Offered;
use cluster_model::{
    ClusterState, Command, Disk, Envelope, MigrationId, OnIsolation, Reply, RequestId, Side, Token,
    VmId,
};
use rand::Rng;

use crate::matrix::{self, Mark, When};
use crate::monitor::{Monitor, MonitorCall, Part};
use crate::mutants::Mutant;
use crate::snapshots::BrokerWrite;
use crate::storage::{self, Call};
use crate::world::{Event, MS, Message, Place, S, World, node_id, node_of};

/// The timeout of a proposal or a confirmation.
const PATIENCE: u64 = 5 * S;
/// The timeout of a broker's storage call.
const CALL_PATIENCE: u64 = 2 * S;
/// The timeout of a call to a monitor.
const MONITOR_PATIENCE: u64 = 5 * S;
/// The timeout of a re-key, which resends every held write.
const REKEY_PATIENCE: u64 = 30 * S;
/// The timeout of one readiness request to the destination.
const ASK_PATIENCE: u64 = 3 * S;

/// The event that a flow waits for.
#[derive(Debug)]
enum Waits {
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
        asked: Asked,
        open: BTreeMap<u64, usize>,
        failures: BTreeMap<usize, Failure>,
        done: usize,
        /// The newest token that a file was seen under.
        newest: Token,
    },
    /// A confirmed index, and the entry that is to be applied here.
    Confirm { rpc: u64, applies: Option<usize> },
    /// A monitor's reply. With `view`, its status is the answer. With `lenient`, a timeout counts as success.
    Monitor { rpc: u64, view: bool, lenient: bool },
    /// The destination's readiness reply.
    Ready { rpc: u64 },
    /// A monitor that is to be ended.
    End(u64),
    /// The pause after a failure.
    Pause(Ended),
}

/// A broker operation on every file of a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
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
    waits: Waits,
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
        self.say(|| {
            let acts: Vec<String> = work.acts.iter().map(|act| format!("{act:?}")).collect();
            format!("n{} begins {}", node + 1, acts.join(", "))
        });
        let safeguards = crate::mutants::safeguards(self.mutant);
        let flow = Flow {
            id,
            core: Core::new(node_id(node), work, state, safeguards),
            waits: Waits::Nothing,
            wait: 0,
            built: None,
            written: None,
            mark: None,
        };
        self.keep(node, flow);
        self.go_on(node, id, Answer::Begin);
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
    fn seen(&mut self, node: usize, vm: VmId) -> Option<Seen> {
        let now_ns = self.clock(node) * 1_000;
        let daemon = self.daemon(node)?;
        Some(Seen {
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
    fn go_on(&mut self, node: usize, id: u64, answer: Answer) {
        let Some(mut flow) = self.take(node, id) else {
            return;
        };
        let Some(seen) = self.seen(node, flow.core.vm()) else {
            return;
        };
        let next = flow.core.next(answer, &seen);
        for (act, failure) in flow.core.take_failures() {
            self.say(|| format!("n{}: {act:?} failed: {}", node + 1, failure.why));
        }
        match next {
            Next::Do(step) => {
                if self.held_by_drill(node, &step) || self.trouble_between(node) {
                    let late = self.later_than_trouble(node);
                    return self.wait_for(node, flow, Waits::Held(step), late);
                }
                self.carry_out(node, flow, step);
            }
            Next::Over { ended, pause_ns } => {
                let at_once = self.mutant == Some(Mutant::NoPause);
                let pause_ns = if at_once { 0 } else { pause_ns };
                let until = self.after(node, pause_ns / 1_000);
                self.wait_for(node, flow, Waits::Pause(ended), until);
            }
        }
    }

    /// Delivers a step's result, possibly so late that it is stale.
    fn answer(&mut self, node: usize, id: u64, answer: Answer) {
        if self.stopped_by_drill(node, &answer) || self.trouble_between(node) {
            let late = self.later_than_trouble(node);
            if let Some(flow) = self.take(node, id) {
                self.wait_for(node, flow, Waits::Time(answer), late);
            }
            return;
        }
        self.go_on(node, id, answer);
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
                self.say(|| format!("n{}: stopped between two steps", node + 1));
                let host = &mut self.hosts[node];
                host.paused_until = host.paused_until.max(self.now + long);
                true
            }
            4..=20 => true,
            _ => false,
        }
    }

    fn wait_for(&mut self, node: usize, mut flow: Flow, waits: Waits, until: u64) {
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

    fn send_step(&mut self, node: usize, mut flow: Flow, step: Step) {
        let soon = self.now + self.rng.random_range(50..5 * MS);
        match step {
            Step::EnsureBroker => self.wait_for(node, flow, Waits::Time(Answer::Done), soon),
            Step::Propose(command) => self.propose(node, flow, *command),
            Step::Report { migration, .. } => {
                let command = Command::ReportMigration {
                    migration,
                    summary: cluster_model::MigrationSummary::default(),
                };
                self.propose(node, flow, command);
            }
            Step::MakeDisks {
                vm,
                token,
                incoming,
            } => self.call(node, flow, Asked::Make, (vm, incoming), token),
            Step::Claim {
                vm,
                token,
                incoming,
            } => self.call(node, flow, Asked::Claim, (vm, incoming), token),
            Step::VerifyAndCommit { vm, token } => {
                self.call(node, flow, Asked::VerifyAndCommit, (vm, None), token);
            }
            Step::LookAtDisks { vm } => {
                self.call(node, flow, Asked::Look, (vm, None), Token(0));
            }
            Step::Revert {
                vm,
                token,
                from,
                deadline_ns,
            } => {
                let machine = &flow.core.state().vms[&vm];
                let snapshot = machine
                    .reverts_to
                    .and_then(|id| self.truth.snapshots.get(&id));
                let blocks = snapshot.and_then(|disks| disks.get(from.disk));
                let call = Call::Revert {
                    file: self.file(&machine.disks[from.disk]),
                    token,
                    blocks: Box::new(blocks.copied().unwrap_or_default()),
                };
                let disk = from.disk + 1;
                let answer = match disk < machine.disks.len() {
                    true => Answer::RevertFrom(DiskPosition { disk, offset: 0 }),
                    false => Answer::Done,
                };
                self.write_by_broker(node, flow, call, deadline_ns, answer);
            }
            Step::Merge { vm, deadline_ns } => {
                let merge = flow.core.state().vms[&vm].merge().expect("a merge");
                let mut remaining = merge.remaining.to_vec();
                let disk = remaining.iter().position(|bytes| *bytes > 0).unwrap_or(0);
                remaining[disk] = 0;
                let file = self.file(&merge.target.files[disk]);
                let answer = Answer::Remaining(remaining);
                self.write_by_broker(node, flow, Call::Merge { file }, deadline_ns, answer);
            }
            Step::ClaimRetired { vm, token } => {
                self.call(node, flow, Asked::Claim, (vm, None), token);
            }
            Step::CommitRetired { vm, token } => {
                self.call(node, flow, Asked::VerifyAndCommit, (vm, None), token);
            }
            Step::KeepSnapshots { nonce, snapshots } => {
                let known = flow.core.state().vms.get(&flow.core.vm());
                let token = known.map_or(Token(0), |known| known.ownership.token);
                if let Some(known) = known {
                    crate::invariants::snapshots_given(self, known, &snapshots);
                }
                let call = MonitorCall::KeepSnapshots(token, snapshots);
                self.ask_monitor(node, flow, nonce, call);
            }
            Step::TellWishes { nonce } => {
                let known = flow.core.state().vms.get(&flow.core.vm());
                let (token, since) = known
                    .map(|it| (it.ownership.token, it.wishes.since))
                    .unwrap_or_default();
                self.ask_monitor(node, flow, nonce, MonitorCall::TellWishes(token, since));
            }
            Step::Wait { ns, .. } => {
                let until = self.after(node, ns / 1_000);
                self.wait_for(node, flow, Waits::Time(Answer::Done), until);
            }
            Step::Build {
                vm,
                token,
                incoming,
            } => {
                // The process exists from now on. `Step::Built` reports whether it started.
                if self.now >= self.calm_at || !self.rng.random_ratio(1, 100) {
                    flow.built = Some(self.build(node, &flow, vm, token, incoming));
                }
                let id = flow.id;
                self.keep(node, flow);
                self.go_on(node, id, Answer::Done);
            }
            Step::Built => {
                let answer = match flow.built.take() {
                    Some(nonce) => self.found(node, nonce),
                    None => failed(FailureKind::Host, "it did not start"),
                };
                let until = self.now + self.rng.random_range(MS..250 * MS);
                self.wait_for(node, flow, Waits::Time(answer), until);
            }
            Step::Confirm => self.confirm(node, flow),
            Step::Rekey { nonce, token } => {
                let known = flow.core.state().vms.get(&flow.core.vm());
                let files = known.map(|known| self.files(known)).unwrap_or_default();
                self.ask_monitor(node, flow, nonce, MonitorCall::Rekey(token, files));
            }
            Step::CopyDisks { nonce, migration } => {
                let moved = (flow.core.state()).as_received(flow.core.vm(), Some(migration));
                let moved = moved.expect("the VM of an active migration");
                let copy = moved.disks.iter().find(|disk| !disk.made);
                let token = copy.expect("a disk that moves").since;
                let call = MonitorCall::CopyDisks(migration, self.files(&moved), token);
                self.ask_monitor(node, flow, nonce, call);
            }
            Step::MakeNewDisk { .. } | Step::SetDevices { .. } => {
                unreachable!("simulated monitors report no devices")
            }
            Step::FetchFiles { .. } | Step::AskCommit { .. } => {
                unreachable!("this simulation has one cluster")
            }
            Step::Run(permit) => {
                let session = self.daemon(node).map_or(0, |daemon| daemon.session());
                let call = MonitorCall::Run(Offered {
                    vm: permit.vm(),
                    token: permit.token(),
                    log_index: permit.log_index(),
                    deadline_ns: permit.lease_deadline_ns(),
                    nonce: permit.nonce(),
                    session,
                });
                self.ask_monitor(node, flow, permit.nonce(), call);
            }
            Step::End { nonce, .. } => {
                // The monitor may report its measurements before it is killed.
                let until = self.now + self.rng.random_range(MS..350 * MS);
                self.wait_for(node, flow, Waits::End(nonce), until);
            }
            Step::Stop {
                nonce,
                token,
                forced,
            } => self.ask_monitor(node, flow, nonce, MonitorCall::Stop { token, forced }),
            Step::Refresh { nonce } => {
                self.ask_monitor(node, flow, nonce, MonitorCall::Describe);
            }
            Step::AskReady { to, migration, .. } => {
                let rpc = self.rpc(node, flow.id);
                let to = Place::Daemon(node_of(to));
                self.send(
                    Place::Daemon(node),
                    to,
                    Message::AskReady { rpc, migration },
                );
                let until = self.now + ASK_PATIENCE;
                self.wait_for(node, flow, Waits::Ready { rpc }, until);
            }
            Step::Send {
                nonce,
                migration,
                ready,
                ..
            } => {
                let state = flow.core.state();
                let peer = state.migrations.get(&migration).map(|known| known.to);
                let there = ready.addresses.first().and_then(|text| text.parse().ok());
                let call = MonitorCall::Send {
                    migration,
                    peer: peer.map_or(node, node_of),
                    peer_nonce: there.unwrap_or(0),
                };
                self.ask_monitor(node, flow, nonce, call);
            }
            Step::CancelSend { nonce, migration } => {
                self.ask_monitor(node, flow, nonce, MonitorCall::CancelSend(migration));
            }
        }
    }

    /// Allocates an RPC number for a flow.
    fn rpc(&mut self, node: usize, flow: u64) -> u64 {
        let rpc = self.number();
        if let Some(daemon) = self.daemon(node) {
            daemon.rpcs.insert(rpc, flow);
        }
        rpc
    }

    fn propose(&mut self, node: usize, flow: Flow, command: Command) {
        let number = self.number();
        let envelope = Arc::new(Envelope {
            request: RequestId(format!("n{}/{number}", node + 1)),
            actor: format!("node/n{}", node + 1),
            at_ms: self.wall_ms(node),
            asked: None,
            command,
        });
        let until = self.now + PATIENCE;
        self.ask_leader(node, flow, envelope, until);
    }

    /// Sends the flow's command to the leader, with retries until `until`.
    fn ask_leader(&mut self, node: usize, flow: Flow, envelope: Arc<Envelope>, until: u64) {
        let rpc = self.rpc(node, flow.id);
        if let Some(leader) = self.hosts[node].raft.leader {
            let envelope = envelope.clone();
            let message = Message::Propose { rpc, envelope };
            self.send(Place::Daemon(node), Place::Daemon(leader), message);
        }
        let waits = Waits::Command {
            envelope,
            until,
            rpc,
            applies: None,
        };
        let again = self.now + 400 * MS;
        self.wait_for(node, flow, waits, again);
    }

    /// Sends one storage call for each file of a VM, without retries.
    fn call(
        &mut self,
        node: usize,
        flow: Flow,
        asked: Asked,
        (vm, incoming): (VmId, Option<MigrationId>),
        token: Token,
    ) {
        let machine = flow.core.state().as_received(vm, incoming);
        let files: Vec<Disk> = match machine {
            None => Vec::new(),
            Some(machine) if asked == Asked::Make => {
                let snapshots = machine.snapshots.iter().flat_map(|known| &known.files);
                let files = machine.disks.iter().chain(snapshots);
                files.filter(|file| !file.made).cloned().collect()
            }
            Some(machine) if flow.core.act().is_some_and(Act::is_merge) => {
                let files = flow.core.state().files_to_seal(&machine);
                files.into_iter().cloned().collect()
            }
            Some(machine) => machine.written().cloned().collect(),
        };
        if asked == Asked::Make && files.is_empty() {
            // The disks only grow, and file sizes are not modeled.
            let soon = self.now + self.rng.random_range(MS..50 * MS);
            return self.wait_for(node, flow, Waits::Time(Answer::Done), soon);
        }
        let mut open = BTreeMap::new();
        for (at, disk) in files.into_iter().enumerate() {
            let (file, since) = (self.file(&disk), disk.since);
            let call = match asked {
                Asked::Make => Call::Make { file, token, since },
                Asked::Claim => Call::Claim { file, token },
                Asked::VerifyAndCommit => Call::VerifyAndCommit { file, token },
                Asked::Look | Asked::Write => Call::Look { file },
            };
            let rpc = self.rpc(node, flow.id);
            open.insert(rpc, at);
            let (from, to) = (Place::Daemon(node), Place::Server(file.server));
            self.send(from, to, Message::Call { rpc, call });
        }
        let waits = Waits::Calls {
            asked,
            open,
            failures: BTreeMap::new(),
            done: 0,
            newest: Token(0),
        };
        let until = self.now + CALL_PATIENCE;
        self.wait_for(node, flow, waits, until);
    }

    fn write_by_broker(
        &mut self,
        node: usize,
        mut flow: Flow,
        call: Call,
        deadline_ns: u64,
        answer: Answer,
    ) {
        let rpc = self.rpc(node, flow.id);
        self.ask_broker(BrokerWrite {
            node,
            incarnation: self.hosts[node].incarnation,
            vm: flow.core.vm(),
            deadline_ns,
            rpc,
            call,
        });
        flow.written = Some(answer);
        let waits = Waits::Calls {
            asked: Asked::Write,
            open: [(rpc, 0)].into(),
            failures: BTreeMap::new(),
            done: 0,
            newest: Token(0),
        };
        let until = self.now + CALL_PATIENCE;
        self.wait_for(node, flow, waits, until);
    }

    fn confirm(&mut self, node: usize, flow: Flow) {
        let rpc = self.rpc(node, flow.id);
        if let Some(leader) = self.hosts[node].raft.leader {
            let (here, there) = (Place::Daemon(node), Place::Daemon(leader));
            self.send(here, there, Message::Confirm { rpc });
        }
        let until = self.now + PATIENCE;
        let applies = None;
        self.wait_for(node, flow, Waits::Confirm { rpc, applies }, until);
    }

    fn ask_monitor(&mut self, node: usize, flow: Flow, nonce: u64, call: MonitorCall) {
        if !self.hosts[node].monitors.contains_key(&nonce) {
            let soon = self.now + self.rng.random_range(50..MS);
            let answer = match call {
                MonitorCall::Describe => Answer::Done,
                _ => failed(FailureKind::Host, "the monitor is gone"),
            };
            return self.wait_for(node, flow, Waits::Time(answer), soon);
        }
        let rpc = self.rpc(node, flow.id);
        let view = matches!(call, MonitorCall::Rekey(..));
        let lenient = matches!(call, MonitorCall::Describe);
        let patience = if view {
            REKEY_PATIENCE
        } else {
            MONITOR_PATIENCE
        };
        let (here, there) = (Place::Daemon(node), Place::Monitor(node, nonce));
        self.send(here, there, Message::Ask { rpc, call });
        let until = self.now + patience;
        let waits = Waits::Monitor { rpc, view, lenient };
        self.wait_for(node, flow, waits, until);
    }

    /// Starts a monitor process.
    fn build(
        &mut self,
        node: usize,
        flow: &Flow,
        vm: VmId,
        token: Token,
        incoming: Option<MigrationId>,
    ) -> u64 {
        let nonce = self.number();
        let machine = flow.core.state().as_received(vm, incoming);
        let files = machine.as_ref().map(|machine| self.files(machine));
        let mut monitor = Monitor::new(vm, nonce, token, Phase::Ready, files.unwrap_or_default());
        let snapshots = machine.as_ref().map(|machine| machine.kept_up());
        monitor.snapshots = snapshots.unwrap_or_default();
        monitor.wishes = machine
            .as_ref()
            .map(|it| it.wishes.since)
            .unwrap_or_default();
        monitor.runs_until_fenced =
            machine.is_some_and(|machine| machine.spec.on_isolation == OnIsolation::RunUntilFenced);
        if let Some(migration) = incoming {
            let known = flow.core.state().migrations.get(&migration);
            monitor.phase = Phase::Incoming;
            let peer = known.map_or(node, |known| node_of(known.from));
            monitor.part = Some(Part::new(migration, Side::Destination, peer, None));
        }
        self.hosts[node].monitors.insert(nonce, monitor);
        nonce
    }

    /// Adds a new monitor to the daemon's table on its first status report.
    fn found(&mut self, node: usize, nonce: u64) -> Answer {
        let clock = self.clock(node);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return failed(FailureKind::Host, "it ended at once");
        };
        monitor.said += 1;
        let (said, view) = (monitor.said, monitor.view(clock));
        if let Some(daemon) = self.daemon(node) {
            daemon.sight.insert(nonce, (said, view.clone()));
        }
        Answer::Monitor(view)
    }

    /// Passes a reply to the flow that waits for it.
    pub fn flow_answered(&mut self, node: usize, message: Message) {
        let rpc = match &message {
            Message::Proposed { rpc, .. }
            | Message::Confirmed { rpc, .. }
            | Message::Ready { rpc, .. }
            | Message::Told { rpc, .. }
            | Message::Answer { rpc, .. } => *rpc,
            _ => return,
        };
        if let Message::Told {
            said,
            view: Some(view),
            ..
        } = &message
        {
            self.described(node, *said, (**view).clone());
        }
        let Some(id) = self
            .daemon(node)
            .and_then(|daemon| daemon.rpcs.remove(&rpc))
        else {
            return;
        };
        let applied = self.daemon(node).map_or(0, |daemon| daemon.applied);
        let hasty = self.mutant == Some(Mutant::OneFileClaims);
        let mut in_part = false;
        let Some(flow) = self
            .daemon(node)
            .and_then(|daemon| daemon.flows.get_mut(&id))
        else {
            return;
        };
        let mark = flow.mark;
        let answer = match (&mut flow.waits, message) {
            (
                Waits::Command {
                    rpc: asked,
                    applies,
                    ..
                },
                Message::Proposed { answer, .. },
            ) if *asked == rpc => match answer {
                Some((index, Reply::Done { .. })) if applied < index => {
                    *applies = Some(index);
                    return;
                }
                Some((_, Reply::Done { .. })) => Answer::Done,
                Some((_, Reply::Rejected(why))) => {
                    failed(FailureKind::Log, &format!("refused: {why}"))
                }
                // The proposal is retried when the wait ends.
                None => return,
            },
            (
                Waits::Confirm {
                    rpc: asked,
                    applies,
                },
                Message::Confirmed { index, .. },
            ) if *asked == rpc => match index {
                Some(index) if applied < index => {
                    *applies = Some(index);
                    return;
                }
                Some(_) => return self.confirmed_flow(node, id),
                None => failed(FailureKind::Log, "no quorum confirms"),
            },
            (Waits::Ready { rpc: asked }, Message::Ready { nonce, .. }) if *asked == rpc => {
                match nonce {
                    Ok(Some(nonce)) => Answer::Ready(Ready {
                        addresses: vec![nonce.to_string()],
                        fingerprint: Vec::new(),
                    }),
                    Ok(None) => Answer::NotReady {
                        why: "it is still being built".into(),
                        for_good: false,
                    },
                    Err(why) => Answer::NotReady {
                        why: why.clone(),
                        for_good: true,
                    },
                }
            }
            (
                Waits::Monitor {
                    rpc: asked, view, ..
                },
                Message::Told {
                    refused, view: of, ..
                },
            ) if *asked == rpc => match (refused, of) {
                (Some(why), _) => failed(FailureKind::Host, &why),
                (None, Some(of)) if *view => Answer::Monitor(*of),
                (None, _) => Answer::Done,
            },
            (
                Waits::Calls {
                    asked,
                    open,
                    failures,
                    done,
                    newest,
                },
                Message::Answer { answer, .. },
            ) => {
                let Some(file) = open.remove(&rpc) else {
                    return;
                };
                match answer {
                    storage::Answer::Done { .. } => *done += 1,
                    storage::Answer::Found { token, .. } => *newest = token.max(*newest),
                    storage::Answer::Denied => {
                        let kind = FailureKind::RefusedForGood;
                        failures.insert(file, Failure::new(kind, "the storage refuses"));
                    }
                    _ => {
                        let kind = FailureKind::Burnt;
                        failures.insert(file, Failure::new(kind, "another group"));
                    }
                }
                // The mutant accepts one file's acknowledgement for all files.
                let hasty = hasty && *done > 0 && *asked == Asked::Claim;
                if !open.is_empty() && !hasty {
                    return;
                }
                in_part = *asked == Asked::Claim && *done > 0 && !failures.is_empty();
                // Report the first failed file, as the broker does.
                match failures.pop_first() {
                    Some((_, failure)) if !hasty => Answer::Failed(failure),
                    _ if *asked == Asked::Write => flow.written.take().unwrap_or(Answer::Done),
                    _ if *newest > Token(0) => Answer::Newest {
                        token: *newest,
                        apart: 1,
                    },
                    _ => Answer::Done,
                }
            }
            _ => return,
        };
        self.counts.claims_in_part += u64::from(in_part);
        if let Some(mark) = mark {
            self.marked(node, mark, When::Done);
        }
        self.answer(node, id, answer);
    }

    fn confirmed_flow(&mut self, node: usize, id: u64) {
        let state = self.daemon(node).map(|daemon| daemon.state.clone());
        if let Some(state) = state {
            self.answer(node, id, Answer::Confirmed(state));
        }
    }

    /// Resumes the flows whose entries have been applied.
    pub fn flows_applied(&mut self, node: usize) {
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let applied = daemon.applied;
        let due = |index: &Option<usize>| index.is_some_and(|index| index <= applied);
        let mut ready: Vec<(u64, bool)> = Vec::new();
        for flow in daemon.flows.values() {
            match &flow.waits {
                Waits::Command { applies, .. } if due(applies) => ready.push((flow.id, false)),
                Waits::Confirm { applies, .. } if due(applies) => ready.push((flow.id, true)),
                _ => {}
            }
        }
        for (id, confirms) in ready {
            match confirms {
                true => self.confirmed_flow(node, id),
                false => self.go_on(node, id, Answer::Done),
            }
        }
    }

    /// Handles the expiry of a flow's timer.
    pub fn flow_waited(&mut self, node: usize, id: u64, wait: u64) {
        let Some(mut flow) = self.take(node, id) else {
            return;
        };
        if flow.wait != wait {
            return self.keep(node, flow);
        }
        let answer = match std::mem::replace(&mut flow.waits, Waits::Nothing) {
            Waits::Nothing => return self.keep(node, flow),
            Waits::Time(answer) => answer,
            Waits::Held(step) => return self.carry_out(node, flow, step),
            Waits::Command {
                envelope,
                until,
                rpc,
                applies: Some(index),
            } => {
                // The leader has applied the entry, so this replica will too.
                let waits = Waits::Command {
                    envelope,
                    until,
                    rpc,
                    applies: Some(index),
                };
                let later = self.now + S;
                return self.wait_for(node, flow, waits, later);
            }
            Waits::Command {
                envelope, until, ..
            } if self.now < until => return self.ask_leader(node, flow, envelope, until),
            Waits::Command { .. } => failed(FailureKind::Log, "nobody knows what became of it"),
            // Without a reply, the claim may or may not have executed.
            Waits::Calls {
                asked: Asked::Claim,
                done,
                ..
            } => {
                self.counts.claims_in_part += u64::from(done > 0);
                failed(FailureKind::Burnt, "no answer")
            }
            Waits::Calls { .. } => failed(FailureKind::Storage, "the storage does not answer"),
            Waits::Confirm { .. } => failed(FailureKind::Log, "no quorum confirms"),
            Waits::Monitor { lenient: true, .. } => Answer::Done,
            Waits::Monitor { .. } => failed(FailureKind::Host, "the monitor does not answer"),
            Waits::Ready { .. } => Answer::NotReady {
                why: "it does not answer".into(),
                for_good: false,
            },
            Waits::End(nonce) => {
                crate::invariants::ends(self, node, nonce);
                self.end_monitor(node, nonce, "as the log says");
                if let Some(daemon) = self.daemon(node) {
                    daemon.sight.remove(&nonce);
                }
                Answer::Done
            }
            Waits::Pause(ended) => return self.end_flow(node, ended),
        };
        self.keep(node, flow);
        self.go_on(node, id, answer);
    }
}
