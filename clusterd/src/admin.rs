//! The admin API that `clusterctl` calls. Any node answers, and forwards changes to the leader.
//!
//! Requests are parsed into the model's types at this boundary. An error gives the cause and the next step, and carries
//! a stable code in the metadata key `baton-code`.

pub(crate) mod alerts;
mod authority;
mod backend;
mod backups;
mod bridges;
mod cluster;
mod cpus;
mod definitions;
mod discovery;
mod disk_parts;
mod error;
mod events;
mod exports;
mod ha;
mod images;
mod mac_addresses;
mod migrations;
mod monitoring;
mod networks;
mod node_backend;
mod nodes;
mod operations;
mod page;
mod plans;
mod principal;
mod printable;
mod remotes;
mod rules;
mod scheduling_policy;
mod service;
mod sessions;
mod settings;
mod snapshots;
pub mod soft_state;
mod spec;
mod test_guest;
#[cfg(test)]
mod tests;
mod tokens;
mod upgrade;
pub mod views;
mod visibility;
mod vms;
mod volume_security;
mod volumes;

pub use backend::{Backend, BackendError, ConsoleChunks, DiskAnswers};
pub use backend::{DiskParts, Served, Wanted};
pub(crate) use discovery::readiness;
pub use node_backend::NodeBackend;
pub use operations::serve;
pub use principal::Principal;
pub use service::AdminService;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use {principal::Principal as Asker, soft_state as soft};
