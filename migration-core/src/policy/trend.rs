//! Reads the trend of the remaining data from the finished rounds, for the policy's verdict.

use super::{Policy, saturate};
use crate::stats::RoundStats;

/// Rounds without a gain after which more are pointless. A single one may have met a burst of writes.
const GAINLESS_ROUNDS_MAX: usize = 2;

/// The number of recent rounds that are searched for the smallest remainder.
const MINIMUM_ROUNDS: usize = 4;

/// The tolerance above that minimum.
const MINIMUM_SLACK_PERCENT: u64 = 25;

/// The time allowed without progress, because a burst of writes may end.
pub(super) const PATIENCE_US: u64 = 30_000_000;

/// The remaining data must shrink by this much to count as progress, percent.
const PROGRESS_PERCENT: u64 = 5;

/// Rounds without progress that are allowed while throttling may still begin or increase.
const STUCK_ROUNDS_MIN: u32 = 4;

/// Whether the last rounds have failed to bring the remaining data `gain_min_percent` below its earlier minimum.
///
/// A prediction cannot show this: a short round takes the time of the host's scheduling and of reading the dirty
/// bitmap, however little it sends.
pub(super) fn has_leveled_off(policy: &Policy, rounds: &[RoundStats]) -> bool {
    let (earlier, last) = rounds.split_at(rounds.len().saturating_sub(GAINLESS_ROUNDS_MAX));
    let least = |rounds: &[RoundStats]| {
        let pages = rounds.iter().map(|round| round.dirty_pages_after).min();
        pages.map(u128::from)
    };
    let kept_percent = u128::from(100 - policy.gain_min_percent.min(100));
    (least(earlier).zip(least(last)))
        .is_some_and(|(earlier, last)| last * 100 >= earlier * kept_percent)
}

/// Returns the last remainder as a percentage of the previous one, or `None` before the second round.
pub(super) fn shrank_to_percent(rounds: &[RoundStats]) -> Option<u64> {
    let [.., before, last] = rounds else {
        return None;
    };
    let (before, last) = (before.dirty_pages_after, last.dirty_pages_after);
    Some(saturate(u128::from(last) * 100 / u128::from(before.max(1))))
}

/// Whether the migration has stopped making progress. Progress is less remaining data than ever, or more throttling.
pub(super) fn is_stuck(policy: &Policy, rounds: &[RoundStats]) -> bool {
    let Some((first, later)) = rounds.split_first() else {
        return false;
    };
    let (mut least_pages, mut slowed_percent) = (first.dirty_pages_after, first.slowed_percent);
    let (mut stuck_us, mut stuck_rounds) = (0u64, 0);
    for round in later {
        let goal = u128::from(least_pages) * u128::from(100 - PROGRESS_PERCENT);
        if u128::from(round.dirty_pages_after) * 100 < goal || round.slowed_percent > slowed_percent
        {
            least_pages = least_pages.min(round.dirty_pages_after);
            slowed_percent = slowed_percent.max(round.slowed_percent);
            (stuck_us, stuck_rounds) = (0, 0);
        } else {
            stuck_us = stuck_us.saturating_add(round.duration_us);
            stuck_rounds += 1;
        }
    }
    // A hypervisor raises its throttling on a timer, so short rounds count only once that has reached its limit.
    let is_throttled = slowed_percent >= policy.slow_max_percent;
    // One long round is too little to tell a slow descent from none.
    let rounds_min = if is_throttled { 2 } else { STUCK_ROUNDS_MIN };
    (stuck_us >= PATIENCE_US && stuck_rounds >= rounds_min)
        || (is_throttled && stuck_rounds + 1 >= policy.rounds_max)
}

/// Whether what remains is clearly more than the least of the few rounds before.
pub(super) fn above_minimum(rounds: &[RoundStats]) -> bool {
    let Some((last, before)) = rounds.split_last() else {
        return false;
    };
    let recent = &before[before.len().saturating_sub(MINIMUM_ROUNDS)..];
    let Some(least) = recent.iter().map(|r| r.dirty_pages_after).min() else {
        return false;
    };
    u128::from(last.dirty_pages_after) * 100
        > u128::from(least) * u128::from(100 + MINIMUM_SLACK_PERCENT)
}
