//! Computes a QEMU guest's physical addresses, which decide the hosts that can run it and the memory that it can add.
//!
//! ```text
//!  0            4 GiB, or 1 TiB
//!  │ low memory │ high memory │ modules, plus 1 GiB for each slot │ 64-bit PCI window │
//! ```
//!
//! The layout is that of `pc_memory_init` in QEMU's hw/i386/pc.c. A test in `vmm` compares the two.

use crate::feature_levels::ADDRESS_LAYOUTS;
use crate::replicated::state::{
    Additions, ClusterState, HardwareRevision, Node, QemuConfig, QemuVersion, Vm, VmSpec,
};
use crate::text::text;

/// One GiB, in the unit of all sizes and addresses here.
const GIB: u64 = 1 << 10;
/// From this size on, only 2 GiB of the memory stay below 4 GiB.
const SPLIT_FROM_MIB: u64 = 2_816;
const PCI_WINDOW_MIB: u64 = 32 * GIB;
/// AMD reserves the addresses from here to 1 TiB. A layout that would reach them moves above them.
const AMD_HOLE_MIB: u64 = 1_012 * GIB;
/// Linux's smallest memory block.
pub(crate) const BLOCK_MIB_MIN: u64 = 128;
/// Linux uses blocks of up to 2 GiB if its boot memory ends here or higher (`probe_memory_block_size`).
const LARGE_BLOCKS_FROM_MIB: u64 = 64 * GIB;
/// An earlier QEMU starts a guest whose addresses do not fit.
const WIDTH_ENFORCED_FROM: QemuVersion = QemuVersion(7, 1);

/// The results of laying out a guest's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AddressLayout {
    /// The address of the first added module. The others follow without gaps.
    pub modules_start_mib: u64,
    /// The narrowest physical addresses with which QEMU starts.
    pub phys_bits: u8,
    /// Linux ignores a module unless its address and its size are multiples of this.
    pub(crate) block_mib: u64,
}

impl AddressLayout {
    /// Lays out a guest that boots with `boot_mib` of memory. `is_amd` describes the CPU that the guest sees.
    pub fn new(pc: &QemuConfig, boot_mib: u64, is_amd: bool) -> AddressLayout {
        // Preflight checks also examine sizes that are out of range.
        let [boot_mib, max_mib] =
            [boot_mib, pc.compute.max_memory_mib.unwrap_or(0)].map(|mib| mib.min(1 << 40));
        let high_mib = if boot_mib >= SPLIT_FROM_MIB {
            boot_mib - 2 * GIB
        } else {
            0
        };
        let modules_mib = if max_mib > boot_mib && is_type_from(pc, [2, 5], [7, 3]) {
            max_mib - boot_mib + Additions::DIMMS_MAX as u64 * GIB
        } else {
            0
        };
        let span_mib =
            high_mib.next_multiple_of(GIB) + modules_mib.next_multiple_of(GIB) + PCI_WINDOW_MIB;
        let moves = is_amd && 4 * GIB + span_mib > AMD_HOLE_MIB && is_type_from(pc, [7, 1], [9, 2]);
        let start_mib = if moves { 1_024 * GIB } else { 4 * GIB };
        let high_end_mib = start_mib + high_mib;
        let block_mib = if high_mib > 0 && high_end_mib >= LARGE_BLOCKS_FROM_MIB {
            (1_u64 << high_end_mib.trailing_zeros()).clamp(BLOCK_MIB_MIN, 2 * GIB)
        } else {
            BLOCK_MIB_MIN
        };
        AddressLayout {
            modules_start_mib: high_end_mib.next_multiple_of(GIB),
            phys_bits: (start_mib + span_mib).next_power_of_two().ilog2() as u8 + 20,
            block_mib,
        }
    }

    /// Without KVM, the default CPU is AMD's on every host.
    pub(crate) fn on(node: &Node, pc: &QemuConfig, boot_mib: u64) -> AddressLayout {
        let is_emulated = node
            .facts
            .qemu
            .as_ref()
            .is_some_and(|facts| !facts.qemu.kvm);
        AddressLayout::new(
            pc,
            boot_mib,
            is_emulated || node.facts.cpu_vendor == "AuthenticAMD",
        )
    }
}

/// Whether the machine type has at least this version, in QEMU's or in Enterprise Linux's numbering. A type without a
/// number, such as Ubuntu's `pc-q35-noble`, counts as the newest, whose layout is the largest.
fn is_type_from(pc: &QemuConfig, upstream: [u32; 2], rhel: [u32; 2]) -> bool {
    let name = pc.machine_type.as_deref().unwrap_or_default();
    let version = name.strip_prefix("pc-q35-").unwrap_or_default();
    let (version, first) = version
        .strip_prefix("rhel")
        .map_or((version, upstream), |version| (version, rhel));
    let mut numbers = version
        .split('.')
        .map_while(|number| number.parse::<u32>().ok())
        .peekable();
    numbers.peek().is_none() || numbers.ge(first)
}

/// The width of a node's addresses, if it is known. Emulated hosts report none.
fn width_of(node: &Node) -> Option<u8> {
    Some(node.facts.qemu.as_ref()?.hardware.cpu.phys_bits).filter(|bits| *bits != 0)
}

/// The width below which a node's QEMU refuses a guest. `None` for revision 1, whose width the cluster does not choose.
fn needed_bits(state: &ClusterState, node: &Node, spec: &VmSpec, added_mib: u64) -> Option<u8> {
    let pc = spec.boot.pc()?;
    let applies = state.level >= ADDRESS_LAYOUTS
        && pc.hardware_revision >= HardwareRevision::V2
        && node.facts.qemu.as_ref()?.qemu.version >= WIDTH_ENFORCED_FROM;
    applies
        .then(|| AddressLayout::on(node, pc, spec.memory_mib.saturating_sub(added_mib)).phys_bits)
}

/// [`needed_bits`] for placement. `None` for an export, which runs no guest, and for saved memory, which has its
/// recorded width.
fn needed_by_vm(state: &ClusterState, node: &Node, vm: &Vm) -> Option<u8> {
    if vm.exported
        || vm
            .resumed()
            .is_some_and(|snapshot| snapshot.memory.is_some())
    {
        return None;
    }
    // A migration keeps the added modules, and a boot merges them. Either layout can be the smaller one.
    let needed = |added_mib| needed_bits(state, node, &vm.spec, added_mib);
    needed(0).min(needed(vm.hotplug.added.memory_mib()))
}

fn check_width(node: &Node, needed: Option<u8>) -> Result<(), String> {
    match width_of(node).zip(needed) {
        Some((bits, needed)) if bits < needed => Err(text!(AddressesTooNarrow, bits, needed)),
        _ => Ok(()),
    }
}

/// Checks that a node's addresses are wide enough to boot a VM with this specification.
pub fn addresses_spec(state: &ClusterState, node: &Node, spec: &VmSpec) -> Result<(), String> {
    check_width(node, needed_bits(state, node, spec, 0))
}

/// Checks that a node's addresses are wide enough to start or receive a VM.
pub(crate) fn addresses_vm(state: &ClusterState, node: &Node, vm: &Vm) -> Result<(), String> {
    check_width(node, needed_by_vm(state, node, vm))
}

/// The width of a VM that starts on `node`: `shared_bits`, from the hosts or the baseline, if its memory fits into
/// that, and otherwise the width of the narrowest of `owners` into which it fits.
pub(crate) fn width_at_start<'n>(
    state: &ClusterState,
    node: &Node,
    vm: &Vm,
    shared_bits: u8,
    owners: impl Iterator<Item = &'n Node>,
) -> u8 {
    let needed = needed_by_vm(state, node, vm).unwrap_or(0);
    if shared_bits == 0 || shared_bits >= needed {
        return shared_bits;
    }
    owners
        .filter(|other| other.facts.cpu_vendor == node.facts.cpu_vendor)
        .filter_map(width_of)
        .chain(width_of(node))
        .filter(|bits| *bits >= needed)
        .min()
        .unwrap_or(shared_bits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pc;

    #[test]
    fn machine_types_of_distributions_reserve_addresses_for_modules() {
        for (machine_type, bits) in [
            ("pc-q35-7.0", 40),
            ("pc-q35-10.0", 41),
            ("pc-q35-rhel8.6.0", 40),
            ("pc-q35-rhel10.0.0", 41),
            ("pc-q35-noble", 41),
        ] {
            let spec = pc(|config| {
                config.machine_type = Some(machine_type.into());
                config.compute.max_memory_mib = Some(931 * GIB);
            });
            let layout = AddressLayout::new(spec.boot.pc().unwrap(), 4 * GIB, true);
            assert_eq!(layout.phys_bits, bits, "{machine_type}");
        }
    }
}
