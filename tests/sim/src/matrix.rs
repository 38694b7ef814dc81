//! The crash matrix: one migration, one fault at one point of it, and what comes of it.
//!
//! Rows are the steps of a migration, each before it is begun, when it has been sent, and when it has had its effect
//! and its answer is not taken in yet; columns are faults. A cell says what may come of it, and every invariant holds
//! besides. There is no other trouble: what a cell says is what that fault does at that point.

use std::fmt;

use cluster_model::node::flow::Step;
use cluster_model::node::phase::Phase;
use cluster_model::{Command, MigrationCause, MigrationOptions, MigrationState, Token, VmId, Why};

use crate::mutants::Mutant;
use crate::world::{Event, MS, S, World, node_of};

/// When the migration is asked for, at the earliest.
const BEGINS: u64 = 7 * S;
/// What breaks is whole again after this long, if ever: longer than a lease, and than the time until a loss.
const HEALS: u64 = 9 * S;
/// A storage server takes this long to start again.
const SERVER_STARTS: u64 = 2 * S;
/// A guest that stopped for its cutover runs again after so long at most, where it is not started anew: what it may be
/// down, two seconds, and what it takes to write an abort down and to claim the disk again.
const DOUBT_MAX: u64 = 3 * S;
/// A new leader is elected meanwhile.
const ELECTION: u64 = 1_500 * MS;
/// Histories whose leader is on the wrong node are left out: they are tried so far apart, and no more than so many.
const HISTORIES_APART: u64 = 1_000_003;
/// See above.
const HISTORIES_MAX: u32 = 50;
/// Everything has come to an end by then: a lease that runs out, a loss, the migration's own time of 20 s.
const ENDS: u64 = 60 * S;

/// A step of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The destination builds a monitor that receives.
    Build,
    /// The source asks whether it is ready.
    AskReady,
    /// The source's monitor is told to send.
    Send,
    /// Enough is copied: the source's guest is to stop.
    Copied,
    /// The source's guest has stopped, its disk is drained.
    Stopping,
    /// The source says *quiet*, and sends the rest.
    Quiet,
    /// The destination claims the disk.
    Claim,
    /// Everything has arrived at the destination.
    Complete,
    /// The destination proposes the cutover; its effect is the entry at the leader.
    Cutover,
    /// The destination's guest is let run.
    Run,
    /// The destination reports that it runs.
    Activated,
    /// The source ends its monitor.
    End,
}

/// How far a step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// It is about to be done.
    Before,
    /// It was sent.
    Sent,
    /// It had its effect, and whoever asked has not heard.
    Done,
}

/// What breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The source loses power.
    SourceDies,
    /// The destination loses power.
    DestinationDies,
    /// The leader, a third node, loses power.
    LeaderDies,
    /// Source and destination do not hear each other.
    LinkCut,
    /// Source and leader do not hear each other.
    SourceWithoutQuorum,
    /// Destination and leader do not hear each other.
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

/// What became of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The migration was aborted, and the machine runs on at its source.
    Stayed,
    /// It was cut over, and the machine runs on at its destination.
    Moved,
    /// The machine was started anew.
    Restarted,
    /// It was cut over, and waits at its destination for a storage server that never comes back.
    Waits,
}

impl Outcome {
    /// Its letter in the table.
    pub fn letter(self) -> char {
        match self {
            Outcome::Stayed => 's',
            Outcome::Moved => 'm',
            Outcome::Restarted => 'r',
            Outcome::Waits => 'w',
        }
    }
}

/// One run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Which step.
    pub stage: Stage,
    /// How far it is.
    pub when: When,
    /// What breaks.
    pub fault: Fault,
    /// Whether it is whole again some time.
    pub heals: bool,
}

/// What is known of a run's scene.
#[derive(Clone, Debug)]
pub struct Scene {
    cell: Cell,
    parts: Option<Parts>,
    /// When the fault came.
    sprung_at: Option<u64>,
    /// Since when the guest stands still after *quiet*, and the longest time that it did.
    quiet_at: Option<u64>,
    doubt_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Parts {
    vm: VmId,
    source: usize,
    destination: usize,
    leader: usize,
    /// The token under which it was started.
    image: Token,
}

/// What a run gave.
#[derive(Clone, Debug)]
pub struct Played {
    /// What became of the machine.
    pub outcome: Outcome,
    /// From *quiet* until a guest ran again, µs; 0 where it never said so.
    pub doubt_us: u64,
}

/// A row of the table: the step, how far it is, and for each fault what may come of it: `s` stayed, `m` moved, `r`
/// restarted, `w` waits. Where it matters whether the fault heals, what may come of one that never does stands first.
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
    /// Every cell, with what may come of it.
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

    /// Plays it in the first history from that seed on whose leader is neither source nor destination.
    ///
    /// # Errors
    /// An invariant that does not hold, a point that was not reached, a machine that does not run or stood still for too
    /// long.
    pub fn play(self, seed: u64, mutant: Option<Mutant>) -> Result<Played, String> {
        let judged = self.history(seed, mutant, false).judge();
        judged.map_err(|why| format!("{self} of seed {seed}: {why}"))
    }

    /// That history, for whoever wants to see what happened.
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

/// A step of a flow that is one of a migration's.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    stage: Stage,
    at_source: bool,
    /// It asks for the effect of that step.
    effect: bool,
}

/// Which step of a migration a step of a flow is, if it is one.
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
    /// The migration is asked for, once the machine runs on a node that does not lead.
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
            // Another history: the end is now.
            self.end_at = self.now;
            return;
        }
        let image = known.ownership.image;
        let destination = (0..self.hosts.len()).find(|&node| node != leader && node != source);
        let Some(destination) = destination else {
            return;
        };
        if let Some(scene) = &mut self.scene {
            scene.parts = Some(Parts {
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

    /// A flow's step is that far.
    pub fn marked(&mut self, node: usize, mark: Mark, when: When) {
        let when = if mark.effect { When::Done } else { when };
        // That the log has it is a proposal's effect, not that its answer comes back.
        let proposes = matches!(mark.stage, Stage::Cutover | Stage::Activated);
        if !(proposes && when == When::Done) {
            self.point(node, mark.at_source, mark.stage, when);
        }
    }

    /// The scene has come to that point on a node: the fault comes, if this is its.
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
        self.say(|| format!("{stage:?} {when:?}: {fault:?}"));
        self.spring(fault, parts);
        if heals {
            self.at(self.now + HEALS, Event::SceneHeals);
        }
    }

    fn spring(&mut self, fault: Fault, parts: Parts) {
        let Parts {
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

    /// What broke is whole again.
    pub fn heal_scene(&mut self) {
        self.heal();
        for node in 0..self.hosts.len() {
            self.boot(node);
            self.start_daemon(node);
        }
    }

    /// An entry is committed, and whoever proposed it has not heard.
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

    /// A guest runs: the time in doubt is over.
    pub fn scene_runs(&mut self) {
        let now = self.now;
        if let Some(scene) = &mut self.scene
            && let Some(since) = scene.quiet_at.take()
        {
            scene.doubt_us = scene.doubt_us.max(now - since);
        }
    }

    /// Whether the world is the scene of a fault that never heals: what is cut off for ever is not looked at.
    pub fn never_heals(&self) -> bool {
        self.scene.as_ref().is_some_and(|scene| !scene.cell.heals)
    }

    /// What the scene came to.
    ///
    /// # Errors
    /// See [`Cell::play`].
    pub fn judge(&self) -> Result<Played, String> {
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
                1 => Ok(Played {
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
        Ok(Played {
            outcome,
            doubt_us: scene.doubt_us,
        })
    }
}

/// Whether an outcome is one of those letters.
pub fn may(letters: &str, outcome: Outcome) -> bool {
    letters.contains(outcome.letter())
}
