//! Decides where VMs run. Failover, admission control, drains, rule repair and capacity queries share one planner.
//!
//! | Layer | Modules |
//! |---|---|
//! | What a VM needs | [`requirements`], [`cpu`], [`qemu`], [`address_layout`], [`memory`], [`rules`], [`health`] |
//! | What the cluster has | [`observed`], [`demand`], [`history`], [`osd_memory`], [`redundancy`], [`fleet`] |
//! | Planning | [`placement`] checks and ranks nodes for one VM; `search` packs many; `planner` adds priorities and makes room; `reserve` tracks failure tolerance |
//! | Uses | [`failover`], [`admission`], [`capacity`], [`drain`], [`failback`], `shutdown`, `repair`, [`ladder`], [`balance`] |
//! | Control | [`controller`], [`backoff`], `damper`, `fairness`, [`decision`] |

pub mod admission;
pub mod backoff;
pub mod balance;
pub mod capacity;
pub mod controller;
pub(crate) mod damper;
pub mod decision;
pub mod demand;
pub mod description;
pub mod drain;
pub mod failback;
pub mod failover;
pub(crate) mod fairness;
pub mod fleet;
pub mod forecast;
pub mod health;
pub mod history;
pub mod ladder;
pub mod machine_types;
pub mod moves;
pub mod observed;
pub mod osd_memory;
pub mod placement;
mod planner;
pub mod redundancy;
mod repair;
mod reserve;
pub mod rules;
mod search;
mod shutdown;
#[cfg(test)]
mod tests;

// `apply` depends on these modules, so they cannot change without a level.
pub use crate::replicated::cpu;
pub use crate::replicated::rules::{address_layout, memory, qemu, requirements};
