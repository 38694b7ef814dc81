//! Leases and fencing, which ensure that only one host runs a VM and writes to its disks.

pub mod fencing;
pub mod lease;
pub mod lease_deadline;
pub mod permit;
pub mod settle;
pub mod watchdog;
