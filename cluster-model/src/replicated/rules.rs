//! The checks and choices that `apply` shares with the planners and the node agent.
//!
//! Their results are part of the replicated state, so every change must be gated on the cluster's level. The
//! heuristics in [`crate::scheduling`] only propose commands and can change freely. They may call these rules, but
//! never the reverse, which `xtask/src/sources/replay.rs` checks.

pub mod address_layout;
pub(crate) mod affinity;
pub(crate) mod cpu_features;
mod disk_doubts;
pub(crate) mod failback;
mod fence_holds;
pub mod file_names;
pub(crate) mod guest_cpu;
pub mod hotplug;
pub(crate) mod membership;
pub mod memory;
pub(crate) mod placement;
pub(crate) mod preparation;
pub mod qemu;
pub mod quorum;
pub(crate) mod replicas;
pub mod requirements;
mod san;
pub mod snapshots;
pub mod storage_migration;
