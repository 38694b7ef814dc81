//! Derives copy rounds from QEMU's counters, for the policy that decides when an outgoing migration switches over. A
//! *round* sends the pages that were dirty at its start. The caller supplies the time.
//!
//! QEMU synchronizes its dirty bitmap at the end of each pass. With auto-converge it also does so every 5 s in mid-pass
//! (migration/cpu-throttle.c), and it counts both alike.

use std::time::Duration;

use migration_core::stream::StreamProgress;
use migration_core::{PAGE_SIZE, RoundStats};
use serde_json::Value;

/// A synchronization that follows the previous one sooner than this was not caused by QEMU's timer.
const TIMER_MIN: Duration = Duration::from_secs(4);

/// QEMU ends a pass when what remains fits its downtime limit, so slightly less than everything counts, percent.
const SENT_PERCENT: u64 = 90;

/// The reply to `query-migrate`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub progress: StreamProgress,
    syncs: u64,
    /// The time since the start of the migration.
    at: Duration,
}

impl Sample {
    /// `None` until QEMU has counters.
    pub fn of(reply: &Value, at: Duration) -> Option<Sample> {
        let ram = reply.get("ram")?;
        let count = |name: &str| ram[name].as_u64().unwrap_or_default();
        let throttle = reply["cpu-throttle-percentage"]
            .as_u64()
            .unwrap_or_default();
        Some(Sample {
            progress: StreamProgress {
                pages: count("normal").saturating_add(count("duplicate")),
                zero_pages: count("duplicate"),
                remaining_bytes: count("remaining"),
                dirty_bytes_s: count("dirty-pages-rate").saturating_mul(PAGE_SIZE as u64),
                throttle_percent: u8::try_from(throttle).unwrap_or(100),
            },
            syncs: count("dirty-sync-count"),
            at,
        })
    }
}

#[derive(Debug, Default)]
pub struct Rounds {
    count: u32,
    /// The sample that began the current round.
    start: Sample,
    /// The latest sample that showed a synchronization.
    synced: Sample,
}

impl Rounds {
    /// Returns the round that has ended, if any.
    pub fn observe(&mut self, sample: Sample) -> Option<RoundStats> {
        // The first synchronization precedes the first pass, and the timer is off during that pass.
        if sample.syncs <= self.synced.syncs.max(1) {
            return None;
        }
        let since_sync = (sample.at).saturating_sub(std::mem::replace(&mut self.synced, sample).at);
        let due_pages = self.start.progress.remaining_bytes / PAGE_SIZE as u64;
        let has_sent_all = self.sent_pages(sample) >= due_pages / 100 * SENT_PERCENT;
        let has_ended = has_sent_all || since_sync < TIMER_MIN;
        (has_ended && self.sent_pages(sample) > 0).then(|| self.end(sample))
    }

    /// Returns the round that the switchover has ended, unless it is empty.
    pub fn finish(&mut self, sample: Sample) -> Option<RoundStats> {
        (self.count == 0 || self.sent_pages(sample) > 0).then(|| self.end(sample))
    }

    /// Whether QEMU would send what remains within `limit`, at its rate in the current round.
    pub(crate) fn ends_within(&self, sample: Sample, limit: Duration) -> bool {
        let remaining_pages = sample.progress.remaining_bytes / PAGE_SIZE as u64;
        let elapsed = sample.at.saturating_sub(self.start.at);
        u128::from(remaining_pages) * elapsed.as_micros()
            <= u128::from(self.sent_pages(sample)) * limit.as_micros()
    }

    fn sent_pages(&self, sample: Sample) -> u64 {
        (sample.progress.pages).saturating_sub(self.start.progress.pages)
    }

    fn end(&mut self, sample: Sample) -> RoundStats {
        let pages = self.sent_pages(sample);
        let (start, now) = (std::mem::replace(&mut self.start, sample), sample.progress);
        self.count += 1;
        RoundStats {
            number: self.count,
            pages,
            zero_pages: now.zero_pages.saturating_sub(start.progress.zero_pages),
            // The engine knows what it has put on the wire.
            bytes: 0,
            duration_us: sample.at.saturating_sub(start.at).as_micros() as u64,
            dirty_pages_after: now.remaining_bytes / PAGE_SIZE as u64,
            slowed_percent: now.throttle_percent,
        }
    }
}

#[cfg(test)]
mod tests {
    use migration_core::policy::{Policy, Progress, Verdict, judge, predict};
    use serde_json::json;

    use super::*;

    const MIB_PAGES: u64 = 256;

    /// Simulates QEMU's passes and timer for a guest that dirties new pages at a steady rate. Returns the rounds and the verdict.
    fn migrate(memory_gib: u64, link_mib_s: u64, dirty_mib_s: u64) -> (Vec<RoundStats>, Verdict) {
        let policy = Policy {
            slow_max_percent: 95,
            ..Policy::default()
        };
        let (mut tracker, mut rounds) = (Rounds::default(), Vec::new());
        let (mut remaining, mut unsynced, mut sent) = (memory_gib * 1024 * MIB_PAGES, 0, 0);
        let (mut syncs, mut synced_ms) = (1, 0);
        for now_ms in (50..).step_by(50) {
            let step = remaining.min(link_mib_s * MIB_PAGES / 20);
            (remaining, sent) = (remaining - step, sent + step);
            unsynced += dirty_mib_s * MIB_PAGES / 20;
            if remaining > 0 && (syncs == 1 || now_ms - synced_ms < 5_000) {
                continue;
            }
            remaining += std::mem::take(&mut unsynced);
            (syncs, synced_ms) = (syncs + 1, now_ms);
            let ram =
                json!({ "normal": sent, "remaining": remaining * 4096, "dirty-sync-count": syncs });
            let sample = Sample::of(&json!({ "ram": ram }), Duration::from_millis(now_ms));
            let Some(round) = tracker.observe(sample.unwrap()) else {
                continue;
            };
            rounds.push(round);
            let progress = Progress {
                rounds: &rounds,
                elapsed_us: now_ms * 1_000,
                harvest_us: 0,
                fixed_us: 10_000,
                bandwidth_max_bytes_s: 0,
            };
            let measured_mib_s = predict(&progress).dirty_bytes_s >> 20;
            assert!(
                measured_mib_s <= dirty_mib_s * 5 / 4,
                "{measured_mib_s} MiB/s"
            );
            match judge(&policy, &progress) {
                Verdict::AnotherRound => {}
                verdict => return (rounds, verdict),
            }
        }
        unreachable!()
    }

    #[test]
    fn synchronizations_in_mid_pass_do_not_end_a_round() {
        for (memory_gib, link_mib_s, dirty_mib_s) in [(256, 1_024, 460), (1_024, 1_180, 700)] {
            let (rounds, verdict) = migrate(memory_gib, link_mib_s, dirty_mib_s);
            assert!(matches!(verdict, Verdict::Stop(_)), "{verdict:?}");
            assert!(rounds[1].duration_us > 100_000_000, "{:?}", rounds[1]);
            assert!(rounds.len() < 30, "{}", rounds.len());
        }
    }

    #[test]
    fn end_is_near_when_little_remains() {
        let is_near = |remaining_pages: u64| {
            let ram = json!({ "normal": 1_000, "remaining": remaining_pages * 4096 });
            let sample = Sample::of(&json!({ "ram": ram }), Duration::from_secs(1));
            Rounds::default().ends_within(sample.unwrap(), Duration::from_millis(500))
        };
        assert!(is_near(500) && !is_near(501));
    }

    #[test]
    fn a_reply_without_counters_is_no_sample() {
        assert!(Sample::of(&json!({ "status": "setup" }), Duration::ZERO).is_none());
    }
}
