//! Leases and fencing, which ensure that only one host runs a VM and writes to its disks.

pub mod isolation;
pub mod lease;
pub mod lease_deadline;
pub mod settle;
pub mod storage_lease;
pub mod watchdog;

// `apply` depends on this module, so a change needs a format level.
pub use crate::replicated::state::fencing;

// Public paths of earlier releases.
#[doc(hidden)]
pub use crate::node::permit;
