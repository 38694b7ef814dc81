//! The clock for migration timestamps and rate limits. Readings from different hosts are not comparable.

use nix::time::{ClockId, clock_gettime};

/// CLOCK_MONOTONIC of this host, in nanoseconds: the clock of every `..._ns` field of this crate.
pub fn monotonic_ns() -> u64 {
    // Only a broken kernel lacks CLOCK_MONOTONIC. In timestamps, 0 means "not reached".
    clock_gettime(ClockId::CLOCK_MONOTONIC)
        .map(|t| (t.tv_sec() as u64).saturating_mul(1_000_000_000) + t.tv_nsec() as u64)
        .unwrap_or(0)
}

/// Returns the CPU time of the calling thread, in nanoseconds.
pub(crate) fn thread_cpu_ns() -> u64 {
    let used = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    used.map_or(0, |used| std::time::Duration::from(used).as_nanos() as u64)
}
