//! The node daemon, which replicates the cluster state and runs this host's VMs accordingly.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`base`] | The configuration, the clock, the Raft log and other parts that depend on no running service |
//! | [`resources`] | What a node holds and operates: its certificates, connections, lease, monitors and broker |
//! | [`member`] | Handles that the tasks and APIs of a running node share |
//! | `clients` | The clients of directory and mail servers |
//! | [`tasks`] | The background work of a member |
//! | [`api`] | The interfaces that a node offers to users, nodes, paired clusters and monitoring |
//! | [`node`] | Startup, cluster creation, joining and shutdown |
//! | [`subcommands`] | The subcommands of `clusterd`, which run beside the daemon or in its place |
//!
//! Each module imports only from earlier rows, here and in each layer's own table.

pub mod api;
pub mod base;
mod clients;
pub mod member;
pub mod node;
pub mod resources;
pub mod subcommands;
pub mod tasks;

pub use raft;
