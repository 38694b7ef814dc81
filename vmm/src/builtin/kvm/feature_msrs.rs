//! MSRs that describe the CPU rather than hold guest state. KVM fills them from the host, so they differ between hosts.

use std::ops::RangeInclusive;

use cluster_model::scheduling::cpu::{CpuFeatures, VMX};
use kvm_bindings::{Msrs, kvm_cpuid_entry2, kvm_msr_entry};
use kvm_ioctls::{Kvm, VcpuFd};

const ARCH_CAPABILITIES: u32 = 0x10a;
/// Leaf 7, EDX: that MSR exists.
const HAS_ARCH_CAPABILITIES: u32 = 1 << 29;
/// `IA32_VMX_BASIC` to `IA32_VMX_EXIT_CTLS2`.
const VMX_CAPABILITIES: RangeInclusive<u32> = 0x480..=0x493;

fn request(value: u32) -> Result<Msrs, kvm_ioctls::Error> {
    let entry = kvm_msr_entry {
        index: ARCH_CAPABILITIES,
        data: value.into(),
        ..Default::default()
    };
    Msrs::from_entries(&[entry]).map_err(|_| kvm_ioctls::Error::new(libc::E2BIG))
}

/// The low half of the host's `IA32_ARCH_CAPABILITIES`; 0, which claims no immunity, if KVM has none.
pub(super) fn arch_capabilities(kvm: &Kvm) -> u32 {
    let read = request(0).and_then(|mut msrs| kvm.get_msrs(&mut msrs).map(|_| msrs));
    read.map_or(0, |msrs| msrs.as_slice()[0].data as u32)
}

/// Gives a new vCPU the cluster's baseline in place of the host's value.
pub(super) fn set_baseline(
    vcpu: &VcpuFd,
    leaves: &[kvm_cpuid_entry2],
    allowed: &CpuFeatures,
) -> Result<(), kvm_ioctls::Error> {
    let exists = leaves
        .iter()
        .any(|leaf| (leaf.function, leaf.index) == (7, 0) && leaf.edx & HAS_ARCH_CAPABILITIES != 0);
    let Some(value) = allowed.arch_capabilities().filter(|_| exists) else {
        return Ok(());
    };
    match vcpu.set_msrs(&request(value)?)? {
        0 => Err(kvm_ioctls::Error::new(libc::EINVAL)),
        _ => Ok(()),
    }
}

/// Whether a guest with these CPUID leaves cannot read the MSR. Restoring it could only fail, on a host with fewer capabilities.
pub(super) fn is_hidden(index: u32, leaves: &[kvm_cpuid_entry2]) -> bool {
    VMX_CAPABILITIES.contains(&index)
        && !leaves
            .iter()
            .any(|leaf| leaf.function == 1 && leaf.ecx & VMX != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::kvm::features;

    #[test]
    fn vmx_capabilities_are_not_restored_once_nesting_is_hidden() {
        let mut leaves = vec![kvm_cpuid_entry2 {
            function: 1,
            ecx: VMX | 1,
            ..Default::default()
        }];
        assert!(!is_hidden(0x48b, &leaves));
        let allowed = features::of(&leaves).without_nesting();
        features::keep(&mut leaves, &allowed);
        assert!(is_hidden(0x48b, &leaves) && !is_hidden(ARCH_CAPABILITIES, &leaves));
    }
}
