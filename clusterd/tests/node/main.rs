//! Tests whole nodes and Raft groups in one process. Tests that run VMs use real monitors and brokers.

mod check;
mod faults;
mod formation;
mod raft;
mod rig;
mod trust;
mod vms;
