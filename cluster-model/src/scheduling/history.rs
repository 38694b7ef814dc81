//! Estimates a VM's CPU demand in the near future from its last six hours.
//!
//! The current demand is a good estimate for a VM whose load changes slowly or in steps. For an erratic VM it is a poor
//! one, and the long mean is better. The history tells them apart by comparing two variances: around the long mean, and
//! around a recent mean that follows slow changes.
//!
//! A fixed blend of the means does as well on erratic traces, but leaves several times the overload when loads change
//! in steps.

use serde::{Deserialize, Serialize};

/// The time that one sample covers. Shorter bursts are averaged out, and do not count as variance.
pub const SAMPLE_MS: u64 = 60_000;
/// The time constants of the two means, in samples.
const LONG_SAMPLES: u32 = 360;
const RECENT_SAMPLES: u32 = 20;
/// Demand that has lasted for two periods of this many samples counts in full.
const PERIOD_SAMPLES: u32 = 10;
/// A departure from the mean by this many standard deviations is as likely a lasting change as a burst.
const CHANGE_DEVIATIONS: i128 = 4;
/// The unit of the means and of shares. The fractional bits keep small steps from being rounded away.
const ONE: i128 = 1 << 10;

/// The statistics of one VM's CPU demand, in thousandths of a CPU. Its size is constant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuHistory {
    samples: u32,
    /// Exponential moving averages, in units of [`ONE`].
    long_mean: u32,
    recent_mean: u32,
    /// The variance around each mean.
    long_variance: u64,
    recent_variance: u64,
    /// The lowest sample of the previous period, and of the current one.
    lowest: [u32; 2],
}

/// The distribution of a VM's CPU demand in the near future, in thousandths of a CPU.
///
/// An estimate is serialized as a pair, so that the estimates of 100,000 VMs fit in one message between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Pair", into = "Pair")]
pub struct CpuEstimate {
    pub mean_milli: u32,
    /// The standard deviation.
    pub deviation_milli: u32,
}

#[derive(Serialize, Deserialize)]
struct Pair(u32, u32);

impl From<Pair> for CpuEstimate {
    fn from(Pair(mean_milli, deviation_milli): Pair) -> CpuEstimate {
        CpuEstimate {
            mean_milli,
            deviation_milli,
        }
    }
}

impl From<CpuEstimate> for Pair {
    fn from(estimate: CpuEstimate) -> Pair {
        Pair(estimate.mean_milli, estimate.deviation_milli)
    }
}

impl CpuHistory {
    /// Adds the mean demand of the last [`SAMPLE_MS`].
    pub fn record(&mut self, milli: u32) {
        // A young history is the plain mean of its samples.
        let divisor = |window: u32| i128::from(self.samples.min(window)) + 1;
        let (long, recent) = (divisor(LONG_SAMPLES), divisor(RECENT_SAMPLES));
        for (mean, variance, divisor) in [
            (&mut self.long_mean, &mut self.long_variance, long),
            (&mut self.recent_mean, &mut self.recent_variance, recent),
        ] {
            let error = i128::from(milli) * ONE - i128::from(*mean);
            *mean = narrow(i128::from(*mean) + error / divisor);
            let sum = i128::from(*variance) + (error / ONE).pow(2) / long;
            *variance = u64::try_from(sum * (long - 1) / long).unwrap_or(u64::MAX);
        }
        self.lowest = match self.samples % PERIOD_SAMPLES {
            0 => [self.lowest[1], milli],
            _ => [self.lowest[0], self.lowest[1].min(milli)],
        };
        self.samples = self.samples.saturating_add(1);
    }

    /// Whether this history has more samples. Of two copies of a VM's history, the longer one is the newer one.
    pub fn is_longer_than(&self, other: &CpuHistory) -> bool {
        self.samples > other.samples
    }

    /// Combines the history with the VM's current demand. Returns `None` until there are enough samples for a variance.
    pub fn estimate(&self, current_milli: u32) -> Option<CpuEstimate> {
        if self.samples < 2 {
            return None;
        }
        let (long, recent) = (i128::from(self.long_mean), i128::from(self.recent_mean));
        let current = i128::from(current_milli) * ONE;
        let noise = i128::from(self.recent_variance);
        // The current demand counts as far as this VM's changes usually last, or this one is too large for a burst.
        let lasting = (ONE - ONE * noise / i128::from(self.long_variance.max(1))).max(0);
        let departure = ((current - long) / ONE).pow(2);
        let unusual = ONE * departure / (departure + CHANGE_DEVIATIONS.pow(2) * noise).max(1);
        let weight = lasting + unusual * (ONE - lasting) / ONE;
        let usual = (long + recent) / 2;
        let mean = usual + (current - usual) * weight / ONE;
        let sustained = current_milli.min(self.lowest[0]).min(self.lowest[1]);
        Some(CpuEstimate {
            mean_milli: narrow(mean / ONE).max(sustained),
            deviation_milli: narrow(noise.isqrt()),
        })
    }
}

fn narrow(value: i128) -> u32 {
    u32::try_from(value.max(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(samples: impl IntoIterator<Item = u32>) -> CpuHistory {
        let mut history = CpuHistory::default();
        samples.into_iter().for_each(|milli| history.record(milli));
        history
    }

    /// Uses 2 CPUs for two minutes in ten.
    fn erratic(minutes: u32) -> impl Iterator<Item = u32> {
        (0..minutes).map(|minute| if minute % 10 < 2 { 2_000 } else { 0 })
    }

    #[test]
    fn a_steady_vm_is_followed_at_once() {
        assert_eq!(history([500]).estimate(500), None);
        for milli in [0, 500, 3_000] {
            let expected = CpuEstimate {
                mean_milli: milli,
                deviation_milli: 0,
            };
            assert_eq!(history([500; 300]).estimate(milli), Some(expected));
        }
    }

    #[test]
    fn the_burst_of_an_erratic_vm_counts_as_variance() {
        let estimate = history(erratic(302)).estimate(2_000).unwrap();
        assert!((400..900).contains(&estimate.mean_milli), "{estimate:?}");
        assert!(
            (750..900).contains(&estimate.deviation_milli),
            "{estimate:?}"
        );
    }

    #[test]
    fn sustained_demand_counts_in_full_after_twenty_minutes() {
        for minutes in 300..310 {
            let history = history(erratic(minutes).chain([2_000; 20]));
            assert_eq!(history.estimate(2_000).unwrap().mean_milli, 2_000);
        }
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        let mut history = CpuHistory {
            samples: u32::MAX,
            long_variance: u64::MAX,
            recent_variance: u64::MAX,
            ..CpuHistory::default()
        };
        for milli in [u32::MAX, 0, u32::MAX] {
            history.record(milli);
            assert!(history.estimate(milli).is_some());
        }
    }
}
