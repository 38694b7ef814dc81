//! The interface through which the gate controls a guest and its disks.
//!
//! Each hypervisor driver implements [`Guest`]. Starting the vCPUs requires a [`RunPermit`], the proof that this node
//! owns the VM and has a lease. The gate stops them again when that lease expires.

use std::fmt;
use std::time::Duration;

use crate::permit::RunPermit;

// A driver whose hypervisor does its own disk I/O must route it through an export of these disks, so that holding them
// also blocks the hypervisor.
pub use storage_disk::disk::{Disk, DiskState, DrainError, RekeyError};
pub use storage_disk::watched::WatchedDisk;

/// A guest's vCPUs and devices. Only [`crate::gate::Gate`] calls these methods, one at a time.
pub trait Guest: fmt::Debug + Send + Sync + 'static {
    /// Starts the devices, then the vCPUs, and returns the start time (CLOCK_MONOTONIC ns). Reports again any shutdown
    /// or reset request that was pending when the guest stopped, here or on a migration source.
    fn let_go(&self, permit: &RunPermit) -> u64;

    /// Stops the vCPUs, and returns when the last one stopped (CLOCK_MONOTONIC ns; 0 if none ever ran). Idempotent.
    fn pause(&self, timeout: Duration) -> Result<u64, PauseTimedOut>;

    /// Like [`Guest::pause`], for a VM that has lost the right to run. Its devices may stop too.
    fn freeze(&self, timeout: Duration) -> Result<u64, PauseTimedOut> {
        self.pause(timeout)
    }

    /// Pauses the vCPUs although they may run. Devices continue their pending requests.
    fn stand(&self, _permit: &RunPermit, timeout: Duration) -> Result<(), PauseTimedOut> {
        self.pause(timeout).map(drop)
    }

    /// Sets the time (CLOCK_BOOTTIME ns) from which no vCPU may enter the guest; `u64::MAX` means no deadline.
    ///
    /// The gate stops the vCPUs at the deadline in any case. A driver that can check the clock before each entry should
    /// do so, and then does not depend on a punctual timer. A hypervisor in another process cannot.
    fn set_deadline(&self, deadline_ns: u64) {
        let _ = deadline_ns;
    }

    /// Runs once at the start of the deadline thread, so that the driver can drop that thread's privileges.
    fn lease_thread_begins(&self) {}
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("vCPU {index} did not stop within {waited:?}")]
pub struct PauseTimedOut {
    pub index: usize,
    pub waited: Duration,
}
