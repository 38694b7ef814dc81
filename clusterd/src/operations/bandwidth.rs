//! Holds the running backups of a schedule to its bandwidth limit, of which each gets an equal share.

use std::time::Duration;

use cluster_model::ClusterState;
use cluster_model::operations::Operation;
use tokio::time::Instant;

use super::Attempt;

/// A copy may make up for this much lost time. Timers are coarse, and the source reads in bursts.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);

pub(super) struct Pacer {
    /// The time at which the data so far is within the limit.
    due_at: Instant,
}

impl Pacer {
    pub(super) fn new() -> Pacer {
        Pacer {
            due_at: Instant::now(),
        }
    }

    /// Waits until the attempt may copy that many further bytes.
    pub(super) async fn admit(&mut self, attempt: &Attempt, bytes: usize) {
        let limit_bytes_s = attempt.operation.copy.bandwidth_max_bytes_s;
        if limit_bytes_s == 0 {
            return;
        }
        let shares = running_backups(&attempt.member.state(), &attempt.operation).max(1);
        let now = Instant::now();
        self.due_at += now.saturating_duration_since(self.due_at + CATCH_UP_MAX);
        self.due_at += Duration::from_secs_f64((bytes * shares) as f64 / limit_bytes_s as f64);
        if self.due_at > now {
            tokio::time::sleep_until(self.due_at).await;
        }
    }
}

/// Counts the running backups of an operation's schedule.
fn running_backups(state: &ClusterState, own: &Operation) -> usize {
    let own = own.schedule.as_ref().map(|(name, _)| name);
    let running = state.open_operations().filter(|it| it.runner.is_some());
    running
        .filter(|it| it.schedule.as_ref().map(|(name, _)| name) == own)
        .count()
}
