//! A time zone as a table of offsets. The log holds the table, so that `apply` depends on no time zone database.

use serde::{Deserialize, Serialize};

/// The time zone of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeZone {
    /// The IANA name, such as `Europe/Berlin`.
    pub name: String,
    /// Ascending times, each with the offset from UTC that applies from then on. Both are in milliseconds.
    pub offsets: Vec<(u64, i64)>,
}

impl TimeZone {
    /// The index of the period that contains a time.
    fn period(&self, at_ms: u64) -> usize {
        let begun = self
            .offsets
            .partition_point(|(from_ms, _)| *from_ms <= at_ms);
        begun.saturating_sub(1)
    }

    pub(super) fn local_ms(&self, at_ms: u64) -> u64 {
        let period = self.offsets.get(self.period(at_ms));
        at_ms.saturating_add_signed(period.map_or(0, |it| it.1))
    }

    /// The latest time that the local clock has shown. It is constant while an hour is repeated.
    pub(super) fn latest_local_ms(&self, at_ms: u64) -> u64 {
        let from_ms = self.offsets.get(self.period(at_ms)).map_or(0, |it| it.0);
        self.local_ms(at_ms)
            .max(self.local_ms(from_ms.saturating_sub(1)))
    }

    /// The first time after `at_ms` at which the local clock shows `local_ms`, or has skipped it.
    pub(super) fn first_reaching(&self, local_ms: u64, at_ms: u64) -> u64 {
        let mut found_ms = u64::MAX;
        for &(from_ms, offset_ms) in &self.offsets[self.period(at_ms)..] {
            if found_ms < from_ms {
                break;
            }
            found_ms = local_ms
                .saturating_add_signed(offset_ms.saturating_neg())
                .max(from_ms);
        }
        found_ms
    }
}
