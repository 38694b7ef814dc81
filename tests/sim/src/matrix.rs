//! The crash matrix: the allowed outcomes of one fault at one point of one migration.
//!
//! Rows are migration steps: before they start, after they are sent, and after they take effect but before their reply.
//! Columns are faults. No other fault is injected, and all invariants are checked as well.

use std::fmt;

use cluster_model::node::flow::Step;
use cluster_model::node::phase::Phase;
use cluster_model::{Command, MigrationCause, MigrationOptions, MigrationState, Token, VmId, Why};

use crate::mutants::Mutant;
use crate::world::{Event, MS, S, World, node_of};

/// The earliest start of the migration.
const BEGINS: u64 = 7 * S;
/// The duration of a transient fault, which exceeds both the lease and the loss timeout.
const HEALS: u64 = 9 * S;
/// A storage server takes this long to start again.
const SERVER_STARTS: u64 = 2 * S;
/// The longest pause of a guest that is not restarted: two seconds of allowed downtime, plus the time to commit an
/// abort and reclaim the disk.
const DOUBT_MAX: u64 = 3 * S;
/// The extra allowance for a leader election.
const ELECTION: u64 = 1_500 * MS;
/// The seed increment for replacing a run whose leader is on the wrong node.
const HISTORIES_APART: u64 = 1_000_003;
/// The maximum number of seeds tried for one cell.
const HISTORIES_MAX: u32 = 50;
/// Long enough for a lease expiry, a node loss and the migration's 20 s timeout.
const ENDS: u64 = 60 * S;

/// A step of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The destination builds a monitor that receives.
    Build,
    /// The source asks whether it is ready.
    AskReady,
    /// The source's monitor starts sending.
    Send,
    /// Pre-copy is finished, and the guest is about to pause.
    Copied,
    /// The source's guest has stopped, its disk is drained.
    Stopping,
    /// The source sends *quiet* and the remaining state.
    Quiet,
    /// The destination claims the disk.
    Claim,
    /// Everything has arrived at the destination.
    Complete,
    /// The destination proposes the cutover; its effect is the entry at the leader.
    Cutover,
    /// The guest resumes on the destination.
    Run,
    /// The destination reports that it runs.
    Activated,
    /// The source ends its monitor.
    End,
}

/// The progress of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Before,
    Sent,
    /// The step has taken effect, but its reply has not arrived.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The source loses power.
    SourceDies,
    /// The destination loses power.
    DestinationDies,
    /// The leader, a third node, loses power.
    LeaderDies,
    /// The link between source and destination fails.
    LinkCut,
    /// The link between source and leader fails.
    SourceWithoutQuorum,
    /// The link between destination and leader fails.
    DestinationWithoutQuorum,
    /// The storage servers crash, and start again after two seconds.
    ServerRestarts,
    /// `clusterd` of the source is killed; its monitor lives on.
    SourceDaemonDies,
    /// `clusterd` of the destination is killed; its monitor lives on.
    DestinationDaemonDies,
    /// The destination does not reach the storage.
    DestinationWithoutStorage,
}

impl Fault {
    /// All, in the order of the table's columns.
    pub const ALL: [Fault; 10] = [
        Fault::SourceDies,
        Fault::DestinationDies,
        Fault::LeaderDies,
        Fault::LinkCut,
        Fault::SourceWithoutQuorum,
        Fault::DestinationWithoutQuorum,
        Fault::ServerRestarts,
        Fault::SourceDaemonDies,
        Fault::DestinationDaemonDies,
        Fault::DestinationWithoutStorage,
    ];
}

/// The outcome for the VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The migration was aborted, and the VM continues on the source.
    Stayed,
    /// The cutover committed, and the VM continues on the destination.
    Moved,
    /// The VM was restarted.
    Restarted,
    /// The cutover committed, and the VM waits for storage that stays unreachable.
    Waits,
}

impl Outcome {
    /// Returns the letter that [`MATRIX`] uses.
    pub fn letter(self) -> char {
        match self {
            Outcome::Stayed => 's',
            Outcome::Moved => 'm',
            Outcome::Restarted => 'r',
            Outcome::Waits => 'w',
        }
    }
}

/// One fault at one point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    pub stage: Stage,
    pub when: When,
    pub fault: Fault,
    /// Whether the fault is transient.
    pub heals: bool,
}

/// The state of one cell's run.
#[derive(Clone, Debug)]
pub struct Scene {
    cell: Cell,
    parts: Option<Participants>,
    /// The time of the fault.
    sprung_at: Option<u64>,
    /// The start of the current pause after *quiet*.
    quiet_at: Option<u64>,
    doubt_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Participants {
    vm: VmId,
    source: usize,
    destination: usize,
    leader: usize,
    /// The token under which the VM was started.
    image: Token,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct CellResult {
    pub outcome: Outcome,
    /// The time from *quiet* until a guest ran again, or 0 without *quiet*.
    pub doubt_us: u64,
}

/// A step, its progress, and the allowed outcomes per fault: `s` stayed, `m` moved, `r` restarted, `w` waits. A slash
/// separates the outcomes of a permanent fault from those of a transient one.
type Row = (Stage, When, [&'static str; 10]);

/// The matrix.
#[rustfmt::skip]
pub const MATRIX: &[Row] = &[
    //                             source  destin. leader link    source  destin. server   clusterd of       destin. no
    //                             dies    dies    dies   cut     no q.   no q.   restarts source  destin.   storage
    (Stage::Build, When::Before, ["r", "s", "sm", "s/m", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::Build, When::Sent, ["r", "s", "sm", "s/m", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::Build, When::Done, ["r", "s", "sm", "s/m", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::AskReady, When::Before, ["r", "s", "sm", "s/m", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::AskReady, When::Sent, ["r", "s", "sm", "s/m", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::AskReady, When::Done, ["r", "s", "sm", "s/sm", "mr", "s", "sm", "r", "s", "sm"]),
    (Stage::Send, When::Before, ["r", "s", "sm", "s/sm", "m", "s", "sm", "r", "s", "sm"]),
    (Stage::Send, When::Sent, ["r", "s", "sm", "s/sm", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Send, When::Done, ["r", "s", "sm", "s", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Copied, When::Before, ["r", "s", "sm", "s", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Stopping, When::Before, ["r", "s", "sm", "s", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Quiet, When::Before, ["r", "s", "sm", "s", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Quiet, When::Sent, ["mr", "s", "sm", "s", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Claim, When::Before, ["mr", "s", "sm", "sm", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Claim, When::Sent, ["mr", "s", "sm", "sm", "m", "s", "sm", "m", "s", "sm"]),
    (Stage::Claim, When::Done, ["mr", "s", "sm", "sm", "m", "s", "sm", "m", "s", "smr/sm"]),
    (Stage::Complete, When::Done, ["m", "s", "sm", "m", "m", "s", "sm", "m", "s", "smr/sm"]),
    (Stage::Cutover, When::Before, ["m", "s", "sm", "m", "m", "s", "m", "m", "s", "mr/m"]),
    (Stage::Cutover, When::Sent, ["m", "sr", "sm", "m", "m", "sr", "m", "m", "sr", "mr/m"]),
    (Stage::Cutover, When::Done, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Run, When::Before, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Run, When::Sent, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Run, When::Done, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Activated, When::Before, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Activated, When::Sent, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::Activated, When::Done, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::End, When::Before, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
    (Stage::End, When::Sent, ["m", "r", "m", "m", "m", "r", "m", "m", "r", "mr/m"]),
];

impl Cell {
    /// Returns every cell with its allowed outcomes.
    pub fn all() -> impl Iterator<Item = (Cell, &'static str)> {
        MATRIX.iter().flat_map(|(stage, when, outcomes)| {
            let columns = Fault::ALL.into_iter().zip(outcomes);
            columns.flat_map(|(fault, outcomes)| {
                let (never, heals) = outcomes.split_once('/').unwrap_or((outcomes, outcomes));
                [(false, never), (true, heals)].map(|(heals, may)| {
                    let (stage, when) = (*stage, *when);
                    (
                        Cell {
                            stage,
                            when,
                            fault,
                            heals,
                        },
                        may,
                    )
                })
            })
        })
    }

    /// Runs the cell with the first seed whose leader is neither source nor destination.
    ///
    /// # Errors
    /// An invariant is violated, the point is not reached, or the VM does not run or was paused for too long.
    pub fn play(self, seed: u64, mutant: Option<Mutant>) -> Result<CellResult, String> {
        let judged = self.history(seed, mutant, false).judge();
        judged.map_err(|why| format!("{self} of seed {seed}: {why}"))
    }

    /// Runs the cell like [`Cell::play`], and returns the world for inspection.
    pub fn history(self, seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        let mut seed = seed;
        let mut left = HISTORIES_MAX;
        loop {
            let mut world = World::bare(seed, 1, mutant, verbose);
            world.scene = Some(Scene {
                cell: self,
                parts: None,
                sprung_at: None,
                quiet_at: None,
                doubt_us: 0,
            });
            world.at(BEGINS, Event::Scene);
            world.end_at = BEGINS + ENDS;
            world.run_caught();
            left -= 1;
            let begun = world
                .scene
                .as_ref()
                .is_some_and(|scene| scene.parts.is_some());
            if begun || world.violation.is_some() || left == 0 {
                return world;
            }
            seed += HISTORIES_APART;
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let heals = if self.heals { "heals" } else { "stays" };
        write!(
            f,
            "{:?}/{:?}/{:?}/{heals}",
            self.stage, self.when, self.fault
        )
    }
}

/// A flow step's position in the matrix.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    stage: Stage,
    at_source: bool,
    /// Whether the flow step waits for the stage's effect.
    effect: bool,
}

/// Maps a flow step to its migration stage, if it has one.
pub fn mark(step: &Step) -> Option<Mark> {
    let (stage, at_source) = match step {
        Step::Build {
            incoming: Some(_), ..
        }
        | Step::Built => (Stage::Build, false),
        Step::AskReady { .. } => (Stage::AskReady, true),
        Step::Send { .. } => (Stage::Send, true),
        Step::Claim { .. } => (Stage::Claim, false),
        Step::Run(_) => (Stage::Run, false),
        Step::End { .. } => (Stage::End, true),
        Step::Propose(command) => match **command {
            Command::Cutover { .. } => (Stage::Cutover, false),
            Command::Activated { .. } => (Stage::Activated, false),
            _ => return None,
        },
        _ => return None,
    };
    let effect = matches!(step, Step::Built);
    Some(Mark {
        stage,
        at_source,
        effect,
    })
}

impl World {
    /// Requests the migration once the VM runs on a follower.
    pub fn begin_scene(&mut self) {
        let leads = |node: &usize| self.hosts[*node].raft.leader == Some(*node);
        let leader = (0..self.hosts.len()).find(leads);
        let runs = self
            .executing()
            .next()
            .map(|(node, monitor)| (node, monitor.vm));
        let (Some(leader), Some((source, vm))) = (leader, runs) else {
            return self.at(self.now + 500 * MS, Event::Scene);
        };
        let known = &self.truth.state.vms[&vm];
        if !known.ownership.activated
            || self
                .truth
                .state
                .nodes
                .values()
                .any(|node| node.up_since.0 == 0)
        {
            return self.at(self.now + 500 * MS, Event::Scene);
        }
        if leader == source {
            // End this run, so that the next seed is tried.
            self.end_at = self.now;
            return;
        }
        let image = known.ownership.image;
        let destination = (0..self.hosts.len()).find(|&node| node != leader && node != source);
        let Some(destination) = destination else {
            return;
        };
        if let Some(scene) = &mut self.scene {
            scene.parts = Some(Participants {
                vm,
                source,
                destination,
                leader,
                image,
            });
        }
        self.end_at = self.now + ENDS;
        self.ask_for(Command::QueueMigration {
            vm,
            to: crate::world::node_id(destination),
            options: MigrationOptions::default(),
            cause: MigrationCause::Asked,
            why: Why::rule("asked"),
        });
    }

    /// Records the progress of a flow step.
    pub fn marked(&mut self, node: usize, mark: Mark, when: When) {
        let when = if mark.effect { When::Done } else { when };
        // A proposal takes effect at its commit, not at its reply.
        let proposes = matches!(mark.stage, Stage::Cutover | Stage::Activated);
        if !(proposes && when == When::Done) {
            self.point(node, mark.at_source, mark.stage, when);
        }
    }

    /// Injects the cell's fault if the migration has reached the cell's point.
    pub fn point(&mut self, node: usize, at_source: bool, stage: Stage, when: When) {
        let Some(scene) = &mut self.scene else { return };
        let Some(parts) = scene.parts else { return };
        let there = if at_source {
            parts.source
        } else {
            parts.destination
        };
        if node != there {
            return;
        }
        if stage == Stage::Quiet && when == When::Sent {
            scene.quiet_at = Some(self.now);
        }
        let Cell { fault, heals, .. } = scene.cell;
        if scene.sprung_at.is_some() || (stage, when) != (scene.cell.stage, scene.cell.when) {
            return;
        }
        scene.sprung_at = Some(self.now);
        self.end_at = self.now + ENDS;
        self.trace(|| format!("{stage:?} {when:?}: {fault:?}"));
        self.spring(fault, parts);
        if heals {
            self.at(self.now + HEALS, Event::SceneHeals);
        }
    }

    fn spring(&mut self, fault: Fault, parts: Participants) {
        let Participants {
            source,
            destination,
            leader,
            ..
        } = parts;
        let servers = self.hosts.len()..self.links.len();
        let mut cut = |one: usize, other: usize| {
            self.links[one][other] = false;
            self.links[other][one] = false;
        };
        match fault {
            Fault::LinkCut => cut(source, destination),
            Fault::SourceWithoutQuorum => cut(source, leader),
            Fault::DestinationWithoutQuorum => cut(destination, leader),
            Fault::DestinationWithoutStorage => {
                for server in servers {
                    cut(destination, server);
                }
            }
            Fault::SourceDies => self.power_off(source),
            Fault::DestinationDies => self.power_off(destination),
            Fault::LeaderDies => self.power_off(leader),
            Fault::SourceDaemonDies => self.kill_daemon(source),
            Fault::DestinationDaemonDies => self.kill_daemon(destination),
            Fault::ServerRestarts => {
                for server in 0..self.servers.len() {
                    self.servers[server].crash();
                    self.at(self.now + SERVER_STARTS, Event::StartServer { server });
                }
            }
        }
    }

    /// Repairs the fault.
    pub fn heal_scene(&mut self) {
        self.heal();
        for node in 0..self.hosts.len() {
            self.boot(node);
            self.start_daemon(node);
        }
    }

    /// Records a commit whose proposer has no reply yet.
    pub fn committed(&mut self, command: &Command) {
        let Some(parts) = self.scene.as_ref().and_then(|scene| scene.parts) else {
            return;
        };
        let stage = match command {
            Command::Cutover { .. } => Stage::Cutover,
            Command::Activated { node, .. } if node_of(*node) == parts.destination => {
                Stage::Activated
            }
            _ => return,
        };
        self.point(parts.destination, false, stage, When::Done);
    }

    /// Ends the measured pause when a guest runs.
    pub fn scene_runs(&mut self) {
        let now = self.now;
        if let Some(scene) = &mut self.scene
            && let Some(since) = scene.quiet_at.take()
        {
            scene.doubt_us = scene.doubt_us.max(now - since);
        }
    }

    /// Whether this run has a permanent fault, which exempts it from the final liveness checks.
    pub fn never_heals(&self) -> bool {
        self.scene.as_ref().is_some_and(|scene| !scene.cell.heals)
    }

    /// Determines the outcome of a cell's run. [`Cell::play`] lists the errors.
    pub fn judge(&self) -> Result<CellResult, String> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        let scene = self.scene.as_ref().ok_or("no scene")?;
        let parts = scene.parts.ok_or("it did not begin")?;
        if scene.sprung_at.is_none() {
            return Err("the point was not reached".into());
        }
        let state = &self.truth.state;
        let mut migrations = state.migrations.values();
        let migration = migrations.next().ok_or("there is no migration")?;
        let moved = match &migration.state {
            MigrationState::CutOver { token, .. } => Some(*token),
            MigrationState::Aborted { .. } => None,
            open => return Err(format!("the migration is open: {open:?}")),
        };
        let runs: Vec<usize> = self.executing().map(|(node, _)| node).collect();
        let owner = state.vms[&parts.vm].ownership.owner.map(node_of);
        let cut_off = scene.cell.fault == Fault::DestinationWithoutStorage && !scene.cell.heals;
        if cut_off && moved.is_some() && owner == Some(parts.destination) && runs.is_empty() {
            let monitors = self.hosts[parts.destination].monitors.values();
            let waits = monitors
                .filter(|monitor| matches!(monitor.phase, Phase::Refused { .. }))
                .count();
            return match waits {
                1 => Ok(CellResult {
                    outcome: Outcome::Waits,
                    doubt_us: scene.doubt_us,
                }),
                _ => Err(format!("{waits} monitors wait for the storage")),
            };
        }
        if owner.is_none_or(|owner| runs != [owner]) {
            return Err(format!(
                "it executes on {runs:?}, and its owner is {owner:?}"
            ));
        }
        let image = state.vms[&parts.vm].ownership.image;
        let outcome = match moved {
            Some(token) if image == token => Outcome::Moved,
            None if image == parts.image => Outcome::Stayed,
            _ => Outcome::Restarted,
        };
        let election = match scene.cell.fault {
            Fault::LeaderDies => ELECTION,
            _ => 0,
        };
        if outcome != Outcome::Restarted && scene.doubt_us > DOUBT_MAX + election {
            let ms = scene.doubt_us / MS;
            return Err(format!("in doubt for {ms} ms: {outcome:?}"));
        }
        Ok(CellResult {
            outcome,
            doubt_us: scene.doubt_us,
        })
    }
}

/// Whether an outcome is one of those letters.
pub fn may(letters: &str, outcome: Outcome) -> bool {
    letters.contains(outcome.letter())
}
