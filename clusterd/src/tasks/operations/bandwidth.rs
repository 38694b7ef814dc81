//! Holds a backup or a replica to its bandwidth limit.

use std::time::Duration;

use tokio::time::Instant;

/// A copy may make up for this much lost time. Timers are coarse, and the source reads in bursts.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Pacer {
    /// The time at which the data so far is within the limit.
    due_at: Instant,
}

impl Pacer {
    pub(crate) fn new() -> Pacer {
        Pacer {
            due_at: Instant::now(),
        }
    }

    /// Waits until that many further bytes are within the limit; 0 is none.
    pub(crate) async fn admit(&mut self, limit_bytes_s: u64, bytes: usize) {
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
