//! Both sides of the node lease, and the reports that travel with its renewals.
//!
//! ```text
//!  heartbeat    the node registers, renews its lease and passes each renewal to its monitors
//!  deadlines    extends the monitors' deadlines, and shortens them after a planned absence
//!  disarm       lets the VMs run without renewals while failover is disarmed
//!  leader       the leader grants leases, and declares silent nodes lost
//!  node_lease   the lease that this node holds
//!  removal      a node without a lease asks the voters whether it was removed
//!  report       the status that a node sends with each heartbeat
//!  report_store the reports that the leader keeps
//! ```

mod deadlines;
pub mod disarm;
pub mod heartbeat;
pub mod leader;
mod qemu_detection;
pub(crate) mod removal;
pub mod report;
mod report_store;

#[cfg(test)]
mod tests;

// Public paths of earlier releases.
#[doc(hidden)]
pub use crate::node_lease::{Lease, LeaseView};
