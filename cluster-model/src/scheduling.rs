//! Decides where VMs run: placement, failover, drains and load balancing.

pub mod admission;
pub mod balance;
pub mod cpu;
pub mod decision;
pub mod drain;
pub mod failback;
pub mod failover;
pub mod fleet;
pub mod memory;
pub mod placement;
pub mod qemu;
