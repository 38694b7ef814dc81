//! Both sides of the node lease, and the reports that travel with its renewals.
//!
//! ```text
//!  heartbeat    the node registers, renews its lease and passes each renewal to its monitors
//!  deadlines    extends the monitors' deadlines, and shortens them after a planned absence
//!  leader       the leader grants leases, and declares silent nodes lost
//!  node_lease   the lease that this node holds
//!  report       the status that a node sends with each heartbeat
//! ```

mod deadlines;
pub mod heartbeat;
pub mod leader;
mod node_lease;
mod qemu_detection;
pub mod report;

pub use node_lease::{Lease, LeaseView};

#[cfg(test)]
mod tests;
