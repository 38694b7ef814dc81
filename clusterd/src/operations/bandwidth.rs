//! Holds a backup to its schedule's bandwidth limit. Such a schedule runs one backup at a time.

use std::time::Duration;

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
        let now = Instant::now();
        self.due_at += now.saturating_duration_since(self.due_at + CATCH_UP_MAX);
        self.due_at += Duration::from_secs_f64(bytes as f64 / limit_bytes_s as f64);
        if self.due_at > now {
            tokio::time::sleep_until(self.due_at).await;
        }
    }
}
