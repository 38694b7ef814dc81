//! Simulates one VM that moves between two clusters, over a network that loses, repeats and reorders messages.
//!
//! Both logs, the protocol and both node agents are the real code. Each cluster is one node whose Raft log and lease
//! work, as the main simulation checks. A history may also restore one cluster from an earlier state, and let an
//! administrator resolve moves, so that both clusters list the VM.

mod administrator;
mod agent;
mod monitors;
mod setup;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::remote::protocol::{self, Outgoing};
use cluster_model::remote::{ExportState, RemoteCommand, Request, Response};
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::{ClusterState, Command, Envelope, LogIndex, Reply, RequestId, Vm};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::agent::Daemon;
use self::monitors::Monitor;
use self::storage::{File, FileKey};

const IDS: [&str; 2] = ["aaaaaaaa", "bbbbbbbb"];
const FAULTY_STEPS: u32 = 1_500;
const CALM_STEPS: u32 = 1_000;
const STEP_NS: u64 = 20_000_000;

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
    /// A refused guest gets a token above whichever one its file has, and resumes.
    PassesForeignTokens,
    /// Files are claimed without a look at their owner record.
    ClaimsForeignFiles,
    /// Files are deleted without a look at their owner record.
    DeletesForeignFiles,
}

impl Mutant {
    /// Every mutant.
    pub const ALL: [Mutant; 8] = [
        Mutant::ResumesUndecided,
        Mutant::CommitsLocally,
        Mutant::CommitsEarly,
        Mutant::ForgetsEarly,
        Mutant::IgnoresReceipts,
        Mutant::PassesForeignTokens,
        Mutant::ClaimsForeignFiles,
        Mutant::DeletesForeignFiles,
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

/// One history.
pub struct History {
    random: StdRng,
    mutant: Option<Mutant>,
    logs: [Arc<ClusterState>; 2],
    daemons: [Daemon; 2],
    /// By nonce.
    monitors: [BTreeMap<u64, Monitor>; 2],
    files: BTreeMap<FileKey, File>,
    /// The VM's owner record, by volume UUID.
    records: BTreeMap<String, OwnerRecord>,
    /// The writes that any guest has completed.
    writes: u64,
    network: Vec<Message>,
    backup: Option<(usize, Arc<ClusterState>)>,
    may_restore: bool,
    is_restored: bool,
    may_resolve: bool,
    /// Whether an administrator has overruled the protocol, so that both clusters may list the VM.
    is_overruled: bool,
    /// The wall clock of log entries, which runs fast enough that crashes do not add up to a hold.
    now_ms: u64,
    /// The agents' clock.
    now_ns: u64,
    /// The moves that were committed.
    pub commits: u32,
    /// The VMs that were held because the other cluster had their disks.
    pub holds: u32,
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
            daemons: Default::default(),
            monitors: Default::default(),
            files: BTreeMap::new(),
            records: BTreeMap::new(),
            writes: 0,
            network: Vec::new(),
            backup: None,
            may_restore: seed.is_multiple_of(3),
            is_restored: false,
            may_resolve: seed.is_multiple_of(4),
            is_overruled: false,
            now_ms: 0,
            now_ns: 0,
            commits: 0,
            holds: 0,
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
        let log = Arc::make_mut(&mut self.logs[side]);
        log.apply(LogIndex(log.applied.0 + 1), &envelope)
    }

    fn vm(&self, side: usize) -> Option<Vm> {
        self.logs[side].vms.records().next().cloned()
    }

    fn step(&mut self, is_faulty: bool) -> Result<(), String> {
        let side = self.random.random_range(0..2);
        self.now_ns += STEP_NS;
        match self.random.random_range(0..200) {
            0..30 => self.decide(side),
            30..80 => self.advance_flows(side),
            80..100 => self.run_monitors(side)?,
            100..106 => self.schedule(side),
            106..114 => self.maintain_volumes(side),
            114..126 => {
                let requests = protocol::requests(&self.logs[side]).into_iter();
                self.network
                    .extend(requests.map(|asked| Message::Request { from: side, asked }));
            }
            126..186 => self.deliver(is_faulty),
            _ if !is_faulty => self.follow_advice(side),
            186..194 => self.administer(side),
            194..196 => self.overrule(side),
            196 if self.random.random() => self.monitors[side].clear(),
            196 => self.start_daemon(side, false),
            _ => self.back_up_or_restore(side),
        }
        // A guest that has lost its disks to the other cluster notices that at its next write.
        if self.runs(0) && self.runs(1) && !self.is_overruled {
            Err("both clusters run the VM".into())
        } else {
            Ok(())
        }
    }

    fn deliver(&mut self, is_faulty: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.network.len());
        let message = if is_faulty && self.random.random_ratio(1, 8) {
            self.network[at].clone()
        } else {
            self.network.swap_remove(at)
        };
        let is_lost = is_faulty && self.random.random_ratio(1, 12);
        match message {
            Message::Request { from, asked } => {
                let response = if is_lost {
                    Err("timeout".into())
                } else {
                    Ok(self.serve(1 - from, asked.request.clone()))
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

    fn back_up_or_restore(&mut self, side: usize) {
        if !self.may_restore || self.is_restored {
            return;
        }
        match self.backup.take() {
            Some((side, log)) if self.random.random_ratio(1, 2) => {
                (self.logs[side], self.is_restored) = (log, true);
                self.monitors[side].clear();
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
        if let Some(hold) = (0..2).find_map(|side| self.vm(side)?.hold()) {
            return Err(format!("the VM is still held: {hold}"));
        }
        let unfinished = self
            .logs
            .iter()
            .map(|log| log.remotes.exports.len() + log.remotes.imports.len());
        match (owners, unfinished.sum::<usize>(), self.files.len()) {
            (1, 0, 0 | 1) => Ok(()),
            found => Err(format!(
                "owners, unfinished moves and files: {found:?}; {:?}",
                self.logs
                    .each_ref()
                    .map(|log| (&log.remotes.exports, &log.remotes.imports))
            )),
        }
    }
}
