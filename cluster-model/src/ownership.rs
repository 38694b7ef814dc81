//! Leases and fencing, which ensure that only one host runs a VM and writes to its disks.

pub mod isolation;
pub mod lease;
pub mod lease_deadline;
pub mod settle;
pub mod storage_lease;
pub mod watchdog;

// `apply` depends on this module, so a change needs a format level.
pub use crate::replicated::state::fencing;

/// The reason that an owner gives for aborting a late cutover. The leader recognizes it, also from older nodes.
pub(crate) const CUTOVER_TIMED_OUT: &str = "the cutover timed out while the guest was paused";
