//! Snapshots, storage migration, and recovery from failed storage paths.

pub mod file_names;
pub mod migration;
pub mod paths;
pub mod snapshots;
