//! Snapshots, storage migration, the owners of shared files, shared LUNs, and recovery from failed storage paths.

pub mod lun;
pub mod noout;
pub mod owner;
pub mod paths;
pub mod power_off;
pub mod records;
mod snapshot_history;
pub mod space;
pub mod stored_history;
pub mod trash;

// `apply` depends on these modules, so a change needs a format level.
pub use crate::replicated::rules::{file_names, snapshots, storage_migration as migration};
