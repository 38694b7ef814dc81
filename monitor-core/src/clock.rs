//! The host's clocks: boot time for leases, monotonic for timings, real time for the guest's clock over a migration.
//!
//! Leases use [`boottime_ns`]. Tests can shift that clock: [`may_step`] tells whether one does, and
//! [`kernel_boottime_ns`] converts a deadline to the unshifted clock that kernel timers use.

use nix::time::{ClockId, clock_gettime};

pub use host_util::clock::{boottime_ns, kernel_boottime_ns, may_step, monotonic_ns, realtime_ns};

/// Returns the CPU time of all threads of this process.
pub fn process_cpu_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map_or(0, |time| {
        u64::try_from(time.tv_sec()).unwrap_or(0) * 1_000_000_000
            + u64::try_from(time.tv_nsec()).unwrap_or(0)
    })
}
