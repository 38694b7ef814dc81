//! The checks and choices that `apply` shares with the scheduler.
//!
//! Their results are part of the replicated state, so every change must be gated on the cluster's level. The
//! heuristics in [`crate::scheduling`] only propose commands and can change freely. They may call these rules, but
//! never the reverse, which `tests/purity/replay.rs` checks.

pub(crate) mod affinity;
pub mod cpu;
pub(crate) mod cpu_features;
pub(crate) mod failback;
pub(crate) mod guest_cpu;
pub mod memory;
pub(crate) mod placement;
pub mod qemu;
pub mod requirements;
