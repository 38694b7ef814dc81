//! The monitor of KVM: one virtual machine in one process. What is the same for every hypervisor is `monitor-core`'s; [`driver`]
//! is where the two meet.

pub use monitor_core::{clock, console, control, gate, monitor, permit, phase, telemetry};

pub mod accelerator;
pub mod boot;
pub mod build_error;
pub mod child;
pub mod confine;
pub mod devices;
pub mod dirty;
pub mod disks;
pub mod driver;
pub mod exit;
pub mod exports;
pub mod guest;
pub mod handed;
pub mod handles;
pub mod kvm;
pub mod layout;
pub mod machine;
pub mod memory;
pub mod no_memory;
pub mod nvram;
pub mod platform;
pub mod qemu;
pub mod reserved_ports;
pub mod run_log;
pub mod served;
pub mod spec;
pub mod state;
pub mod userfault;
pub mod usermode;
pub mod vcpu;
