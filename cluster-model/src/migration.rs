//! Controls live migrations: the queue, timeouts, networks and statistics.

pub mod arrival;
pub mod queue;
pub mod request;
pub mod supervisor;
pub mod support;

// `apply` depends on these modules, so a change needs a format level.
pub use crate::replicated::{migration_networks as networks, state::migration_summary as summary};
