//! The node agent: decides and sequences the actions of one node and its monitors.

pub mod agent;
pub mod cpu_inventory;
pub mod flow;
pub mod hotplug;
pub mod phase;
