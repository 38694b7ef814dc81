//! Computes a host's expected overload: the mean CPU demand that it cannot serve, if its load is normally distributed.

/// Real loads have heavier tails than the normal distribution, VMs often burst together, and the mean is uncertain.
const VARIANCE_FACTOR: i64 = 5;
/// Even a steady load may change by this fraction of the capacity.
const DRIFT_DIVISOR: i64 = 20;
/// The steps of [`EXCESS_MILLIONTHS`] in one standard deviation.
const STEPS: i64 = 4;
/// The mean excess of a standard normal variable over 0, 1/4, 2/4 and so on.
const EXCESS_MILLIONTHS: [i64; 17] = [
    398_942, 286_345, 197_797, 131_167, 83_315, 50_587, 29_307, 16_174, 8_491, 4_235, 2_004, 899,
    382, 154, 58, 21, 0,
];

/// Returns the expected overload in millionths of a CPU. The arguments are in thousandths of a CPU.
pub(super) fn expected(mean: i64, variance: i64, capacity: i64) -> i64 {
    let drift = (capacity / DRIFT_DIVISOR).clamp(1, 1 << 30);
    let deviation = (VARIANCE_FACTOR * variance.clamp(0, 1 << 60) + drift * drift).isqrt();
    let distance = (capacity - mean).abs() * STEPS;
    let (step, rest) = ((distance / deviation) as usize, distance % deviation);
    let tail = match EXCESS_MILLIONTHS.get(step..step + 2) {
        Some(&[near, far]) => near * (deviation - rest) + far * rest,
        _ => 0,
    };
    (mean - capacity).max(0) * 1_000 + tail / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overload_follows_the_normal_distribution() {
        // With the drift of 1 CPU, this variance gives a standard deviation of 2 CPUs.
        let overload = |mean| expected(mean, 600_000, 20_000);
        assert_eq!(overload(12_000), 0);
        assert_eq!(overload(18_000), 2 * 83_315);
        assert_eq!(overload(20_000), 2 * 398_942);
        assert_eq!(overload(22_000), 2_000_000 + 2 * 83_315);
        assert!((12_000..30_000).all(|mean| overload(mean) <= overload(mean + 1)));
    }
}
