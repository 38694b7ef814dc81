//! Measures the send rate and detects stalls. The caller supplies the time.
//!
//! The source's driver feeds in its byte and page counters. It publishes the results, and fails a migration that
//! stalls.

use std::time::Duration;
use tokio::time::Instant;

/// The shortest measurement period. Shorter ones are too noisy.
const SPAN_MIN: Duration = Duration::from_millis(90);

pub struct Meter {
    span_began: Instant,
    span_bytes: u64,
    bytes: u64,
    moved_at: Instant,
    rate_bytes_s: u64,
    round_pages: u64,
    pages_before: u64,
}

impl Meter {
    pub fn new(now: Instant) -> Meter {
        Meter {
            span_began: now,
            span_bytes: 0,
            bytes: 0,
            moved_at: now,
            rate_bytes_s: 0,
            round_pages: 0,
            pages_before: 0,
        }
    }

    /// Starts a round of `pages`, after a total of `pages_before` were sent.
    pub fn begin_round(&mut self, pages: u64, pages_before: u64) {
        self.round_pages = pages;
        self.pages_before = pages_before;
    }

    /// Adds pages to the current round.
    pub fn more_pages(&mut self, pages: u64) {
        self.round_pages += pages;
    }

    /// Returns the pages left in this round, given the total sent.
    pub fn remaining_pages(&self, pages: u64) -> u64 {
        self.round_pages
            .saturating_sub(pages.saturating_sub(self.pages_before))
    }

    /// Records the total bytes sent.
    pub fn observe(&mut self, now: Instant, bytes: u64) {
        if bytes != self.bytes {
            self.bytes = bytes;
            self.moved_at = now;
        }
        let span = now - self.span_began;
        if span >= SPAN_MIN {
            let rate = u128::from(bytes - self.span_bytes) * 1_000_000 / span.as_micros();
            self.rate_bytes_s = (self.rate_bytes_s + rate as u64) / 2;
            self.span_began = now;
            self.span_bytes = bytes;
        }
    }

    /// Resets the stall timer.
    pub fn moved(&mut self, now: Instant) {
        self.moved_at = now;
    }

    pub fn stalled_for(&self, now: Instant) -> Duration {
        now - self.moved_at
    }

    /// Returns the rate, smoothed over a few periods.
    pub fn rate_bytes_s(&self) -> u64 {
        self.rate_bytes_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_rate_and_detects_stalls() {
        let start = Instant::now();
        let mut meter = Meter::new(start);
        for tick in 1..=20u64 {
            meter.observe(start + Duration::from_millis(100 * tick), tick * 1_000_000);
        }
        let rate = meter.rate_bytes_s();
        assert!((9_900_000..=10_000_000).contains(&rate), "{rate}");
        let later = start + Duration::from_secs(12);
        meter.observe(later, 20_000_000);
        assert_eq!(meter.stalled_for(later), Duration::from_secs(10));
    }

    #[test]
    fn remaining_pages_are_per_round() {
        let mut meter = Meter::new(Instant::now());
        meter.begin_round(100, 1000);
        assert_eq!(meter.remaining_pages(1030), 70);
        meter.more_pages(5);
        assert_eq!(meter.remaining_pages(1105), 0);
    }
}
