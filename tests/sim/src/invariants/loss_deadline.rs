//! A node that cannot use a lease is lost in bounded time, as long as one leader leads, in one term, and its quorum
//! answers.

use cluster_model::Liveness;

use crate::world::{MS, S, World, node_id};

/// A leader that grants no lease for this long, even to itself, has no quorum. All timers then restart.
const PAUSE_MAX: u64 = 2 * S;
/// The margin for slow clocks, one heartbeat, and a retried loss proposal. It is added to three loss timeouts: one for
/// an unused lease, one for the loss, and one for a node that recovers briefly before its next fault.
const MARGIN: u64 = 7 * S;
/// The extra allowance for an announced absence, on the leader's clock.
const ABSENCE: u64 = 85 * S;

/// Records that the leader granted a lease.
pub fn granted(world: &mut World, node: usize) {
    let now = world.now;
    // A new term restarts the period, as it resets the leader's lease table.
    let term = (world.hosts[node].raft.vote.term, node);
    let steady = world
        .truth
        .steady
        .filter(|(leads, _, last)| *leads == term && now.saturating_sub(*last) <= PAUSE_MAX);
    let since = steady.map_or(now, |(_, since, _)| since);
    world.truth.steady = Some((term, since, now));
}

/// Checks every node after the leader's search for lost nodes.
pub fn check(world: &mut World, leader: usize) {
    let now = world.now;
    for node in 0..world.hosts.len() {
        let clock = world.clock(node);
        let known = world.truth.state.nodes.get(&node_id(node));
        let up = known.is_some_and(|known| known.liveness == Liveness::Up);
        let longest_ms = world.truth.state.lost_ms_longest;
        let absent = known.is_some_and(|known| known.absence.is_some());
        let usual = MARGIN + 3 * u64::from(longest_ms) * MS;
        let bound = usual + if absent { ABSENCE } else { 0 };
        let holds = world.hosts[node].daemon.as_ref();
        let holds = holds.is_some_and(|daemon| clock < daemon.booked_until);
        // A congested leader learns everything seconds late.
        let late = world.congested.is_some_and(|(place, _)| place == leader);
        if holds || !up || late {
            world.truth.without.remove(&node);
            continue;
        }
        // A node's timer restarts when it registers, when its absence changes, and when the longest lease changes.
        let life = known.map(|known| {
            let absence = known.absence.map(|absence| absence.since);
            (known.up_since, absence, longest_ms)
        });
        let entry = world.truth.without.entry(node).or_insert((now, life));
        if entry.1 != life {
            *entry = (now, life);
        }
        let since = entry.0;
        let led_since = match world.truth.steady {
            Some(((_, steady), since, last)) if steady == leader && now - last <= PAUSE_MAX => {
                since
            }
            _ => continue,
        };
        let waited = now - since.max(led_since);
        if waited > bound {
            let what = format!(
                "n{} has had no lease for {} s under one leader, and is up",
                node + 1,
                waited / S
            );
            world.violate("lost in bounded time", what);
        }
    }
}
