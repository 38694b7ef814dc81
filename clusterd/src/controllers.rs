//! The leader's controllers, which read the state, run the pure planners and propose the results.
//!
//! A controller keeps only timers between passes, and acts only through the Raft log. Its request IDs name the decision
//! and the entry that it was based on, so the same decision by two would-be leaders is applied once.

mod fences;
mod fencing;
mod membership;
mod planners;

pub use fences::run as fences;
pub use fencing::run as fencing;
pub use membership::run as membership;
pub use planners::run as planners;

use cluster_model::{ClusterState, Command, scheduling::decision};

use crate::log::Log;

/// Whether this node leads, with a state that holds everything its predecessors committed.
///
/// `led` is the term for which that was made sure of before.
async fn leads(log: &Log, led: &mut u64) -> bool {
    let leadership = log.raft.leadership().borrow().clone();
    if !leadership.is_me {
        return false;
    }
    if *led != leadership.term {
        if log.raft.read_index().await.is_err() {
            return false;
        }
        *led = leadership.term;
    }
    true
}

/// Proposes a controller's command, decided in `state` by the leader of `term`.
async fn propose(log: &Log, term: u64, state: &ClusterState, controller: &str, command: Command) {
    let request = decision::request_id(controller, &command, state);
    let what = request.0.clone();
    let actor = format!("controller/{controller}");
    match log.propose_in_term(term, &actor, request, command).await {
        Ok((index, _)) => tracing::info!(what, entry = %index, "decided"),
        // Somebody was faster, or the state has moved on: the next look sees it.
        Err(error) => tracing::info!(what, %error, "the controller's proposal was not applied"),
    }
}
