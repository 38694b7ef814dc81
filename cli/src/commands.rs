//! The subcommands of `clusterctl`, one module for each.

pub mod audit;
pub mod backup;
pub mod balance;
pub mod capacity;
pub mod cluster;
pub mod context;
pub(crate) mod cpu;
pub mod dev;
pub mod events;
pub mod explain;
pub mod ha;
pub mod image;
pub mod lease;
pub mod migration;
pub mod network;
pub mod node;
pub mod operation;
pub mod plan;
pub mod remote;
pub mod rule;
pub mod token;
pub mod ui;
pub mod vm;
pub mod volume;
pub mod why;
