//! The monitor program's drivers. Each process runs one VM, with the built-in VMM ([`builtin`]) or QEMU ([`qemu`]), or serves its
//! disks ([`exports`]). The other modules are shared by the drivers, and `monitor-core` has the hypervisor-independent logic.

pub use monitor_core::{clock, console, control, gate, monitor, permit, phase, telemetry};

mod async_fd;
pub mod build_error;
pub mod builtin;
pub mod confine;
pub mod disk_server;
pub mod disks;
pub mod exports;
pub mod handles;
pub mod passed_files;
pub mod passed_taps;
pub mod qemu;
pub mod reserved_ports;
pub mod run_log;
pub mod spec;
pub mod tap;
mod usage;

// Former paths, kept for compatibility.
#[doc(hidden)]
pub use self::{
    builtin::{
        accelerator, boot, devices, dirty, driver, exit, guest, kvm, layout, machine, memory,
        platform, state, userfault, usermode, vcpu,
    },
    disk_server as served, passed_files as handed,
    qemu::{child, nvram},
};

pub use monitor_core::no_memory;
