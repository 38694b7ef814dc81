//! Builds the guest's CPUID leaves: what KVM supports, minus the features whose state cannot be saved.

use cluster_model::scheduling::cpu::CpuFeatures;
use kvm_bindings::{
    CpuId, KVM_CPUID_FLAG_SIGNIFCANT_INDEX, KVM_MAX_CPUID_ENTRIES, kvm_cpuid_entry2,
};
use kvm_ioctls::Kvm;

use super::{feature_msrs, features};

/// Leaf 1, EDX: EBX contains the number of logical processors.
const EDX_HTT: u32 = 1 << 28;
/// Leaf 1, ECX.
const ECX_TSC_DEADLINE: u32 = 1 << 24;
const ECX_HYPERVISOR: u32 = 1 << 31;

/// Kinds of levels in leaf 0xb.
const LEVEL_THREADS: u32 = 1;
const LEVEL_CORES: u32 = 2;

/// Returns the leaves for vCPU `index` of `count`, with at most the `allowed` features.
pub fn for_vcpu(
    kvm: &Kvm,
    index: u32,
    count: u32,
    allowed: &CpuFeatures,
) -> Result<CpuId, kvm_ioctls::Error> {
    let mut leaves = offered(kvm, index, count)?;
    features::keep(&mut leaves, allowed);
    CpuId::from_entries(&leaves).map_err(|_| kvm_ioctls::Error::new(libc::E2BIG))
}

/// Returns the CPU features that this host can offer.
pub fn features(kvm: &Kvm) -> Result<CpuFeatures, kvm_ioctls::Error> {
    let features = features::of(&offered(kvm, 0, 1)?);
    Ok(features.with_arch_capabilities(Some(feature_msrs::arch_capabilities(kvm))))
}

fn offered(kvm: &Kvm, index: u32, count: u32) -> Result<Vec<kvm_cpuid_entry2>, kvm_ioctls::Error> {
    let supported = kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES)?;
    let tsc_deadline = kvm.check_extension(kvm_ioctls::Cap::TscDeadlineTimer);
    Ok(leaves(supported.as_slice(), tsc_deadline, index, count))
}

/// Derives the leaves of vCPU `index` of `count` from those that KVM supports.
///
/// Left out, so that the state of the vCPU is the same on every host: performance counters (0xa),
/// SGX (7 and 0x12), processor trace (7 and 0x14), AMX (7 and 0x1d, 0x1e), whose state is larger
/// than KVM_GET_XSAVE's page.
fn leaves(
    supported: &[kvm_cpuid_entry2],
    tsc_deadline: bool,
    index: u32,
    count: u32,
) -> Vec<kvm_cpuid_entry2> {
    // Bits of an APIC id that number the cores of a package.
    let core_bits = u32::BITS - (count.max(1) - 1).leading_zeros();
    let mut entries = Vec::with_capacity(supported.len() + 2);
    for mut entry in supported.iter().copied() {
        match (entry.function, entry.index) {
            (0x1, _) => {
                entry.ebx = entry.ebx & 0xffff | count.min(255) << 16 | index << 24;
                entry.ecx |= ECX_HYPERVISOR;
                if tsc_deadline {
                    entry.ecx |= ECX_TSC_DEADLINE;
                }
                if count > 1 {
                    entry.edx |= EDX_HTT;
                }
            }
            (0x7, 0) => {
                entry.ebx &= !(1 << 2 | 1 << 25);
                entry.ecx &= !(1 << 30);
                entry.edx &= !(1 << 22 | 1 << 24 | 1 << 25);
            }
            // XCR0 and the supervisor states without AMX's tiles.
            (0xd, 0) => entry.eax &= !(0b11 << 17),
            (0xd, 17 | 18) => continue,
            (0xa, _) => (entry.eax, entry.ebx, entry.ecx, entry.edx) = (0, 0, 0, 0),
            (0x12 | 0x14 | 0x1d | 0x1e, _) => continue,
            // Topology: one thread per core, all cores in one package. KVM lists the host's levels or, in newer
            // versions, only an empty first level.
            (0xb | 0x1f, 0) => {
                let level = |level, shift, count, kind| kvm_cpuid_entry2 {
                    function: entry.function,
                    index: level,
                    flags: KVM_CPUID_FLAG_SIGNIFCANT_INDEX,
                    eax: shift,
                    ebx: count,
                    ecx: kind << 8 | level,
                    edx: index,
                    ..Default::default()
                };
                entries.push(level(0, 0, 1, LEVEL_THREADS));
                entry = level(1, core_bits, count, LEVEL_CORES);
            }
            (0xb | 0x1f, _) => continue,
            // AMD's topology leaf: APIC ID, core, node.
            (0x8000_001e, _) => (entry.eax, entry.ebx, entry.ecx) = (index, index & 0xff, 0),
            _ => {}
        }
        entries.push(entry);
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(function: u32, index: u32) -> kvm_cpuid_entry2 {
        kvm_cpuid_entry2 {
            function,
            index,
            ..Default::default()
        }
    }

    #[test]
    fn vcpus_are_cores_of_one_package() {
        let count = 3;
        for listed in [1, 3] {
            let mut supported = vec![leaf(1, 0), leaf(0x8000_001e, 0)];
            supported.extend((0..listed).map(|level| leaf(0xb, level)));
            for vcpu in 0..count {
                let leaves = leaves(&supported, true, vcpu, count);
                let find = |function, index| {
                    let mut found = leaves
                        .iter()
                        .filter(|leaf| (leaf.function, leaf.index) == (function, index));
                    let leaf = found.next().copied();
                    assert_eq!(found.next(), None);
                    leaf
                };
                let [threads, cores] = [0, 1].map(|level| find(0xb, level).unwrap());
                assert_eq!((threads.eax, threads.ebx, threads.ecx), (0, 1, 0x100));
                assert_eq!((cores.eax, cores.ebx, cores.ecx), (2, count, 0x201));
                assert_eq!((threads.edx, cores.edx), (vcpu, vcpu));
                assert_eq!(find(0xb, 2), None);
                assert_ne!(find(1, 0).unwrap().edx & EDX_HTT, 0);
                assert_eq!(find(0x8000_001e, 0).unwrap().ebx, vcpu);
            }
        }
    }
}
