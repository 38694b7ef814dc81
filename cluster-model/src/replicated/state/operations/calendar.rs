//! The times at which a schedule's runs are due.

use super::TimeZone;

/// Intervals up to this one keep their length when the clocks change.
const STEADY_INTERVAL_S_MAX: u32 = 3_600;

/// A failed run is tried again after this long, or at the next scheduled time if that is sooner.
const RETRY_MS: u64 = 15 * 60_000;

/// The times that lie `offset_s` plus any number of intervals after the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Calendar<'z> {
    /// The times are those of this zone's clock, or else UTC.
    pub(super) zone: Option<&'z TimeZone>,
    pub(super) every_s: u32,
    pub(super) offset_s: u32,
    /// The time of the definition. The first run is due at the next scheduled time.
    pub(super) since_ms: u64,
}

impl Calendar<'_> {
    pub(super) fn every_ms(self) -> u64 {
        u64::from(self.every_s.max(1)) * 1_000
    }

    /// The first scheduled time after `at_ms`.
    pub(super) fn next_after(self, at_ms: u64) -> u64 {
        match self.zone {
            None => self.next_local(at_ms),
            Some(zone) if self.every_s <= STEADY_INTERVAL_S_MAX => {
                let local_ms = zone.local_ms(at_ms);
                at_ms.saturating_add(self.next_local(local_ms) - local_ms)
            }
            Some(zone) => zone.first_reaching(self.next_local(zone.latest_local_ms(at_ms)), at_ms),
        }
    }

    fn next_local(self, at_ms: u64) -> u64 {
        let (every_ms, offset_ms) = (self.every_ms(), u64::from(self.offset_s) * 1_000);
        let since_last = (at_ms % every_ms + every_ms - offset_ms % every_ms) % every_ms;
        at_ms.saturating_add(every_ms - since_last)
    }

    /// The time of the first run that is still missing. A success in the future, left by a wrong clock, does not count.
    pub(super) fn due_at_ms(self, succeeded_at_ms: u64, now_ms: u64) -> u64 {
        let plausible = |at_ms: &u64| *at_ms <= now_ms.saturating_add(self.every_ms());
        let times = [self.since_ms, succeeded_at_ms].into_iter();
        self.next_after(times.filter(plausible).max().unwrap_or(0))
    }

    /// Whether a run is due, given the starts of the last attempt and of the last success.
    pub(super) fn is_due(self, (started_at_ms, succeeded_at_ms): (u64, u64), now_ms: u64) -> bool {
        let retry_at_ms = self.next_after(started_at_ms);
        let retry_at_ms = retry_at_ms.min(started_at_ms.saturating_add(RETRY_MS));
        let is_resting = now_ms < retry_at_ms && now_ms.abs_diff(started_at_ms) < RETRY_MS;
        self.due_at_ms(succeeded_at_ms, now_ms) <= now_ms && !is_resting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_or_repeated_time_runs_once() {
        let at = |day: u64, minute: u64| (day * 1_440 + minute) * 60_000;
        let zone = TimeZone {
            name: String::new(),
            offsets: vec![
                (0, 3_600_000),
                (at(2, 60), 7_200_000),
                (at(4, 60), 3_600_000),
            ],
        };
        let mut calendar = Calendar {
            zone: Some(&zone),
            every_s: 86_400,
            offset_s: 9_000,
            since_ms: 0,
        };
        let runs = [at(1, 90), at(2, 60), at(3, 30), at(4, 30), at(5, 90)];
        for pair in runs.windows(2) {
            for now_ms in (pair[0]..pair[1]).step_by(600_000) {
                assert_eq!(calendar.next_after(now_ms), pair[1], "{now_ms}");
            }
        }
        calendar.every_s = 3_600;
        assert_eq!(calendar.next_after(at(4, 30)), at(4, 90));
    }
}
