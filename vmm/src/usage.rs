//! Measures the CPU time and memory that this process uses.

use std::fs::File;
use std::os::unix::fs::FileExt;

use migration_core::PAGE_SIZE;
use monitor_core::hypervisor::HostUsage;

use crate::clock;

/// Returns the usage of this process. `counts` is its open `/proc/self/statm`.
pub(crate) fn usage(counts: Option<&File>) -> HostUsage {
    HostUsage {
        cpu_ns: clock::process_cpu_ns(),
        memory_resident_bytes: counts.and_then(resident_bytes).unwrap_or(0),
    }
}

/// Reads the resident set size from `statm`.
fn resident_bytes(counts: &File) -> Option<u64> {
    let mut bytes = [0; 128];
    let read = counts.read_at(&mut bytes, 0).ok()?;
    std::str::from_utf8(&bytes[..read])
        .ok()?
        .split_whitespace()
        .nth(1)?
        .parse::<u64>()
        .ok()?
        .checked_mul(PAGE_SIZE as u64)
}
