//! Directed scenarios that force one rare interleaving, for mutants that random runs catch only after thousands of
//! seeds. A drill has no other faults, and must pass without its mutant.

mod isolation;
mod lasting;

use std::collections::BTreeSet;

use cluster_model::node::flow::{Answer, Step};
use rand::SeedableRng;
use rand::rngs::StdRng;

pub use self::isolation::IsolationStep;
pub use self::lasting::{LastingFault, LastingStep};
use crate::mutants::Mutant;
use crate::storage::{Call, File};
use crate::storage_leases::LeaseMode;
use crate::world::{Endpoint, Event, MS, Message, S, World};

/// Long enough for the node to be declared lost and for its VMs to restart elsewhere.
const STOPPED: u64 = 13 * S;
/// Shorter than a lease, but longer than the leader's margin after it.
const GRANT_LATE: u64 = 3_500 * MS;
/// The period in which the victim's heartbeats are lost.
const UNHEARD: std::ops::Range<u64> = 20 * S..35 * S;
/// The delay of a claim on its way to the storage server.
const CLAIM_LATE: u64 = 20 * S;
/// A write sent within this time before the late claim arrives is delayed until after the claim. This leaves the VM
/// time to continue under its next token.
const WRITE_LATE: u64 = 6 * S;
/// Longer than a node without a lease may count as up.
const HANGS: u64 = 40 * S;
/// The duration of the partition.
const PARTED: u64 = 20 * S;
/// The duration of a drill.
const ENDS: u64 = 80 * S;

/// A forced interleaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
    /// `clusterd` is suspended after the log confirms a start, and the VM fails over. On resuming, the daemon is slow
    /// to process the confirmation and to end the monitor, and may have a new lease by then.
    OldConfirm,
    /// Grants reach a node late, and then its heartbeats are lost.
    LateGrants,
    /// The server executes a long-abandoned claim, followed by a delayed write.
    LateClaim,
    /// A node's replica hangs just before its VM runs, and so misses the entry that records the start.
    Hangs,
    /// One of five nodes leaves, and the others are partitioned while two votes are removed at once. The leader reaches
    /// only one remaining voter.
    Split,
    /// A host stalls between a revert request and its first write, while the VM fails over.
    StalledRevert,
    /// No node hears another, and the guest runs on its storage lease.
    QuorumLoss,
    /// A node is isolated, and keeps its VM.
    Isolated,
    /// An administrator forces the VM of an isolated node to stop.
    IsolatedStop,
    /// The VM of an isolated node restarts elsewhere.
    IsolatedRestart,
    /// The same, while the replies to probes are late.
    LateProbes,
    /// The proposal that takes the VM from an isolated node arrives after the node has returned.
    LateRelease,
    /// The VM's host keeps a fault, and the guest must write again in spite of it.
    Lasting(LastingFault),
}

/// The state of a running drill.
#[derive(Clone, Copy, Debug)]
pub struct DrillState {
    drill: Drill,
    /// The affected node, and the time at which it was chosen.
    victim: Option<(usize, u64)>,
    /// The file with the delayed claim, until a write to it has been delayed too.
    file: Option<File>,
}

impl World {
    /// Creates the world for a seed, using the mutant's drill if it has one.
    pub fn of(seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        match mutant.and_then(Mutant::drill) {
            Some(drill) => World::drilled(seed, drill, mutant, verbose),
            None => World::new(seed, mutant, verbose),
        }
    }

    /// Creates the world for a drill.
    pub fn drilled(seed: u64, drill: Drill, mutant: Option<Mutant>, verbose: bool) -> World {
        let rng = StdRng::seed_from_u64(seed);
        let nodes = if drill == Drill::Split { 5 } else { 3 };
        let mode = drill.lease_mode();
        let level = cluster_model::LEVELS.newest;
        let mut world = World::with(rng, [nodes, nodes], 1, mode, level, mutant, verbose);
        world.drill = Some(DrillState {
            drill,
            victim: None,
            file: None,
        });
        world.end_at = world.now + ENDS;
        if let Drill::Lasting(fault) = drill {
            world.begin_lasting(fault);
        } else if mode != LeaseMode::Off {
            world.end_at = isolation::ENDS;
            world.at(isolation::CUT_AT, Event::Isolation(IsolationStep::Cut));
        }
        if drill == Drill::Split {
            // The node is drained first, and removed shortly afterwards.
            world.calm_at = world.now + ENDS / 2;
            let first = Event::Remove { node: 4, tries: 6 };
            world.at(world.now + 10 * S, first);
        }
        if drill == Drill::StalledRevert {
            world.at(world.now + 10 * S, Event::UseSnapshots { step: 0 });
        }
        world
    }

    /// Whether the drill needs an idle guest; `None` without a drill.
    pub(crate) fn is_idle_by_drill(&self) -> Option<bool> {
        self.drill.map(|it| !matches!(it.drill, Drill::Lasting(_)))
    }

    /// Returns the time until which a drill suspends a broker and its daemon before this call.
    pub fn broker_stalled_by_drill(&mut self, node: usize, call: &Call) -> Option<u64> {
        let drilled = self.drill.filter(|drilled| drilled.victim.is_none())?;
        if drilled.drill != Drill::StalledRevert || !matches!(call, Call::Revert { .. }) {
            return None;
        }
        self.is_about(node, None);
        self.hosts[node].paused_until = self.now + STOPPED + S;
        Some(self.now + STOPPED)
    }

    /// Partitions the group before a change of voters is replicated, if the drill requires it.
    pub fn split_by_drill(&mut self, leader: usize, from: &BTreeSet<usize>, to: &BTreeSet<usize>) {
        let parts = self
            .drill
            .is_some_and(|drilled| drilled.drill == Drill::Split && drilled.victim.is_none());
        if !parts || to.len() + 2 > from.len() {
            return;
        }
        let with = to.iter().copied().find(|&node| node != leader);
        let here = |node: usize| node == leader || Some(node) == with;
        for one in 0..self.hosts.len() {
            for other in 0..self.hosts.len() {
                self.links[one][other] &= here(one) == here(other);
            }
        }
        self.is_about(leader, None);
        self.at(self.now + PARTED, Event::Heal);
        self.trace(|| format!("n{} is left with {with:?} of {from:?}", leader + 1));
    }

    /// Returns the delay that the drill adds to a message.
    pub fn late_by_drill(&mut self, from: Endpoint, to: Endpoint, message: &Message) -> u64 {
        let Some(DrillState {
            drill,
            victim,
            file,
        }) = self.drill
        else {
            return 0;
        };
        let now = self.now;
        let is = |place: Endpoint| match (place, victim) {
            (Endpoint::Daemon(node) | Endpoint::Monitor(node, _), Some((victim, _))) => {
                node == victim
            }
            _ => false,
        };
        match (drill, message) {
            (Drill::LateRelease, _) => self.delay_release(message),
            (Drill::LateGrants, Message::Granted { .. }) => {
                let runs = self.executing().next().map(|(node, _)| node);
                if victim.is_none()
                    && let Some(node) =
                        runs.filter(|&node| to == Endpoint::Daemon(node) && from != to)
                {
                    self.is_about(node, None);
                    return GRANT_LATE;
                }
                if is(to) { GRANT_LATE } else { 0 }
            }
            (Drill::LateGrants, Message::Heartbeat { .. })
                if is(from) && UNHEARD.contains(&now) =>
            {
                ENDS
            }
            (Drill::LateClaim, Message::Call { call, .. }) => match (call, from, victim) {
                (Call::Claim { file, .. }, Endpoint::Daemon(node), None) => {
                    self.is_about(node, Some(*file));
                    CLAIM_LATE
                }
                (Call::Write { file: of, .. }, _, Some((node, since)))
                    if file == Some(*of) && now + WRITE_LATE > since + CLAIM_LATE =>
                {
                    self.is_about(node, None);
                    since + CLAIM_LATE + 500 * MS - now
                }
                _ => 0,
            },
            _ => 0,
        }
    }

    fn is_about(&mut self, node: usize, file: Option<File>) {
        let now = self.now;
        if let Some(drilled) = &mut self.drill {
            drilled.victim = Some((node, now));
            drilled.file = file;
        }
    }

    /// Returns whether the drill suspends `clusterd` before it processes a confirmed start.
    pub fn stopped_by_drill(&mut self, node: usize, answer: &Answer) -> bool {
        let drill = self.drill.filter(|drilled| drilled.victim.is_none());
        let leads = self.hosts[node].raft.leader == Some(node);
        let Some(DrillState { drill, .. }) = drill else {
            return false;
        };
        if !matches!(answer, Answer::Confirmed(_)) || leads {
            return false;
        }
        match drill {
            Drill::OldConfirm => self.hosts[node].paused_until = self.now + STOPPED,
            Drill::Hangs => self.hosts[node].hangs_until = self.now + HANGS,
            _ => return false,
        }
        self.is_about(node, None);
        self.trace(|| format!("n{}: {drill:?}", node + 1));
        drill == Drill::OldConfirm
    }

    /// Whether the drill delays this step.
    pub fn held_by_drill(&self, node: usize, step: &Step) -> bool {
        let of = |drilled: DrillState| {
            let about = drilled.victim.is_some_and(|(victim, _)| victim == node);
            about && drilled.drill == Drill::OldConfirm
        };
        matches!(step, Step::End { .. }) && self.drill.is_some_and(of)
    }
}
