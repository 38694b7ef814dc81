//! The monitor of KVM: one virtual machine in one process. What is the same for every hypervisor is `monitor-core`'s; [`driver`]
//! is where the two meet.

pub use monitor_core::{clock, console, control, gate, monitor, permit, phase, telemetry};

mod async_fd;
pub mod build_error;
pub mod builtin;
pub mod confine;
pub mod disk_server;
pub mod disks;
pub mod exports;
pub mod handles;
pub mod no_memory;
pub mod passed_files;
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
