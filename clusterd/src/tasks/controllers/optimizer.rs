//! Runs rule repair, load balancing and the failover capacity check in the background.

use std::time::Duration;

use cluster_model::scheduling::controller::Optimizer;

use super::leads;
use super::proposals::Proposer;
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::resources::lease::leader::Leader;

/// The shortest pause between passes.
const PAUSE: Duration = Duration::from_secs(1);
/// A pause is also this many times as long as the pass before it, which bounds the CPU use in a large cluster.
const PAUSE_PER_PASS: u32 = 9;

/// Plans and proposes while this node leads.
pub async fn run(log: Log, leader: Leader, clock: Clock) {
    let (mut proposer, mut led, mut took) = (Proposer::<Optimizer>::default(), 0, Duration::ZERO);
    loop {
        tokio::time::sleep(PAUSE.max(took * PAUSE_PER_PASS)).await;
        let term = led;
        let is_leader = leads(&log, &mut led).await;
        // In a new term, the pause also gives the nodes time to report.
        if !is_leader || term != led {
            (proposer, took) = (Proposer::default(), Duration::ZERO);
            continue;
        }
        let (leader, own_clock) = (leader.clone(), clock.clone());
        let pass = proposer.pass((&log, led, &clock), move |optimizer, state, steady_ms| {
            optimizer.look(state, &leader.observed(state, &own_clock, true), steady_ms)
        });
        (proposer, took) = pass.await;
    }
}
