//! Tests of a real cluster's core behavior: leases, failover, migration, security and monitoring.
//!
//! The `field` binary has the operator workflows.

mod absence;
mod attack;
mod bad_input;
mod bad_volumes;
mod balance;
mod cutover_failures;
mod garbage;
mod isolation;
mod lifecycle;
mod linux_guest;
mod network;
mod observability;
mod smp;
