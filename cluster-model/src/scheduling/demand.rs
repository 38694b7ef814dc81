//! Smooths load samples, so that a burst does not look like sustained demand.

/// Fractional bits, which keep a small step from being rounded away.
const SCALE: u64 = 1 << 16;

/// An exponential moving average. Until it has seen a whole window, it is the plain mean of its samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Average {
    scaled: u64,
    weight_ms: u64,
}

impl Average {
    /// Adds a sample that covers `elapsed_ms`. A step change is 63 % reflected after `window_ms`.
    pub fn record(&mut self, sample: u32, elapsed_ms: u64, window_ms: u64) {
        let (old_ms, new_ms) = (
            u128::from(self.weight_ms.min(window_ms)),
            u128::from(elapsed_ms.max(1)),
        );
        let sum = u128::from(self.scaled) * old_ms + u128::from(u64::from(sample) * SCALE) * new_ms;
        self.scaled = u64::try_from(sum / (old_ms + new_ms)).unwrap_or(u64::MAX);
        self.weight_ms = self.weight_ms.saturating_add(elapsed_ms);
    }

    /// The average.
    pub fn value(&self) -> u32 {
        u32::try_from((self.scaled + SCALE / 2) / SCALE).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_barely_moves_the_average_and_sustained_demand_does() {
        let mut average = Average::default();
        let mut run = |sample, seconds| {
            (0..seconds).for_each(|_| average.record(sample, 1_000, 180_000));
            average.value()
        };
        assert_eq!(run(100, 1), 100, "the first sample counts in full");
        assert_eq!(run(100, 600), 100);
        assert!(run(1_000, 5) < 130);
        assert!(run(1_000, 540) > 950);
    }
}
