//! The node's lease, from both sides, and the reports that travel with its renewals.
//!
//! ```text
//!  heartbeat   the node asks: registers, renews, passes each renewal on to its monitors
//!  deadlines   the deadlines of its monitors, moved on, and back after an absence
//!  leader      the leader answers, and declares lost who did not ask in time
//!  held        the lease as this node holds it
//!  report      what a node says of itself on the way, and what the leader makes of it
//! ```

mod deadlines;
pub mod heartbeat;
pub mod leader;
mod node_lease;
pub mod report;

pub use node_lease::{Lease, LeaseView};

#[cfg(test)]
mod tests;
