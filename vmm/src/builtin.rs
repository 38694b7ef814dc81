//! The built-in VMM's virtual hardware, which runs the test guest or a Linux kernel directly on KVM.
//! [`crate::builtin_driver`] connects it to the monitor.
//!
//! ```text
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
pub mod exit;
pub mod guest;
pub mod kvm;
pub mod layout;
pub mod machine;
pub mod memory;
pub mod state;
pub mod userfault;
pub mod usermode;
pub mod vcpu;

use cluster_model::replicated::limits;

// This hardware must support every VM that the cluster's limits admit.
const _: () = {
    assert!(*limits::VCPUS.end() <= boot::mptable::MPTABLE_CPUS_MAX);
    assert!(*limits::VCPUS.end() as u64 <= guest::abi::VCPUS_MAX);
    assert!(limits::SLOTS_MAX <= layout::VIRTIO_SLOTS_MAX);
    assert!(limits::CMDLINE_BYTES_MAX <= boot::linux::CMDLINE_ROOM_BYTES);
    assert!(limits::SELF_CHECK_OWN_MIB << 20 >= guest::abi::WORKING_SET_START);
    assert!(limits::SELF_CHECK_DISK_BYTES_MIN >= guest::DISK_BYTES_MIN);
    assert!(
        guest::working_set_end(limits::SELF_CHECK_WORKING_SET_MIB_MAX)
            <= boot::start::IDENTITY_MAP_BYTES_MAX
    );
};
