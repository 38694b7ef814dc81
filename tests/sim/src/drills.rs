//! Histories that are led to one interleaving, for the faults put in on purpose whose harm chance alone takes thousands of
//! seeds to come to. Nothing else breaks in them; without its fault each violates nothing.

use std::collections::BTreeSet;

use cluster_model::node::flow::{Answer, Step};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::mutants::Mutant;
use crate::storage::{Call, File};
use crate::world::{Event, MS, Message, Place, S, World};

/// Longer than a node is waited for, and than its machines take to run elsewhere.
const STOPPED: u64 = 13 * S;
/// Grants are late by less than a lease, and by more than what a leader waits beyond it.
const GRANT_LATE: u64 = 3_500 * MS;
/// Then the node's heartbeats reach nobody until then.
const UNHEARD: std::ops::Range<u64> = 20 * S..35 * S;
/// How late the storage hears of a claim.
const CLAIM_LATE: u64 = 20 * S;
/// A write is sent so long before that, at most, and arrives behind it: time for the machine to go on under its next token.
const WRITE_LATE: u64 = 6 * S;
/// A replica hangs for longer than a node without a lease may be taken for up.
const HANGS: u64 = 40 * S;
/// Two halves of a group are apart for so long.
const PARTED: u64 = 20 * S;
/// Everything has come to an end by then.
const ENDS: u64 = 80 * S;

/// Which interleaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
    /// `clusterd` is stopped when the log has confirmed a start, while the machine goes elsewhere. When it goes on, it is slow
    /// to take that answer up, and to end the monitor: it may have a new lease by then.
    OldConfirm,
    /// Grants reach a node late, and then its heartbeats reach nobody.
    LateGrants,
    /// The storage executes a claim that was given up long ago, and behind it a write as old.
    LateClaim,
    /// A node's replica hangs from the moment at which its machine is about to run, which is then written down.
    Hangs,
    /// One of five nodes leaves, and the others are parted while two votes go at once: the leader is left with one of those
    /// that keep theirs.
    Split,
    /// A host stalls between a revert request and its first write, while the VM fails over.
    StalledRevert,
}

/// A drill under way.
#[derive(Clone, Copy, Debug)]
pub struct Drilled {
    drill: Drill,
    /// The node that it is about, once it is known, and since when.
    victim: Option<(usize, u64)>,
    /// The file whose claim is late, until a write to it is.
    file: Option<File>,
}

impl World {
    /// The history of a seed; that of its drill, if the fault has one.
    pub fn of(seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        match mutant.and_then(Mutant::drill) {
            Some(drill) => World::drilled(seed, drill, mutant, verbose),
            None => World::new(seed, mutant, verbose),
        }
    }

    /// A drill's history.
    pub fn drilled(seed: u64, drill: Drill, mutant: Option<Mutant>, verbose: bool) -> World {
        let rng = StdRng::seed_from_u64(seed);
        let nodes = if drill == Drill::Split { 5 } else { 3 };
        let mut world = World::with(rng, [nodes, nodes], 1, mutant, verbose);
        world.drill = Some(Drilled {
            drill,
            victim: None,
            file: None,
        });
        world.end_at = world.now + ENDS;
        if drill == Drill::Split {
            // Emptied first; what has no machine is asked to leave some moments later.
            world.calm_at = world.now + ENDS / 2;
            let first = Event::Remove { node: 4, tries: 6 };
            world.at(world.now + 10 * S, first);
        }
        if drill == Drill::StalledRevert {
            world.at(world.now + 10 * S, Event::UseSnapshots { step: 0 });
        }
        world
    }

    /// Until when a drill stops a broker and its daemon before this call.
    pub fn broker_stalled_by_drill(&mut self, node: usize, call: &Call) -> Option<u64> {
        let drilled = self.drill.filter(|drilled| drilled.victim.is_none())?;
        if drilled.drill != Drill::StalledRevert || !matches!(call, Call::Revert { .. }) {
            return None;
        }
        self.is_about(node, None);
        self.hosts[node].paused_until = self.now + STOPPED + S;
        Some(self.now + STOPPED)
    }

    /// A leader changes the votes; in a drill the group is parted before anybody hears of it.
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
        self.say(|| format!("n{} is left with {with:?} of {from:?}", leader + 1));
    }

    /// How much later than usual a message arrives in a drill.
    pub fn late_by_drill(&mut self, from: Place, to: Place, message: &Message) -> u64 {
        let Some(Drilled {
            drill,
            victim,
            file,
        }) = self.drill
        else {
            return 0;
        };
        let now = self.now;
        let is = |place: Place| match (place, victim) {
            (Place::Daemon(node) | Place::Monitor(node, _), Some((victim, _))) => node == victim,
            _ => false,
        };
        match (drill, message) {
            (Drill::LateGrants, Message::Granted { .. }) => {
                let runs = self.executing().next().map(|(node, _)| node);
                if victim.is_none()
                    && let Some(node) = runs.filter(|&node| to == Place::Daemon(node) && from != to)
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
                (Call::Claim { file, .. }, Place::Daemon(node), None) => {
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

    /// The log has confirmed a start: whether a drill stops `clusterd` before it takes that up.
    pub fn stopped_by_drill(&mut self, node: usize, answer: &Answer) -> bool {
        let drill = self.drill.filter(|drilled| drilled.victim.is_none());
        let leads = self.hosts[node].raft.leader == Some(node);
        let Some(Drilled { drill, .. }) = drill else {
            return false;
        };
        if !matches!(answer, Answer::Confirmed(_)) || leads {
            return false;
        }
        match drill {
            Drill::OldConfirm => self.hosts[node].paused_until = self.now + STOPPED,
            Drill::Hangs => self.hosts[node].hangs_until = self.now + HANGS,
            Drill::LateGrants | Drill::LateClaim | Drill::Split | Drill::StalledRevert => {
                return false;
            }
        }
        self.is_about(node, None);
        self.say(|| format!("n{}: {drill:?}", node + 1));
        drill == Drill::OldConfirm
    }

    /// Whether a drill has `clusterd` take its time before a step.
    pub fn held_by_drill(&self, node: usize, step: &Step) -> bool {
        let of = |drilled: Drilled| {
            let about = drilled.victim.is_some_and(|(victim, _)| victim == node);
            about && drilled.drill == Drill::OldConfirm
        };
        matches!(step, Step::End { .. }) && self.drill.is_some_and(of)
    }
}
