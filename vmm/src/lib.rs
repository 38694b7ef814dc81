//! The monitor program's drivers. Each process runs one VM with the built-in VMM or QEMU, or serves its disks.
//! `monitor-core` has the hypervisor-independent logic.
//!
//! | Module | Purpose |
//! |---|---|
//! | `async_fd` | Registers descriptors with the async runtime |
//! | `usage` | CPU and memory usage |
//! | [`run_log`] | Records when the guest executes, for tests |
//! | [`passed_files`] | Receives open files from `clusterd` |
//! | [`reserved_ports`] | Gets storage connections from reserved ports |
//! | [`spec`] | Validates the machine file |
//! | [`confine`] | The sandbox |
//! | [`tap`] | Tap devices |
//! | [`nvram`] | Persists UEFI variables and TPM state |
//! | [`disk_server`] | Serves disks over NBD, behind the gate |
//! | [`builtin`] | The built-in VMM's virtual hardware |
//! | [`qemu_process`] | Finds, configures and starts QEMU; the QMP client |
//! | [`passed_taps`] | Creates and configures taps for a running monitor |
//! | [`nat`] | The NAT network of a local cluster |
//! | [`build_error`] | The error for a VM that cannot be built |
//! | [`disks`] | Opens disks and snapshot files |
//! | [`handles`] | Opens host resources before confinement |
//! | [`builtin_driver`] | The driver for the built-in VMM |
//! | [`qemu`] | The driver for QEMU |
//! | [`exports`] | The driver for `vm export` |

pub use monitor_core::{
    clock, console, control, gate, monitor, no_memory, permit, phase, telemetry,
};

mod async_fd;
pub mod build_error;
pub mod builtin;
pub mod builtin_driver;
pub mod confine;
pub mod disk_server;
pub mod disks;
pub mod exports;
pub mod handles;
pub mod nat;
pub mod nvram;
pub mod passed_files;
pub mod passed_taps;
pub mod qemu;
pub mod qemu_process;
pub mod reserved_ports;
pub mod run_log;
pub mod spec;
pub mod tap;
mod usage;
