//! Controls live migrations: the queue, timeouts, networks and statistics.

pub mod arrival;
pub mod networks;
pub mod queue;
pub mod request;
pub mod summary;
pub mod supervisor;
pub mod support;
