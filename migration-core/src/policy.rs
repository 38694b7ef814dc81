//! Decides when to stop copying, as a pure function of the rounds so far.
//!
//! A live migration copies memory in *rounds* while the guest runs: first every page, then the pages dirtied meanwhile.
//! The rest is sent during the *cutover*, with the guest paused. In names, *blackout* is that downtime, and *harvest*
//! is reading the dirty bitmap.
//!
//! After each round the sender calls [`judge`], which predicts the downtime of an immediate cutover as
//!
//! ```text
//! pause + drain + device state + commit + resume   (given: measured by the caller)
//!   + harvest                                      (measured each round)
//!   + remaining bytes / recent throughput
//! ```
//!
//! The downtime limit is a ceiling, not a target: stopping as soon as the prediction is below the limit would pause an idle guest for
//! the whole limit. Rounds continue while the next one is cheap and is expected to remove a quarter of the remaining data, so the VM
//! is paused at a local minimum. They also end once they have stopped removing that much in fact, whatever is expected.
//! If the prediction stays above the limit, the policy escalates as far as the caller allows:
//!
//! | step | condition | effect |
//! |---|---|---|
//! | [`slow_down`] | the remaining data hardly shrinks because the link is too slow, checked after the second round or after 10 s | the vCPUs are throttled more in each round |
//! | post-copy | the same, as an alternative | immediate cutover; the destination fetches the remaining pages on demand |
//! | stop and copy | no progress for 30 s, or for many short rounds at maximum throttling | the VM is paused until the rest is sent |
//! | give up | stop and copy would take too long | the VM continues unthrottled on the source, and the error gives the figures |

mod switchover;
mod trend;

pub(crate) use self::switchover::{SwitchoverLimit, switchover_limit_us};
use self::trend::{above_minimum, has_leveled_off, is_stuck, shrank_to_percent};
use crate::pages::PAGE_SIZE;
use crate::stats::RoundStats;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The assumed throughput until enough data was sent to measure it, as with an all-zero guest.
const ASSUMED_BYTES_S: u64 = 256 << 20;

/// Rounds that throughput is averaged over: recent enough to follow a change, long enough to smooth it.
const THROUGHPUT_ROUNDS: usize = 3;

/// The least data for a throughput measurement. Less than a batch mostly measures latency.
const THROUGHPUT_BYTES_MIN: u64 = 1 << 20;

/// A round that sends this much measures the link even on a busy host.
const BULK_BYTES_MIN: u64 = 16 << 20;

/// The link is not the obstacle if it is this many times as fast as the guest's dirty rate, or as a round.
const LINK_HEADROOM: u64 = 4;

/// After this long, even one round shows whether the guest converges, unless it sent mostly zero pages, which do not
/// measure the link.
const SURE_AFTER_US: u64 = 10_000_000;

/// The smallest increase of throttling, in percentage points.
const SLOWER_PERCENT: u8 = 10;

/// If a round leaves this share of the previous remainder, the guest has rewritten its whole working set, and its true
/// dirty rate is unknown.
const SATURATED_PERCENT: u64 = 90;

/// Limits on a migration's impact on the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The limit of the predicted downtime.
    pub downtime_max_ms: u32,
    /// The most rounds while the downtime is within the limit; otherwise, the most consecutive rounds without progress.
    pub rounds_max: u32,
    /// Another round is worthwhile if it is expected to remove at least this share of the remaining data.
    pub gain_min_percent: u32,
    /// Another round must also save at least this much downtime. Smaller gains are noise.
    pub gain_min_us: u64,
    /// The longest worthwhile round once the downtime is within the limit.
    pub round_max_ms: u64,
    /// After this long, copying ends as soon as the downtime is within the limit, milliseconds.
    pub copy_max_ms: u64,
    /// The maximum vCPU throttling for a guest that does not converge; 0 disables it.
    pub slow_max_percent: u8,
    /// The longest stop-and-copy downtime if throttling is not enough; 0 gives up instead.
    pub stop_max_ms: u32,
    pub post_copy: PostCopy,
}

/// Whether a guest may run on the destination before all of its memory is there. It then depends on both hosts and
/// their link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PostCopy {
    #[default]
    No,
    /// Used if the migration does not converge.
    Allowed,
    /// Allowed, but the destination does not support it.
    Impossible,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            downtime_max_ms: 300,
            rounds_max: 30,
            gain_min_percent: 25,
            gain_min_us: 500,
            round_max_ms: 5_000,
            copy_max_ms: 3_600_000,
            slow_max_percent: 0,
            stop_max_ms: 0,
            post_copy: PostCopy::No,
        }
    }
}

/// The default downtime apart from copying, from a small VM on one host: stopping the vCPUs, draining the disks, saving
/// and loading devices, committing the cutover, and resuming. Measurements of earlier migrations are better.
pub const FIXED_US: u64 = 10_000;

/// The measurements after a round.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// Finished rounds, oldest first; `dirty_pages_after` of the last is what remains.
    pub rounds: &'a [RoundStats],
    /// The time since copying began.
    pub elapsed_us: u64,
    /// The duration of the last read of the dirty bitmap.
    pub harvest_us: u64,
    /// The downtime apart from copying.
    pub fixed_us: u64,
    /// The bandwidth limit; 0 means none.
    pub bandwidth_max_bytes_s: u64,
}

/// The next step of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send the dirty pages while the VM keeps running.
    AnotherRound,
    /// Pause the VM and begin the cutover.
    Stop(StopReason),
    /// End the attempt. The VM keeps running on the source.
    GiveUp(GiveUp),
}

/// The reason for ending the rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Almost nothing remains.
    NothingToGain { remaining_bytes: u64 },
    /// The downtime is within the limit, and another round is not worthwhile.
    NoLongerPays {
        remaining_bytes: u64,
        /// The data that another round would leave.
        expected_bytes: u64,
    },
    /// The downtime is within the limit, and the round or time limit is reached.
    BoundReached { rounds: u32 },
    /// The downtime exceeds the limit, but the caller allows a longer pause.
    StopAndCopy { predicted_blackout_us: u64 },
    /// The downtime would exceed the limit, so the rest follows the cutover.
    PostCopy { remaining_bytes: u64 },
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopReason::NothingToGain { remaining_bytes } => {
                write!(f, "only {} KiB remained", remaining_bytes / 1024)
            }
            StopReason::NoLongerPays {
                remaining_bytes,
                expected_bytes,
            } => write!(
                f,
                "another round would have left {} KiB of {} KiB",
                expected_bytes / 1024,
                remaining_bytes / 1024
            ),
            StopReason::BoundReached { rounds } => {
                write!(
                    f,
                    "reached the limit of {rounds} rounds, within the allowed downtime"
                )
            }
            StopReason::StopAndCopy {
                predicted_blackout_us,
            } => write!(
                f,
                "stop-and-copy: the migration does not converge; expected downtime is {} ms",
                predicted_blackout_us / 1000
            ),
            StopReason::PostCopy { remaining_bytes } => write!(
                f,
                "post-copy: the migration does not converge; {} MiB will follow the cutover",
                remaining_bytes >> 20
            ),
        }
    }
}

/// The measurements of a migration that cannot meet its downtime limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GiveUp {
    pub rounds: u32,
    pub predicted_blackout_us: u64,
    pub downtime_max_ms: u32,
    pub dirty_bytes_s: u64,
    pub copy_bytes_s: u64,
    pub remaining_bytes: u64,
    /// The vCPU throttling in the last round.
    pub slowed_percent: u8,
    /// A hint about an option that would help.
    pub remedy: &'static str,
}

impl fmt::Display for GiveUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "after {} rounds the downtime would be {} ms, and the limit is {} ms; the guest dirties {} MiB/s, {} MiB/s are \
         transferred, {} MiB remained{}; allow more downtime or bandwidth{}",
            self.rounds,
            self.predicted_blackout_us / 1000,
            self.downtime_max_ms,
            self.dirty_bytes_s >> 20,
            self.copy_bytes_s >> 20,
            self.remaining_bytes >> 20,
            match self.slowed_percent {
                0 => String::new(),
                percent => format!(", although the guest was throttled by {percent} %"),
            },
            self.remedy
        )
    }
}

/// The estimates behind a verdict, for the status and for dry runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prediction {
    /// Guest memory still to send, bytes.
    pub remaining_bytes: u64,
    /// The throughput of nonzero memory; never 0.
    pub copy_bytes_s: u64,
    /// The guest's dirty rate in the last round.
    pub dirty_bytes_s: u64,
    /// The downtime if the VM were paused now.
    pub blackout_us: u64,
    /// The duration of another round.
    pub next_round_us: u64,
    /// The data that another round would leave.
    pub expected_bytes: u64,
}

/// Predicts the downtime, and the effect of another round.
pub fn predict(progress: &Progress<'_>) -> Prediction {
    let copy_bytes_s = throughput(progress);
    let last = progress.rounds.last().copied().unwrap_or_default();
    let remaining_bytes = last.dirty_pages_after.saturating_mul(PAGE_SIZE as u64);
    let dirty_bytes_s = per_second(remaining_bytes, last.duration_us);
    let copy_us = time_us(remaining_bytes, copy_bytes_s);
    let next_round_us = copy_us.saturating_add(progress.harvest_us);
    // Distinct dirty pages grow less than linearly, because of the guest's working set. This estimate is therefore low
    // for a shorter round and high for a longer one. The next verdict corrects it.
    let expected_bytes = bytes_in(dirty_bytes_s, next_round_us);
    let blackout_us = progress
        .fixed_us
        .saturating_add(progress.harvest_us)
        .saturating_add(copy_us);
    Prediction {
        remaining_bytes,
        copy_bytes_s,
        dirty_bytes_s,
        blackout_us,
        next_round_us,
        expected_bytes,
    }
}

/// Decides what comes after the rounds so far.
pub fn judge(policy: &Policy, progress: &Progress<'_>) -> Verdict {
    if progress.rounds.is_empty() {
        return Verdict::AnotherRound;
    }
    let rounds = progress.rounds.len() as u32;
    let now = predict(progress);
    let fits = fits(policy, progress, &now);
    let bound_reached = rounds >= policy.rounds_max
        || progress.elapsed_us >= policy.copy_max_ms.saturating_mul(1000);

    if !fits {
        let may_follow = policy.post_copy == PostCopy::Allowed;
        let is_stuck = is_stuck(policy, progress.rounds);
        if may_follow && (is_stuck || bound_reached || is_stalling(policy, progress, &now)) {
            return Verdict::Stop(StopReason::PostCopy {
                remaining_bytes: now.remaining_bytes,
            });
        }
        if !is_stuck {
            return Verdict::AnotherRound;
        }
        if now.blackout_us <= u64::from(policy.stop_max_ms) * 1000 {
            return Verdict::Stop(StopReason::StopAndCopy {
                predicted_blackout_us: now.blackout_us,
            });
        }
        return Verdict::GiveUp(GiveUp {
            rounds,
            predicted_blackout_us: now.blackout_us,
            downtime_max_ms: policy.downtime_max_ms,
            dirty_bytes_s: now.dirty_bytes_s,
            copy_bytes_s: now.copy_bytes_s,
            remaining_bytes: now.remaining_bytes,
            slowed_percent: slowed(progress.rounds),
            remedy: match (policy.slow_max_percent, policy.stop_max_ms) {
                _ if policy.post_copy == PostCopy::Impossible => {
                    ". Post-copy was allowed, but the destination host does not support it: it needs /dev/userfaultfd"
                }
                (0, _) => ", or `hot_guest=slow`",
                (_, 0) => ", or `hot_guest=stop`",
                _ => "",
            },
        });
    }
    if bound_reached {
        return Verdict::Stop(StopReason::BoundReached { rounds });
    }
    let most_to_gain_us = time_us(now.remaining_bytes, link_bytes_s(progress));
    if most_to_gain_us < policy.gain_min_us {
        return Verdict::Stop(StopReason::NothingToGain {
            remaining_bytes: now.remaining_bytes,
        });
    }
    let has_leveled_off =
        has_leveled_off(policy, progress.rounds) || (is_small(&now) && mostly_waited(progress));
    if pays(policy, &now) && !has_leveled_off {
        return Verdict::AnotherRound;
    }
    // The remainder is well above a recent minimum, so this round hit a burst of writes. Wait for a calmer one. This
    // terminates, because the minimum covers only the last few rounds.
    if above_minimum(progress.rounds)
        && !(has_leveled_off && is_small(&now))
        && now.next_round_us <= policy.round_max_ms.saturating_mul(1000)
    {
        return Verdict::AnotherRound;
    }
    Verdict::Stop(StopReason::NoLongerPays {
        remaining_bytes: now.remaining_bytes,
        expected_bytes: if has_leveled_off {
            now.expected_bytes.max(now.remaining_bytes)
        } else {
            now.expected_bytes
        },
    })
}

/// Returns the vCPU throttling for the next round, in percent. It rises while the migration does not converge, and
/// never falls.
pub fn slow_down(policy: &Policy, progress: &Progress<'_>) -> u8 {
    let before = slowed(progress.rounds);
    let now = predict(progress);
    if before >= policy.slow_max_percent || !needs_throttling(policy, progress) {
        return before;
    }
    let run_percent = u64::from(100 - before.min(99));
    // Aim for each round to halve the remaining data.
    let full_speed_bytes_s = now.dirty_bytes_s.saturating_mul(100) / run_percent;
    let half = saturate(u128::from(now.copy_bytes_s) * 50 / u128::from(full_speed_bytes_s.max(1)));
    let run_percent = match shrank_to_percent(progress.rounds) {
        Some(percent) if percent < SATURATED_PERCENT => half,
        _ => half.min(run_percent / 3),
    };
    let throttle_percent = 100 - run_percent.min(100) as u8;
    throttle_percent
        .max(before.saturating_add(SLOWER_PERCENT))
        .min(policy.slow_max_percent)
}

/// Whether the guest dirties memory too fast for the link to reach the downtime limit.
pub(crate) fn needs_throttling(policy: &Policy, progress: &Progress<'_>) -> bool {
    let now = predict(progress);
    !fits(policy, progress, &now)
        && is_stalling(policy, progress, &now)
        && now.dirty_bytes_s.saturating_mul(LINK_HEADROOM) > link_bytes_s(progress)
}

/// Returns the last round's throttling, in percent.
fn slowed(rounds: &[RoundStats]) -> u8 {
    rounds.last().map_or(0, |round| round.slowed_percent)
}

/// Whether a cutover would meet the downtime limit. The rounds that leave a small remainder were slowed by the host and
/// not by the link, so that remainder is judged by the link's speed.
fn fits(policy: &Policy, progress: &Progress<'_>, now: &Prediction) -> bool {
    let bytes_s = if is_small(now) {
        link_bytes_s(progress)
    } else {
        now.copy_bytes_s
    };
    let copy_us = time_us(now.remaining_bytes, bytes_s);
    copy_budget_us(policy, progress).is_some_and(|budget_us| copy_us <= budget_us)
}

/// Returns the part of the downtime limit that is left for copying, if any.
fn copy_budget_us(policy: &Policy, progress: &Progress<'_>) -> Option<u64> {
    let limit_us = u64::from(policy.downtime_max_ms) * 1000;
    limit_us.checked_sub(progress.fixed_us.saturating_add(progress.harvest_us))
}

/// Whether the last round took far longer than its pages need on the link. A smaller round would be no shorter.
fn mostly_waited(progress: &Progress<'_>) -> bool {
    let last = progress.rounds.last().copied().unwrap_or_default();
    let bytes = last.pages.saturating_mul(PAGE_SIZE as u64);
    time_us(bytes, link_bytes_s(progress)).saturating_mul(LINK_HEADROOM) < last.duration_us
}

/// Whether too little remains for another round to measure the link.
fn is_small(now: &Prediction) -> bool {
    now.remaining_bytes < THROUGHPUT_BYTES_MIN
}

/// Whether the rounds remove too little, by both the prediction and the last two rounds (or one long first round).
fn is_stalling(policy: &Policy, progress: &Progress<'_>, now: &Prediction) -> bool {
    let enough = u64::from(100 - policy.gain_min_percent.min(100));
    let did = shrank_to_percent(progress.rounds).map(|percent| percent > enough);
    let is_sure = || {
        let mostly_sent = |round: &RoundStats| round.zero_pages < round.pages / 2;
        progress.elapsed_us >= SURE_AFTER_US && progress.rounds.last().is_some_and(mostly_sent)
    };
    !takes_its_share(policy, now) && did.unwrap_or_else(is_sure)
}

/// Whether the next round is expected to remove `gain_min_percent` of the remaining data.
fn takes_its_share(policy: &Policy, now: &Prediction) -> bool {
    let saved = now.remaining_bytes.saturating_sub(now.expected_bytes);
    u128::from(saved) * 100 >= u128::from(now.remaining_bytes) * u128::from(policy.gain_min_percent)
}

fn pays(policy: &Policy, now: &Prediction) -> bool {
    let saved = now.remaining_bytes.saturating_sub(now.expected_bytes);
    takes_its_share(policy, now)
        && time_us(saved, now.copy_bytes_s) >= policy.gain_min_us
        && now.next_round_us <= policy.round_max_ms.saturating_mul(1000)
}

/// Returns the link's speed: the throughput up to the latest large round, unless the recent one is higher. That round
/// counts only for a while, because the link may have become slower.
fn link_bytes_s(progress: &Progress<'_>) -> u64 {
    let is_bulk = |round: &RoundStats| nonzero_bytes(round) >= BULK_BYTES_MIN;
    let is_recent = |last: &usize| {
        let later = progress.rounds[last + 1..].iter();
        later.fold(0, |us: u64, round| us.saturating_add(round.duration_us)) < SURE_AFTER_US
    };
    let last_bulk = progress.rounds.iter().rposition(is_bulk);
    let bulk = last_bulk.filter(is_recent).map(|last| {
        let rounds = &progress.rounds[..=last];
        throughput(&Progress {
            rounds,
            ..*progress
        })
    });
    throughput(progress).max(bulk.unwrap_or(0))
}

/// Zero pages cost only a scan, and the last dirty pages are rarely zero.
fn nonzero_bytes(round: &RoundStats) -> u64 {
    (round.pages.saturating_sub(round.zero_pages)).saturating_mul(PAGE_SIZE as u64)
}

/// Returns the recent time-weighted throughput in bytes per second: never 0, and never above the bandwidth limit.
fn throughput(progress: &Progress<'_>) -> u64 {
    let (mut bytes, mut duration_us) = (0u64, 0u64);
    for (age, round) in progress.rounds.iter().rev().enumerate() {
        if age >= THROUGHPUT_ROUNDS && bytes >= THROUGHPUT_BYTES_MIN {
            break;
        }
        bytes = bytes.saturating_add(nonzero_bytes(round));
        duration_us = duration_us.saturating_add(round.duration_us);
    }
    let measured = if bytes < THROUGHPUT_BYTES_MIN {
        ASSUMED_BYTES_S
    } else {
        per_second(bytes, duration_us)
    };
    match progress.bandwidth_max_bytes_s {
        0 => measured.max(1),
        cap => measured.min(cap).max(1),
    }
}

fn per_second(bytes: u64, duration_us: u64) -> u64 {
    saturate(u128::from(bytes) * 1_000_000 / u128::from(duration_us.max(1)))
}

fn time_us(bytes: u64, bytes_s: u64) -> u64 {
    saturate(u128::from(bytes) * 1_000_000 / u128::from(bytes_s.max(1)))
}

fn bytes_in(bytes_s: u64, duration_us: u64) -> u64 {
    saturate(u128::from(bytes_s) * u128::from(duration_us) / 1_000_000)
}

fn saturate(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
