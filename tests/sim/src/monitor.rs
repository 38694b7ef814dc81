//! A monitor process and the guest in it: numbered writes, flushes, and a check of what is read.

use std::collections::BTreeMap;

use cluster_model::node::phase::{self, Phase};
use cluster_model::ownership::lease_deadline::LeaseDeadline;
use cluster_model::ownership::lease_deadline::permit::{
    Expected, Offered, PermitRefused, RunPermit,
};
use cluster_model::{
    Arrival, LogIndex, MigrationId, MonitorActivity, MonitorMigration, MonitorView, Side,
    SnapshotId, Token, VmId,
};

use crate::storage::{BLOCKS, Block, File};

/// The guest's memory: what moves with a migration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Guest {
    /// Whether it has read its disk since it booted.
    pub booted: bool,
    /// The last number it wrote.
    pub written: u64,
    /// What it expects in each block.
    pub expects: [u64; BLOCKS],
    /// Numbers that are answered and not committed, with the verifier they were answered under.
    pub uncommitted: BTreeMap<u64, u64>,
    /// How often it has run a step: a copy that fell back in time shows.
    pub steps: u64,
}

/// A call of the monitor that is not answered.
#[derive(Clone, Debug, PartialEq)]
pub enum Pending {
    /// A write of that number.
    Write(u64),
    /// The check of a file, and what was flushed when it was asked for.
    Read(usize, u64),
    /// A commit of a file, up to that number.
    Commit(usize, u64),
}

/// Its part in a migration.
#[derive(Clone, Debug)]
pub struct Part {
    /// Which.
    pub id: MigrationId,
    /// On which side.
    pub side: Side,
    /// The node of the other side.
    pub peer: usize,
    /// The other side's monitor, once known.
    pub peer_nonce: Option<u64>,
    /// Source: the destination has answered.
    pub welcomed: bool,
    /// Source: how often it has looked for that answer.
    pub looks: u32,
    /// Destination: *quiet* arrived.
    pub quiet_received: bool,
    /// It failed, and why.
    pub failed: Option<String>,
    /// Destination: how much of the memory is there.
    pub memory: Arrival,
    /// Destination: how often the source has served some of it, and when it did last, real time.
    pub served: (u64, u64),
}

impl Part {
    /// One that has just begun.
    pub fn new(id: MigrationId, side: Side, peer: usize, peer_nonce: Option<u64>) -> Part {
        Part {
            id,
            side,
            peer,
            peer_nonce,
            welcomed: false,
            looks: 0,
            quiet_received: false,
            failed: None,
            memory: Arrival::Whole,
            served: (0, 0),
        }
    }
}

/// What a daemon asks of a monitor. It waits in the monitor's socket: a stopped process carries it out when it goes
/// on, whoever has given up waiting meanwhile.
#[derive(Clone, Debug)]
pub enum MonitorCall {
    /// A permit.
    Run(Offered),
    /// Take up that token, for these files.
    Rekey(Token, Vec<File>),
    /// Move the disks in place, into these files, which are under that token.
    CopyDisks(MigrationId, Vec<File>, Token),
    /// Stop the guest.
    Stop {
        /// Its token.
        token: Token,
        /// Leave behind what is not on the disk.
        forced: bool,
    },
    /// Keep up these snapshots under that token.
    KeepSnapshots(Token, Vec<SnapshotId>),
    /// Carry out the wishes of that entry under that token.
    TellWishes(Token, LogIndex),
    /// Send the machine to that monitor of that node.
    Send {
        /// Which migration.
        migration: MigrationId,
        /// Which node.
        peer: usize,
        /// Which monitor there.
        peer_nonce: u64,
    },
    /// End the sending.
    CancelSend(MigrationId),
    /// Say how it stands.
    Describe,
}

/// A monitor. Its phases, its permits and its lease are the product's.
#[derive(Debug)]
pub struct Monitor {
    /// Its machine.
    pub vm: VmId,
    /// Drawn when it started.
    pub nonce: u64,
    /// Its files, as they were found when it was built; the guest's blocks lie striped over them.
    pub files: Vec<File>,
    /// The files of a move in place, and their token.
    pub copies: Option<(Vec<File>, Token)>,
    /// It goes on without a lease, until the storage refuses it.
    pub runs_until_fenced: bool,
    /// What a guest that boots has read of its files so far.
    pub read: BTreeMap<usize, [Block; BLOCKS]>,
    /// The token that its disks are under.
    pub token: Token,
    /// The highest token it was told.
    pub highest: Token,
    /// How it stands.
    pub phase: Phase,
    /// A vCPU is in the guest: it was let in while the deadline was ahead, and nothing has got it out since.
    pub in_guest: bool,
    /// Until when the guest may run, and by whose word.
    pub fuse: LeaseDeadline,
    /// Given back when the guest was stopped for its cutover.
    pub cutover_permit: Option<RunPermit>,
    /// Source: it said *quiet* and was not let run since.
    pub said_quiet: bool,
    /// Its part in a migration.
    pub part: Option<Part>,
    /// Its guest.
    pub guest: Guest,
    /// Calls under way: number, when sent (real time), which, under which token.
    pub calls: BTreeMap<u64, (u64, Pending, Token)>,
    /// Writes to send again after a re-key, in order.
    pub again: Vec<u64>,
    /// What its guest wrote when its hypervisor let it run by itself: its disk has not heard of it.
    pub kept_out: Option<u64>,
    /// A re-key sends them under its new token; this call waits for it.
    pub rekeying: Option<u64>,
    /// A write of its present token has no answer and no hope of one.
    pub in_doubt: bool,
    /// The snapshots that it keeps up.
    pub snapshots: Vec<SnapshotId>,
    /// The last entry whose wishes it has carried out.
    pub wishes: LogIndex,
    /// It was asked to stop its guest.
    pub stop_asked: bool,
    /// It was stopped with writes under way.
    pub undrained: bool,
    /// Until when the process is stopped (SIGSTOP), real time.
    pub paused_until: u64,
    /// A timer chain is running for its guest.
    pub ticking: bool,
    /// How often it has described itself.
    pub said: u64,
    /// The mutant's: it was stopping for a cutover when it was let run again.
    pub goes_on_to_quiet: bool,
}

impl Monitor {
    /// A new one that waits for its permit.
    pub fn new(vm: VmId, nonce: u64, token: Token, phase: Phase, files: Vec<File>) -> Monitor {
        Monitor {
            vm,
            files,
            copies: None,
            runs_until_fenced: false,
            read: BTreeMap::new(),
            nonce,
            token,
            highest: token,
            phase,
            in_guest: false,
            fuse: LeaseDeadline::default(),
            cutover_permit: None,
            said_quiet: false,
            part: None,
            guest: Guest::default(),
            calls: BTreeMap::new(),
            again: Vec::new(),
            kept_out: None,
            rekeying: None,
            in_doubt: false,
            snapshots: Vec::new(),
            wishes: LogIndex::default(),
            stop_asked: false,
            undrained: false,
            paused_until: 0,
            ticking: false,
            said: 0,
            goes_on_to_quiet: false,
        }
    }

    /// The process is stopped (SIGSTOP): its vCPUs leave the guest, and find the deadline when they are to go in again.
    pub fn pause(&mut self, until: u64) {
        self.paused_until = self.paused_until.max(until);
        self.in_guest = false;
    }

    /// Whether its guest executes at that moment of real time.
    pub fn executes(&self, now: u64) -> bool {
        self.in_guest && self.paused_until <= now
    }

    /// Until when the guest may run, on the host's clock that never stops, µs.
    pub fn deadline(&self) -> u64 {
        self.fuse.deadline_ns() / 1_000
    }

    /// Takes a permit that came for a good one, or says why it is none.
    pub fn accept(&mut self, offered: &Offered, now_ns: u64) -> Result<RunPermit, PermitRefused> {
        let expected = Expected {
            vm: self.vm,
            nonce: self.nonce,
            highest_token: self.highest,
            disk_token: self.token,
        };
        self.highest = self.highest.max(offered.token);
        RunPermit::new(offered, &expected, now_ns)
    }

    /// Takes a step of the table; whether it is one.
    pub fn step(&mut self, event: phase::Event) -> bool {
        use phase::Event;
        let Ok(next) = self.phase.after(event) else {
            return false;
        };
        self.phase = next;
        self.in_guest &= next == Phase::Running;
        match event {
            Event::StopForCutover => self.cutover_permit = self.fuse.stop(),
            Event::SaidQuiet => self.fuse.rest(),
            Event::LeaseLapsed
            | Event::MemoryCutOff
            | Event::DiskRefused
            | Event::ShutDown
            | Event::Failed => {
                self.fuse.close();
            }
            Event::Permitted | Event::Rekeyed | Event::GaveUp | Event::Arrived => {}
        }
        true
    }

    /// Whether a write is unanswered.
    pub fn writes_unanswered(&self) -> bool {
        self.calls
            .values()
            .any(|(_, what, _)| matches!(what, Pending::Write(_)))
    }

    /// As it describes itself.
    pub fn view(&self, host_now: u64) -> MonitorView {
        MonitorView {
            vm: self.vm,
            token: self.token,
            nonce: self.nonce,
            phase: self.phase.seen(),
            said_quiet: self.said_quiet,
            writes_unanswered: self.in_doubt || self.writes_unanswered(),
            write_latency_p999_us: 0,
            stop_asked: self.stop_asked,
            undrained: self.undrained,
            reboots: 0,
            to_restart: false,
            snapshots: self.snapshots.clone(),
            attends: MonitorActivity {
                wishes: Some(self.wishes),
                resumes_snapshots: true,
                ..MonitorActivity::default()
            },
            migration: self.part.as_ref().map(|part| MonitorMigration {
                id: part.id,
                side: part.side,
                quiet_received: part.quiet_received,
                blackout_ms: 0,
                failed: part.failed.clone(),
                memory: part.memory,
            }),
            failure: (self.phase == Phase::Failed).then(|| "the guest failed".into()),
            lease_deadline_passed: self.deadline() != 0 && self.deadline() <= host_now,
        }
    }

    /// Which of its files holds the block of that number.
    pub fn file_of(&self, number: u64) -> usize {
        number as usize % BLOCKS % self.files.len().max(1)
    }

    /// The places of the blocks that lie in a file.
    fn places(&self, file: usize) -> impl Iterator<Item = usize> + use<> {
        (file..BLOCKS).step_by(self.files.len().max(1))
    }

    /// What the guest makes of one of its files: the first thing that is wrong, if any.
    pub fn check(&mut self, file: usize, blocks: &[Block; BLOCKS], witness: u64) -> Option<String> {
        // Everything up to the witness must be there, but for what was overwritten later.
        for at in self.places(file) {
            let due = (0..=witness).rev().find(|n| *n as usize % BLOCKS == at);
            if due.is_some_and(|due| blocks[at].0 < due) {
                return Some(format!(
                    "{}: block {at} holds {} and {due:?} was flushed, {witness} the last",
                    self.vm, blocks[at].0
                ));
            }
        }
        if !self.guest.booted {
            self.read.insert(file, *blocks);
            if self.read.len() == self.files.len() {
                self.boot();
            }
            return None;
        }
        for at in self.places(file) {
            let block = blocks[at];
            let unanswered = self.calls.values().any(
                |(_, what, _)| matches!(what, Pending::Write(n) if *n as usize % BLOCKS == at),
            );
            let again = self.again.iter().any(|n| *n as usize % BLOCKS == at);
            let lost_and_known = self
                .guest
                .uncommitted
                .keys()
                .any(|n| *n as usize % BLOCKS == at);
            if block.0 != self.guest.expects[at] && !unanswered && !again && !lost_and_known {
                return Some(format!(
                    "{}: block {at} holds {} (of {}) and {} was written",
                    self.vm, block.0, block.1, self.guest.expects[at]
                ));
            }
        }
        None
    }

    /// Every file is read: the guest knows what it wrote last.
    fn boot(&mut self) {
        let held = |at: usize| {
            self.read
                .get(&self.file_of(at as u64))
                .map_or(0, |read| read[at].0)
        };
        let blocks: [u64; BLOCKS] = std::array::from_fn(held);
        let highest = blocks.into_iter().max().unwrap_or(0);
        self.guest.booted = true;
        self.guest.written = highest;
        // What was under way when the last guest died may have left holes below the highest number:
        // they are filled before anything new is written, as a journal is replayed.
        let first = (highest + 1).saturating_sub(BLOCKS as u64).max(1);
        for number in first..=highest {
            let at = number as usize % BLOCKS;
            self.guest.expects[at] = number;
            if blocks[at] != number {
                self.again.push(number);
            }
        }
        self.read.clear();
    }
}

impl Monitor {
    /// Its disk goes on under a token that is claimed and confirmed: what was not answered or not committed is sent again.
    pub fn take_up(&mut self, token: Token) {
        self.token = token;
        self.in_doubt = false;
        self.again_everything();
    }

    /// Everything that is not known to be on the disk is to be written again, in order.
    pub fn again_everything(&mut self) {
        let mut again: Vec<u64> = self.guest.uncommitted.keys().copied().collect();
        again.append(&mut self.again);
        for (_, what, _) in std::mem::take(&mut self.calls).into_values() {
            if let Pending::Write(number) = what {
                again.push(number);
            }
        }
        again.sort_unstable();
        again.dedup();
        self.guest.uncommitted.clear();
        self.again = again;
    }
}
