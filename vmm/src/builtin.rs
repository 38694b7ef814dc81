//! The built-in VMM: a driver that runs the test guest or a Linux kernel directly on KVM.
//!
//! ```text
//!  driver       implements `monitor-core`'s `Hypervisor`
//!  platform     builds a machine from the machine file
//!  machine      memory, vCPUs and devices, saved and restored together (`state`)
//!  boot         loads Linux or the test guest (`guest`)
//!  devices      virtio, serial and power devices, at the addresses in `layout`
//!  memory       guest memory, with dirty tracking (`dirty`) and post-copy faults (`userfault`)
//!  vcpu         the vCPU threads and their exits (`exit`)
//!  accelerator  executes the guest: `kvm`, or `usermode` on a host without KVM
//! ```

pub mod accelerator;
pub mod boot;
pub mod devices;
pub mod dirty;
pub mod driver;
pub mod exit;
pub mod guest;
pub mod kvm;
pub mod layout;
pub mod machine;
pub mod memory;
pub mod platform;
pub mod state;
pub mod userfault;
pub mod usermode;
pub mod vcpu;

pub use self::driver::start;
