//! Turns each flow step into proposals, storage calls and monitor requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::node::agent::Act;
use cluster_model::node::flow::{Answer, DiskPosition, FailureKind, Step, WaitReason};
use cluster_model::node::phase::{Event, Phase};
use cluster_model::ownership::lease_deadline::permit::Offered;
use cluster_model::{
    Command, Disk, Envelope, MigrationId, OnIsolation, RequestId, Side, Token, VmId,
};
use rand::RngExt;

use super::{Flow, StorageOp, Wait, failed};
use crate::monitor::{MigrationRole, Monitor, MonitorCall};
use crate::mutants::Mutant;
use crate::snapshots::BrokerWrite;
use crate::storage::Call;
use crate::world::{Endpoint, MS, Message, S, World, node_of};

/// The timeout of a proposal or a confirmation.
const TIMEOUT: u64 = 5 * S;
/// The timeout of a broker's storage call.
const CALL_TIMEOUT: u64 = 2 * S;
/// The timeout of a call to a monitor.
const MONITOR_TIMEOUT: u64 = 5 * S;
/// The timeout of a re-key, which resends every held write.
const REKEY_TIMEOUT: u64 = 30 * S;
/// The timeout of one readiness request to the destination.
const ASK_TIMEOUT: u64 = 3 * S;

impl World {
    pub(super) fn send_step(&mut self, node: usize, mut flow: Flow, step: Step) {
        let soon = self.now + self.rng.random_range(50..5 * MS);
        match step {
            Step::EnsureBroker => self.wait_for(node, flow, Wait::Time(Answer::Done), soon),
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
            } => self.call(node, flow, StorageOp::Make, (vm, incoming), token),
            Step::Claim {
                vm,
                token,
                incoming,
            } => self.call(node, flow, StorageOp::Claim, (vm, incoming), token),
            Step::VerifyAndCommit { vm, token } => {
                self.call(node, flow, StorageOp::VerifyAndCommit, (vm, None), token);
            }
            Step::LookAtDisks { vm } => {
                self.call(node, flow, StorageOp::Look, (vm, None), Token(0));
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
                let answer = if disk < machine.disks.len() {
                    Answer::RevertFrom(DiskPosition { disk, offset: 0 })
                } else {
                    Answer::Done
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
                self.call(node, flow, StorageOp::Claim, (vm, None), token);
            }
            Step::CommitRetired { vm, token } => {
                self.call(node, flow, StorageOp::VerifyAndCommit, (vm, None), token);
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
            Step::Wait { mut ns, why } => {
                if self.mutant == Some(Mutant::NoWaitAfterClaim)
                    && matches!(why, WaitReason::Settle(_))
                {
                    let state = flow.core.state();
                    ns = state.settle(&state.vms[&flow.core.vm()], 0).ms * 1_000_000;
                }
                let until = self.after(node, ns / 1_000);
                self.wait_for(node, flow, Wait::Time(Answer::Done), until);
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
                self.advance_flow(node, id, Answer::Done);
            }
            Step::Built => {
                let answer = match flow.built.take() {
                    Some(nonce) => self.found(node, nonce),
                    None => failed(FailureKind::Host, "it did not start"),
                };
                let until = self.now + self.rng.random_range(MS..250 * MS);
                self.wait_for(node, flow, Wait::Time(answer), until);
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
                self.wait_for(node, flow, Wait::End(nonce), until);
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
                let to = Endpoint::Daemon(node_of(to));
                self.send(
                    Endpoint::Daemon(node),
                    to,
                    Message::AskReady { rpc, migration },
                );
                let until = self.now + ASK_TIMEOUT;
                self.wait_for(node, flow, Wait::Ready { rpc }, until);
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
        let until = self.now + TIMEOUT;
        self.ask_leader(node, flow, envelope, until);
    }

    /// Sends the flow's command to the leader, with retries until `until`.
    pub(super) fn ask_leader(
        &mut self,
        node: usize,
        flow: Flow,
        envelope: Arc<Envelope>,
        until: u64,
    ) {
        let rpc = self.rpc(node, flow.id);
        if let Some(leader) = self.hosts[node].raft.leader {
            let envelope = envelope.clone();
            let message = Message::Propose { rpc, envelope };
            self.send(Endpoint::Daemon(node), Endpoint::Daemon(leader), message);
        }
        let waits = Wait::Command {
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
        asked: StorageOp,
        (vm, incoming): (VmId, Option<MigrationId>),
        token: Token,
    ) {
        let machine = flow.core.state().as_received(vm, incoming);
        let files: Vec<Disk> = match machine {
            None => Vec::new(),
            Some(machine) if asked == StorageOp::Make => {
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
        if asked == StorageOp::Make && files.is_empty() {
            // The disks only grow, and file sizes are not modeled.
            let soon = self.now + self.rng.random_range(MS..50 * MS);
            return self.wait_for(node, flow, Wait::Time(Answer::Done), soon);
        }
        let mut open = BTreeMap::new();
        for (at, disk) in files.into_iter().enumerate() {
            let (file, since) = (self.file(&disk), disk.since);
            let call = match asked {
                StorageOp::Make => Call::Make { file, token, since },
                StorageOp::Claim => Call::Claim { file, token },
                StorageOp::VerifyAndCommit => Call::VerifyAndCommit { file, token },
                StorageOp::Look | StorageOp::Write => Call::Look { file },
            };
            let rpc = self.rpc(node, flow.id);
            open.insert(rpc, at);
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Server(file.server));
            self.send(from, to, Message::Call { rpc, call });
        }
        let waits = Wait::Calls {
            asked,
            open,
            failures: BTreeMap::new(),
            done: 0,
            newest: Token(0),
        };
        let until = self.now + CALL_TIMEOUT;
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
        let waits = Wait::Calls {
            asked: StorageOp::Write,
            open: [(rpc, 0)].into(),
            failures: BTreeMap::new(),
            done: 0,
            newest: Token(0),
        };
        let until = self.now + CALL_TIMEOUT;
        self.wait_for(node, flow, waits, until);
    }

    fn confirm(&mut self, node: usize, flow: Flow) {
        let rpc = self.rpc(node, flow.id);
        if let Some(leader) = self.hosts[node].raft.leader {
            let (here, there) = (Endpoint::Daemon(node), Endpoint::Daemon(leader));
            self.send(here, there, Message::Confirm { rpc });
        }
        let until = self.now + TIMEOUT;
        let applies = None;
        self.wait_for(node, flow, Wait::Confirm { rpc, applies }, until);
    }

    fn ask_monitor(&mut self, node: usize, flow: Flow, nonce: u64, call: MonitorCall) {
        if !self.hosts[node].monitors.contains_key(&nonce) {
            let soon = self.now + self.rng.random_range(50..MS);
            let answer = match call {
                MonitorCall::Describe => Answer::Done,
                _ => failed(FailureKind::Host, "the monitor is gone"),
            };
            return self.wait_for(node, flow, Wait::Time(answer), soon);
        }
        let rpc = self.rpc(node, flow.id);
        let view = matches!(call, MonitorCall::Rekey(..));
        let lenient = matches!(call, MonitorCall::Describe);
        let patience = if view { REKEY_TIMEOUT } else { MONITOR_TIMEOUT };
        let (here, there) = (Endpoint::Daemon(node), Endpoint::Monitor(node, nonce));
        self.send(here, there, Message::Ask { rpc, call });
        let until = self.now + patience;
        let waits = Wait::Monitor { rpc, view, lenient };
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
        monitor.actions_applied = machine
            .as_ref()
            .map(|it| it.wishes.since)
            .unwrap_or_default();
        monitor.runs_until_fenced =
            machine.is_some_and(|machine| machine.spec.on_isolation == OnIsolation::RunUntilFenced);
        monitor.suspends_on = match self.mutant {
            Some(Mutant::ProbeResumesQuiet) => Some(Event::StopForCutover),
            Some(Mutant::ProbeResumesStopped) => Some(Event::ShutDown),
            _ => None,
        };
        if let Some(migration) = incoming {
            let known = flow.core.state().migrations.get(&migration);
            monitor.phase = Phase::Incoming;
            let peer = known.map_or(node, |known| node_of(known.from));
            monitor.part = Some(MigrationRole::new(migration, Side::Destination, peer, None));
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
}
