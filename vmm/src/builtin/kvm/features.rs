//! Masks the guest's CPU features, and compares them with this host's.
//!
//! KVM_SET_CPUID2 accepts any value, so a guest from a newer CPU would run here until it used a missing feature and crashed. The
//! features are therefore compared first. [`cluster_model::scheduling::cpu`] defines the feature bits and their names.

use cluster_model::scheduling::cpu::{CpuFeatures, Register, STATES, Word};
use kvm_bindings::kvm_cpuid_entry2;

/// The legacy region and the header of an XSAVE area, which every one has, bytes.
const XSAVE_BYTES_MIN: u32 = 512 + 64;

fn register(leaf: &mut kvm_cpuid_entry2, register: Register) -> &mut u32 {
    match register {
        Register::Eax => &mut leaf.eax,
        Register::Ebx => &mut leaf.ebx,
        Register::Ecx => &mut leaf.ecx,
        Register::Edx => &mut leaf.edx,
    }
}

fn is_of(leaf: &kvm_cpuid_entry2, word: &Word) -> bool {
    (leaf.function, leaf.index) == word.leaf
}

/// Extracts the CPU features from CPUID leaves.
pub fn of(leaves: &[kvm_cpuid_entry2]) -> CpuFeatures {
    CpuFeatures::read(|word| {
        let leaf = leaves.iter().find(|leaf| is_of(leaf, word)).copied();
        leaf.map_or(0, |mut leaf| *register(&mut leaf, word.register))
    })
}

/// Removes the features that are not in `allowed`, unless that set is unknown.
pub fn keep(leaves: &mut Vec<kvm_cpuid_entry2>, allowed: &CpuFeatures) {
    if allowed.is_unknown() {
        return;
    }
    for leaf in leaves.iter_mut() {
        for (word, bits) in allowed.words() {
            if is_of(leaf, word) {
                *register(leaf, word.register) &= bits | word.idle;
            }
        }
    }
    keep_states(leaves);
}

/// Updates the XSAVE sub-leaves and total size to match the remaining state components.
fn keep_states(leaves: &mut Vec<kvm_cpuid_entry2>) {
    let find = |leaves: &[kvm_cpuid_entry2], index| {
        let mut leaves = leaves.iter();
        leaves
            .find(|leaf| (leaf.function, leaf.index) == (STATES.0, index))
            .copied()
    };
    let Some(states) = find(leaves, STATES.1) else {
        return;
    };
    // User and supervisor components.
    let kept = states.eax | find(leaves, 1).map_or(0, |leaf| leaf.ecx);
    let has = |states: u32, leaf: &kvm_cpuid_entry2| {
        leaf.index < u32::BITS && states & 1 << leaf.index != 0
    };
    leaves.retain(|leaf| leaf.function != STATES.0 || leaf.index < 2 || has(kept, leaf));
    let ends = leaves
        .iter()
        .filter(|leaf| leaf.function == STATES.0 && leaf.index >= 2 && has(states.eax, leaf))
        .map(|leaf| leaf.ebx.saturating_add(leaf.eax));
    let bytes = ends.max().unwrap_or(0).max(XSAVE_BYTES_MIN);
    let first = leaves
        .iter_mut()
        .find(|leaf| (leaf.function, leaf.index) == STATES);
    if let Some(first) = first {
        first.ecx = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(function: u32, index: u32, [eax, ebx, ecx, edx]: [u32; 4]) -> kvm_cpuid_entry2 {
        kvm_cpuid_entry2 {
            function,
            index,
            eax,
            ebx,
            ecx,
            edx,
            ..Default::default()
        }
    }

    #[test]
    fn missing_features_are_named() {
        let old = [leaf(1, 0, [0x50654, 0, 1 << 25, 0]), leaf(7, 0, [0; 4])];
        let new = [
            leaf(1, 0, [0x606a6, 1 << 16, 1 << 25 | 1 << 28, 0]),
            leaf(7, 0, [2, 1 << 5 | 1 << 16 | 1 << 4, 0, 0]),
            leaf(7, 1, [1 << 5, 0, 0, 0]),
        ];
        assert_eq!(
            of(&new).missing_on(&of(&old)),
            [
                "avx",
                "CPUID 0x7.0 Ebx bit 4",
                "avx2",
                "avx512f",
                "avx512_bf16"
            ]
        );
        // Nothing is missing in the other direction.
        assert_eq!(of(&old).missing_on(&of(&new)), [""; 0]);
    }

    #[test]
    fn runtime_and_speed_bits_are_not_features() {
        let boots = [
            leaf(1, 0, [0, 0, 1 << 26, 0]),
            leaf(7, 0, [0, 0, 1 << 3, 0]),
        ];
        let runs = [
            leaf(1, 0, [0, 0, 1 << 26 | 1 << 27, 1 << 9]),
            leaf(7, 0, [1, 1 << 9, 1 << 3 | 1 << 4, 1 << 4]),
            leaf(7, 1, [1 << 11, 0, 0, 0]),
        ];
        assert_eq!(of(&runs).missing_on(&of(&boots)), [""; 0]);
    }

    #[test]
    fn masking_also_shrinks_the_xsave_area() {
        let avx = |there: bool| if there { 1 << 28 } else { 0 };
        let avx512 = |there: bool| if there { 0b111 << 5 } else { 0 };
        // x87, SSE, AVX and AVX-512's three; as an Intel server lists them, with one that only kernels save.
        let host = |new: bool| {
            let mut leaves = vec![
                leaf(1, 0, [0x606a6, 7 << 16, 1 << 26 | avx(true), 1 << 26]),
                leaf(7, 0, [2, u32::from(new) << 16, 0, 0]),
                leaf(0xd, 0, [0b111 | avx512(new), 2_696, 2_696, 0]),
                leaf(0xd, 1, [0b1111, 0, 1 << 11, 0]),
                leaf(0xd, 2, [256, 576, 0, 0]),
                leaf(0xd, 11, [16, 0, 1, 0]),
            ];
            if new {
                leaves.push(leaf(0xd, 5, [64, 1_088, 0, 0]));
                leaves.push(leaf(0xd, 6, [512, 1_152, 0, 0]));
                leaves.push(leaf(0xd, 7, [1_024, 1_664, 0, 0]));
            }
            leaves
        };
        let allowed = of(&host(true)).common(&of(&host(false)));
        let mut leaves = host(true);
        keep(&mut leaves, &allowed);
        assert_eq!(of(&leaves), allowed);
        assert_eq!(of(&leaves).missing_on(&of(&host(false))), [""; 0]);
        let states = leaves.iter().filter(|leaf| leaf.function == 0xd);
        let states: Vec<_> = states.map(|leaf| (leaf.index, leaf.ecx)).collect();
        assert_eq!(states, [(0, 576 + 256), (1, 1 << 11), (2, 0), (11, 1)]);
        // The CPU's identity and topology are unchanged.
        assert_eq!(leaves[0].ebx, 7 << 16);
        let mut all = host(true);
        keep(&mut all, &CpuFeatures::default());
        assert_eq!(all, host(true));
    }
}
