//! The leader's controllers, which read the state, run the pure planners and propose the results.
//!
//! A controller keeps only timers between passes, and acts only through the Raft log. Its request IDs name the decision
//! and the entry that it was based on, so the same decision by two would-be leaders is applied once.

pub(crate) mod ceph_reports;
mod fences;
mod fencing;
mod membership;
mod noout;
mod optimizer;
mod planners;
mod proposals;
mod time_zones;

pub use fences::run as fences;
pub use fencing::run as fencing;
pub use membership::run as membership;
pub(crate) use noout::run as noout;
pub use optimizer::run as optimizer;
pub use planners::run as planners;
pub(crate) use time_zones::run as time_zones;

use cluster_model::{ClusterState, Command, Rejection, RequestId, scheduling::decision};

use crate::base::log::{CommandError, Log};

/// Whether this node leads, with a state that holds everything its predecessors committed.
///
/// `led` caches the last term for which this was confirmed.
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
    propose_as(log, term, controller, request, command).await;
}

/// Proposes under a request ID, and returns the log's rejection if there is one.
async fn propose_as(
    log: &Log,
    term: u64,
    controller: &str,
    request: RequestId,
    command: Command,
) -> Option<Rejection> {
    let what = request.0.clone();
    let actor = format!("controller/{controller}");
    let error = match log.propose_in_term(term, &actor, request, command).await {
        Ok((index, _)) => {
            tracing::info!(what, entry = %index, "decided");
            return None;
        }
        Err(error) => error,
    };
    // Usually the state has moved on, and the next pass sees it.
    tracing::info!(what, %error, "the controller's proposal was not applied");
    match error {
        CommandError::Rejected(rejection) => Some(rejection),
        CommandError::Propose(_) | CommandError::Behind(_) => None,
    }
}
