//! The node agent: decides and sequences the actions of one node and its monitors.

pub mod agent;
pub mod cpu_inventory;
pub mod flow;
pub mod permit;
pub mod phase;

// `apply` depends on this module, so a change needs a format level.
pub use crate::replicated::rules::hotplug;
