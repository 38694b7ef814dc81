//! Simulates one VM that moves between two clusters, over a network that loses, repeats and reorders messages.
//!
//! Both logs and the protocol are the real code. Each cluster is one node whose Raft log and lease work, as the main simulation
//! checks; its agent and monitor are modelled in `node`. A history may also restore one cluster from an earlier state.

mod node;
mod setup;

use std::collections::BTreeMap;

use cluster_model::remote::protocol::{self, Outgoing};
use cluster_model::remote::{ExportState, RemoteCommand, Request, Response, Target};
use cluster_model::{
    ClusterState, Command, Desired, Envelope, LogIndex, MigrationCause, MigrationOptions, Reply,
    RequestId, Token, Vm,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use self::node::Guest;

const IDS: [&str; 2] = ["aaaaaaaa", "bbbbbbbb"];
const FAULTY_STEPS: u32 = 600;
const CALM_STEPS: u32 = 400;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A quiet source resumes without an abort.
    ResumesUndecided,
    /// The destination decides the commit itself.
    CommitsLocally,
    /// The destination asks for the commit before it has the disk.
    CommitsEarly,
    /// The source forgets a commit that is not acknowledged.
    ForgetsEarly,
    /// A restored cluster ignores what its peer has received.
    IgnoresReceipts,
    /// After an abort, the source resumes under its old token.
    KeepsToken,
}

impl Mutant {
    /// Every mutant.
    pub const ALL: [Mutant; 6] = [
        Mutant::ResumesUndecided,
        Mutant::CommitsLocally,
        Mutant::CommitsEarly,
        Mutant::ForgetsEarly,
        Mutant::IgnoresReceipts,
        Mutant::KeepsToken,
    ];
}

#[derive(Clone, Debug)]
enum Message {
    Request {
        from: usize,
        asked: Outgoing,
    },
    Response {
        to: usize,
        asked: Outgoing,
        response: Result<Response, String>,
    },
}

/// A disk file: its token, and the number of writes that it has.
#[derive(Clone, Copy, Debug)]
struct File {
    token: Token,
    writes: u64,
}

/// One history.
pub struct History {
    random: StdRng,
    mutant: Option<Mutant>,
    logs: [ClusterState; 2],
    guests: [Option<Guest>; 2],
    /// By volume UUID and name.
    files: BTreeMap<(String, String), File>,
    /// The writes that any guest has completed.
    writes: u64,
    network: Vec<Message>,
    backup: Option<(usize, ClusterState)>,
    may_restore: bool,
    is_restored: bool,
    now_ms: u64,
    /// The moves that were committed.
    pub commits: u32,
}

impl History {
    /// Runs the history of a seed.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<History, String> {
        let mut history = History {
            random: StdRng::seed_from_u64(seed),
            mutant,
            logs: Default::default(),
            guests: [None, None],
            files: BTreeMap::new(),
            writes: 0,
            network: Vec::new(),
            backup: None,
            may_restore: seed.is_multiple_of(3),
            is_restored: false,
            now_ms: 0,
            commits: 0,
        };
        history.set_up(seed.is_multiple_of(2));
        for step in 0..FAULTY_STEPS + CALM_STEPS {
            let outcome = history.step(step < FAULTY_STEPS);
            outcome.map_err(|violation| format!("seed {seed}, step {step}: {violation}"))?;
        }
        let end = history.check_end();
        end.map_err(|violation| format!("seed {seed}: {violation}"))?;
        Ok(history)
    }

    fn propose(&mut self, side: usize, command: impl Into<Command>) -> Reply {
        self.now_ms += 60_000;
        let envelope = Envelope {
            request: RequestId(self.now_ms.to_string()),
            actor: "simulation".into(),
            at_ms: self.now_ms,
            asked: None,
            command: command.into(),
        };
        let log = &mut self.logs[side];
        log.apply(LogIndex(log.applied.0 + 1), &envelope)
    }

    fn vm(&self, side: usize) -> Option<Vm> {
        self.logs[side].vms.values().next().cloned()
    }

    fn step(&mut self, is_faulty: bool) -> Result<(), String> {
        let side = self.random.random_range(0..2);
        match self
            .random
            .random_range(0..if is_faulty { 100 } else { 85 })
        {
            0..35 => self.run_node(side)?,
            35..45 => {
                let requests = protocol::requests(&self.logs[side]).into_iter();
                self.network
                    .extend(requests.map(|asked| Message::Request { from: side, asked }));
            }
            45..85 => self.deliver(is_faulty),
            85..96 => self.administer(side),
            96 => self.guests[side] = None,
            _ => self.back_up_or_restore(side),
        }
        let running = self.guests.iter().flatten().filter(|it| it.is_running());
        match running.count() {
            0 | 1 => Ok(()),
            _ => Err("both clusters run the VM".into()),
        }
    }

    fn deliver(&mut self, is_faulty: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.network.len());
        let message = match is_faulty && self.random.random_ratio(1, 8) {
            true => self.network[at].clone(),
            false => self.network.swap_remove(at),
        };
        let is_lost = is_faulty && self.random.random_ratio(1, 12);
        match message {
            Message::Request { from, asked } => {
                let response = match is_lost {
                    true => Err("timeout".into()),
                    false => Ok(self.serve(1 - from, asked.request.clone())),
                };
                self.network.push(Message::Response {
                    to: from,
                    asked,
                    response,
                });
            }
            Message::Response {
                to,
                asked,
                mut response,
            } => {
                if let (Some(Mutant::IgnoresReceipts), Ok(Response::Received(received))) =
                    (self.mutant, &mut response)
                {
                    received.vms.clear();
                }
                let response = if is_lost {
                    Err("timeout".into())
                } else {
                    response
                };
                if let Some(command) = protocol::outcome(&self.logs[to], &asked, response) {
                    self.propose(to, command);
                }
            }
        }
    }

    fn serve(&mut self, side: usize, request: Request) -> Response {
        let from = IDS[1 - side];
        match protocol::effect(&self.logs[side], from, &request, &"0".repeat(64)) {
            Err(refusal) => return refusal,
            Ok(None) => {}
            Ok(Some(command)) => {
                if let Err(rejection) = self.propose(side, command).into_result() {
                    return protocol::refusal(&self.logs[side], &rejection);
                }
                if let Request::Commit { key, .. } = request
                    && let Some(export) = self.logs[side].remotes.exports.get(&key.migration)
                    && matches!(export.state, ExportState::Committed { .. })
                {
                    self.commits += 1;
                    if self.mutant == Some(Mutant::ForgetsEarly) {
                        self.propose(
                            side,
                            RemoteCommand::Forget {
                                migration: key.migration,
                            },
                        );
                    }
                }
            }
        }
        protocol::answer(&self.logs[side], from, &request)
    }

    fn administer(&mut self, side: usize) {
        let Some(vm) = self.vm(side) else {
            return;
        };
        let desire = |desired| Command::SetDesired {
            vm: vm.id,
            desired,
            forced: false,
            on: None,
        };
        // A restored log may name a file that is not deleted yet, although its VM has since left and returned.
        let is_tidy =
            |log: &ClusterState| log.remotes.exports.is_empty() && log.leftovers.is_empty();
        let may_move = !self.may_restore || self.logs.iter().all(is_tidy);
        let command = match (
            self.random.random_range(0..20),
            self.logs[side].open_migration(vm.id),
        ) {
            (0, Some(open)) => Command::AbortMigration {
                migration: open.id,
                reason: "cancelled".into(),
            },
            (1, None) => desire(Desired::Stopped),
            (2..6, None) => desire(Desired::Running),
            (6.., None) if may_move => {
                let target = Target {
                    cluster: IDS[1 - side].into(),
                    with_storage: true,
                    ..Target::default()
                };
                let (options, cause) = (MigrationOptions::default(), MigrationCause::Asked);
                RemoteCommand::Export {
                    vm: vm.id,
                    target,
                    options,
                    cause,
                }
                .into()
            }
            _ => return,
        };
        self.propose(side, command);
    }

    fn back_up_or_restore(&mut self, side: usize) {
        if !self.may_restore || self.is_restored {
            return;
        }
        match self.backup.take() {
            Some((side, log)) if self.random.random_ratio(1, 2) => {
                (self.logs[side], self.guests[side], self.is_restored) = (log, None, true);
                // The cluster's requests may still arrive, but their responses are dropped.
                self.network
                    .retain(|it| !matches!(it, Message::Response { to, .. } if *to == side));
                self.recover(side);
            }
            Some(backup) => self.backup = Some(backup),
            None => self.backup = Some((side, self.logs[side].clone())),
        }
    }

    /// After the faults have ended, the VM has one owner and one file, and nothing of a move is left.
    fn check_end(&self) -> Result<(), String> {
        if self.writes > 0 && self.files.values().all(|file| file.writes != self.writes) {
            return Err("the latest disk is gone".into());
        }
        let owners = (0..2).filter_map(|side| self.vm(side)).count();
        // A restored cluster may have lost the VM's record, or need an administrator's decision.
        if self.is_restored {
            return Ok(());
        }
        let unfinished = self
            .logs
            .iter()
            .map(|log| log.remotes.exports.len() + log.remotes.imports.len());
        match (owners, unfinished.sum::<usize>(), self.files.len()) {
            (1, 0, 0 | 1) => Ok(()),
            found => Err(format!("owners, unfinished moves and files: {found:?}")),
        }
    }
}
