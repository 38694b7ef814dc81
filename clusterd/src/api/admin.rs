//! The admin API that `clusterctl` calls. Any node answers, and forwards changes to the leader.
//!
//! Requests are parsed into the model's types at this boundary. An error gives the cause and the next step, and carries
//! a stable code in the metadata key `baton-code`.
//!
//! The handlers are grouped by resource: `vm`, `node`, `storage`, `network`, `cluster`, `access`, `operations` and
//! `remotes`. `pipeline` checks every call before it reaches them, and `views` builds replies.

mod access;
pub(crate) mod alerts;
mod backend;
mod cluster;
mod consent;
mod discovery;
mod error;
mod host_shutdown;
mod mail;
mod monitoring;
mod network;
mod node;
mod node_backend;
mod operation_ids;
mod operations;
mod page;
mod pipeline;
mod principal;
mod remotes;
mod replicas;
mod service;
pub mod soft_state;
mod startup;
mod storage;
#[cfg(test)]
pub(crate) mod tests;
pub mod views;
mod vm;

pub use backend::{Backend, BackendError, ConsoleChunks, DiskAnswers};
pub use backend::{DiskParts, Served, Wanted};
pub(crate) use discovery::readiness;
pub(crate) use error::has_code;
pub(crate) use host_shutdown::HOST_HOOK;
pub use node_backend::NodeBackend;
pub(crate) use node_backend::observed_health;
pub use principal::Principal;
pub use service::AdminService;
pub use startup::serve;
