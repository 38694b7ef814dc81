//! Limits the migration bandwidth with a token bucket. The caller supplies the time.
//!
//! The source charges each data frame with [`RateLimiter::take`], and sleeps for the returned time.

use crate::options::BandwidthCap;

/// The allowed lead over an even pace, which compensates for late timers.
const BURST_NS: u64 = 20_000_000;

/// A token bucket of bytes.
///
/// A send waits only for the debt of earlier sends, and its own bytes delay the next one. A frame may therefore be
/// larger than the bucket. The sender is never more than one burst and one frame ahead of the rate.
#[derive(Debug)]
pub struct RateLimiter {
    cap: BandwidthCap,
    /// The time at which the last charged byte would leave at an even pace.
    paid_until_ns: u64,
}

impl RateLimiter {
    /// Creates a limiter that follows later changes of `cap`.
    pub fn new(cap: BandwidthCap, now_ns: u64) -> RateLimiter {
        RateLimiter {
            cap,
            paid_until_ns: now_ns.saturating_sub(BURST_NS),
        }
    }

    /// Takes `bytes` at `now_ns`; returns how long to wait before they are sent, nanoseconds.
    pub fn take(&mut self, bytes: u64, now_ns: u64) -> u64 {
        let bytes_s = self.cap.bytes_s();
        if bytes_s == 0 {
            return 0;
        }
        let cost_ns = u128::from(bytes) * 1_000_000_000 / u128::from(bytes_s);
        let cost_ns = u64::try_from(cost_ns).unwrap_or(u64::MAX);
        // Idle time earns at most one burst.
        let from = self.paid_until_ns.max(now_ns.saturating_sub(BURST_NS));
        self.paid_until_ns = from.saturating_add(cost_ns);
        from.saturating_sub(now_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn without_a_cap_nothing_waits() {
        assert_eq!(
            RateLimiter::new(BandwidthCap::default(), 5).take(u64::MAX, 5),
            0
        );
    }

    #[test]
    fn changed_cap_applies_to_the_next_frame() {
        let cap = BandwidthCap::new(1_000);
        let mut limiter = RateLimiter::new(cap.clone(), 1_000_000_000);
        limiter.take(1_000, 1_000_000_000);
        assert_eq!(limiter.take(1_000, 2_000_000_000), 0);
        cap.set(10_000);
        assert_eq!(limiter.take(1_000, 2_000_000_000), 980_000_000);
        assert_eq!(limiter.take(1_000, 2_980_000_000), 100_000_000);
        cap.set(0);
        assert_eq!(limiter.take(1_000, 2_980_000_000), 0);
    }

    proptest! {
        /// A sender that obeys the waits never gets more than rate x time + burst + one frame across.
        #[test]
        fn the_rate_holds_over_any_time(
            bytes_s in 1_000u64..10_000_000_000,
            frames in proptest::collection::vec((1u64..2_000_000, 0u64..50_000_000), 1..200),
        ) {
            let start = 1_000_000_000;
            let mut limiter = RateLimiter::new(BandwidthCap::new(bytes_s), start);
            let (mut now, mut sent) = (start, 0u128);
            for (bytes, idle_ns) in frames {
                now += limiter.take(bytes, now);
                // `bytes` leave at `now`; what left before is bounded by the rate.
                let allowed = u128::from(bytes_s) * u128::from(now - start + BURST_NS) / 1_000_000_000 + 200;
                prop_assert!(sent <= allowed, "{sent} sent, {allowed} allowed");
                sent += u128::from(bytes);
                now += idle_ns;
            }
        }

        #[test]
        fn a_busy_sender_gets_the_whole_rate(bytes_s in 100_000u64..1_000_000_000, frame in 1_000u64..1_000_000) {
            let mut limiter = RateLimiter::new(BandwidthCap::new(bytes_s), 0);
            let mut now = 0;
            for _ in 0..100 {
                now += limiter.take(frame, now);
            }
            let even_ns = u128::from(frame) * 99 * 1_000_000_000 / u128::from(bytes_s);
            prop_assert!(u128::from(now) <= even_ns + 100);
        }
    }
}
