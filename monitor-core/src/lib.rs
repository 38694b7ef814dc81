//! The hypervisor-independent part of a monitor, the process that runs or supervises one VM.
//!
//! ```text
//!                     control socket
//!                           │
//!  permit ─► control ─► monitor ─► gate ─► Guest::{let_go, pause}   ┐
//!                           │        └───► disks held, released     │ implemented by a driver
//!                           ├─► migration (both sides) ─► Hypervisor┘ (`hypervisor`)
//!                           └─► status
//! ```
//!
//! A driver reads the machine file ([`proto::machine_file`]), builds the VM, and implements [`hypervisor::Guest`] and
//! [`hypervisor::Hypervisor`] for it. It passes the VM to [`monitor::Monitor::start`], and the monitor to [`control::Control`].
//! Every decision about whether a guest runs is made in this crate. A driver cannot bypass it, because starting a guest requires
//! a permit that this monitor has validated.

#![forbid(unsafe_code)]

pub use cluster_model::node::phase;
pub use cluster_model::ownership::lease_deadline::permit;

pub mod clock;
pub mod config;
pub mod console;
pub mod control;
pub mod dedicated_runtime;
pub mod gate;
mod guest;
pub mod hypervisor;
pub mod monitor;
pub mod no_memory;
pub mod run_log;
pub mod telemetry;
#[cfg(test)]
mod testing;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{config as told, dedicated_runtime as apart};
