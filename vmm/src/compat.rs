//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use crate::{
    builtin::{
        accelerator, boot, devices, dirty, exit, guest, kvm, layout, machine, memory, state,
        userfault, usermode, vcpu,
    },
    builtin_driver::{self as driver, platform},
    disk_server as served, passed_files as handed, qemu_process as child,
};
