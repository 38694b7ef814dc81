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
//!
//! | Module | Purpose |
//! |---|---|
//! | `clock` | Host clocks |
//! | `config` | The monitor's configuration |
//! | `console` | Serial console buffers |
//! | `dedicated_runtime` | Threads for post-copy |
//! | `no_memory` | Placeholder memory for monitors without a guest |
//! | `run_log` | Records guest execution for tests |
//! | `telemetry` | Logging and tracing |
//! | `guest` | The gate's interface to the vCPUs |
//! | `gate` | Starts and stops the guest, and enforces the lease deadline |
//! | `hypervisor` | The driver interface |
//! | `monitor` | Phases and operations, including migration |
//! | `control` | The gRPC service |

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
