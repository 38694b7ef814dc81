//! The monitor without its hypervisor: what one machine's monitor is told, what it may do next, and when it stops by
//! itself.
//!
//! ```text
//!                     control socket
//!                           │
//!  permit ─► control ─► monitor ─► gate ─► Guest::{let_go, pause}   ┐
//!                           │        └───► disks held, released     │ what a driver implements
//!                           ├─► migration (both sides) ─► Hypervisor┘ (`hypervisor`)
//!                           └─► status
//! ```
//!
//! A driver is a program that runs machines of one kind of hypervisor (`vmm`: KVM). It reads its machine file
//! ([`proto::machine_file`]), builds its machine, implements [`hypervisor::Guest`] and [`hypervisor::Hypervisor`] for it,
//! and hands it to [`monitor::Monitor::start`] and that to [`control::Control`]. Nothing in this crate knows what a
//! hypervisor is made of; whatever decides whether a guest runs is here, and a driver cannot leave it out: its guest is
//! let go with a permit in hand, which there is only where it agrees with what this monitor knows.

#![forbid(unsafe_code)]

pub use cluster_model::fuse::permit;
pub use cluster_model::phase;

pub mod clock;
pub mod config;
pub mod console;
pub mod control;
pub mod dedicated_runtime;
pub mod gate;
mod guest;
pub mod hypervisor;
pub mod monitor;
pub mod run_log;
pub mod telemetry;
#[cfg(test)]
mod testing;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{config as told, dedicated_runtime as apart};
