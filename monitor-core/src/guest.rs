//! The interface through which the gate controls a guest and its disks.

use std::fmt;
use std::time::Duration;

use crate::permit::RunPermit;

// The one line by which the disks come in; a driver whose hypervisor does its own disk I/O puts an export of these
// disks between, so that holding them holds it.
pub use storage_disk::disk::watched::WatchedDisk;
pub use storage_disk::disk::{Disk, DiskState, DrainError, RekeyError};

/// A guest's processors with the devices that work for them. Only a [`crate::gate::Gate`] calls these, and one at a time.
pub trait Guest: fmt::Debug + Send + Sync + 'static {
    /// Lets the processors go, after the devices; answers since when (CLOCK_MONOTONIC ns). `permit` is the right to it:
    /// there is no other way to call this. What the guest had asked for when it was stopped, here or where it came
    /// from, is said again.
    fn let_go(&self, permit: &RunPermit) -> u64;

    /// Stops the processors; answers when the last one had stopped (CLOCK_MONOTONIC ns, 0 if none ever ran). Pausing what
    /// is paused changes nothing.
    ///
    /// # Errors
    /// When one does not stop within `timeout`.
    fn pause(&self, timeout: Duration) -> Result<u64, PauseTimedOut>;

    /// [`Guest::pause`] for a machine that has no right to run any more: nothing of it need stay able to do anything.
    ///
    /// # Errors
    /// When a processor does not stop within `timeout`.
    fn freeze(&self, timeout: Duration) -> Result<u64, PauseTimedOut> {
        self.pause(timeout)
    }

    /// The processors stand still though they may run; what the guest has asked of its devices goes on.
    ///
    /// # Errors
    /// When one does not stop within `timeout`.
    fn stand(&self, _permit: &RunPermit, timeout: Duration) -> Result<(), PauseTimedOut> {
        self.pause(timeout).map(drop)
    }

    /// CLOCK_BOOTTIME ns from which on no processor is to enter the guest; `u64::MAX`: for ever. The gate stops them at
    /// its deadline in any case. A driver that can look at the clock before each entry does, and so needs no timer to come
    /// in time; one that cannot (its hypervisor is another process) leaves it out, and freezes as late as a timer is.
    fn set_deadline(&self, deadline_ns: u64) {
        let _ = deadline_ns;
    }

    /// Called once, on the thread that watches the deadline, before it does anything: it can give up rights.
    fn lease_thread_begins(&self) {}
}

/// Processors did not stop in time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("vCPU {index} did not stop within {waited:?}")]
pub struct PauseTimedOut {
    /// Which.
    pub index: usize,
    /// How long was waited.
    pub waited: Duration,
}
