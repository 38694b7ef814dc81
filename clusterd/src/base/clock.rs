//! The node's clocks, which no other module reads directly.
//!
//! Lease deadlines use CLOCK_BOOTTIME, which advances while the host is suspended. Migration durations use
//! CLOCK_MONOTONIC, as the monitors do. Displayed times use the wall clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use host_util::clock;

/// A node's clocks. Clones share the boot time offset, which tests can change.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    boottime_offset_ns: Arc<AtomicI64>,
}

impl Clock {
    /// CLOCK_BOOTTIME, nanoseconds.
    pub fn boottime_ns(&self) -> u64 {
        let offset = self.boottime_offset_ns.load(Ordering::Relaxed);
        clock::boottime_ns().saturating_add_signed(offset)
    }

    /// CLOCK_MONOTONIC, nanoseconds.
    pub fn monotonic_ns(&self) -> u64 {
        clock::monotonic_ns()
    }

    /// Milliseconds since the Unix epoch. Leases never depend on this clock.
    pub fn wall_ms(&self) -> u64 {
        clock::realtime_ns() / 1_000_000
    }

    /// Shifts this node's boot time by `ns`, as a host that slept or a clock that runs wrongly would. For tests.
    pub fn shift_boottime(&self, ns: i64) {
        self.boottime_offset_ns.fetch_add(ns, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shift_affects_only_boot_time() {
        let clock = Clock::default();
        let clone = clock.clone();
        let (boot, monotonic) = (clock.boottime_ns(), clock.monotonic_ns());
        clock.shift_boottime(1_000_000_000_000);
        assert!(clone.boottime_ns() >= boot + 1_000_000_000_000);
        assert!(clone.monotonic_ns() < monotonic + 1_000_000_000_000);
    }
}
