//! Memory accounting: how much a host offers to VMs, and how much each VM counts.
//!
//! An upgrade never reduces what fits. A node that offered all its memory keeps doing so until it is configured otherwise, and
//! VMs created below level 3 count no overhead. Otherwise the VMs of a full cluster could not restart or fail over.

use crate::ids::NodeId;
use crate::replicated::state::{ClusterState, HugePages, Node, Vm, VmSpec};

/// The level from which new VMs count their overhead.
pub(crate) const OVERHEAD_LEVEL: u32 = 3;
/// QEMU, its monitor, video memory and I/O buffers.
const OVERHEAD_BASE_MIB: u64 = 128;
/// A thread's stack and heap, and KVM's structures.
const OVERHEAD_VCPU_MIB: u64 = 8;
/// Each 4 KiB page takes 8 bytes in the host's page tables and 8 in KVM's.
const PAGE_TABLE_RATIO: u64 = 256;
/// The minimum for the kernel, `clusterd` and other services.
const RESERVE_MIN_MIB: u64 = 1_024;

/// The memory that a host offers by default. It reserves a sixteenth, at least 1 GiB, and never more than half.
pub fn default_offer_mib(total_mib: u64) -> u64 {
    total_mib - (total_mib / 16).max(RESERVE_MIN_MIB).min(total_mib / 2)
}

/// The memory that a node without `memory-mib` offers, given the amount that it last registered.
pub fn continued_offer_mib(total_mib: u64, registered_mib: u64) -> u64 {
    // The total varies slightly between kernels.
    if total_mib.abs_diff(registered_mib) <= total_mib / 50 {
        total_mib
    } else {
        default_offer_mib(total_mib)
    }
}

/// The estimated host memory that a VM uses in addition to its guest's. The host's reserve covers the built-in monitor.
pub fn overhead_mib(spec: &VmSpec) -> u64 {
    spec.boot
        .pc()
        .map_or(0, |_| qemu_overhead_mib(spec.vcpus, spec.memory_mib))
}

pub(crate) fn qemu_overhead_mib(vcpus: u32, memory_mib: u64) -> u64 {
    OVERHEAD_BASE_MIB + OVERHEAD_VCPU_MIB * u64::from(vcpus) + memory_mib / PAGE_TABLE_RATIO
}

impl ClusterState {
    /// The ordinary memory that a node has for VMs, after the reserve.
    pub(crate) fn memory_physical_mib(&self, node: &Node) -> u64 {
        (node.facts.memory_mib).saturating_sub(self.settings.memory_reserve_mib)
    }

    /// The ordinary memory that may be assigned to a node's VMs, including overcommit.
    pub fn memory_limit_mib(&self, node: &Node) -> u64 {
        let percent = u64::from(self.settings.memory_overcommit_percent);
        let physical_mib = self.memory_physical_mib(node);
        physical_mib.max(physical_mib.saturating_mul(percent) / 100)
    }

    /// The huge pages of the VMs that [`ClusterState::committed`] counts.
    pub fn huge_pages_committed(&self, node: NodeId) -> HugePages {
        let vms = self.hosted_by(node).chain(self.served_by(node));
        vms.fold(HugePages::default(), |sum, vm| sum + vm.spec.huge_pages())
    }

    /// The ordinary memory that a VM counts on its node.
    pub fn footprint_mib(&self, vm: &Vm) -> u64 {
        // A VM's ID is the index of the entry that created it.
        let is_old = self.overhead_since.is_some_and(|since| vm.id.0 < since.0);
        if is_old && vm.spec.compute().huge_page_mib.is_none() {
            vm.spec.memory_mib
        } else {
            self.new_footprint_mib(&vm.spec)
        }
    }

    /// The memory that a VM would count if it were created now.
    pub fn new_footprint_mib(&self, spec: &VmSpec) -> u64 {
        (spec.memory_mib - spec.huge_pages().total_mib())
            .saturating_add(self.new_overhead_mib(overhead_mib(spec)))
    }

    /// The part of an overhead that the cluster's level counts.
    pub(crate) fn new_overhead_mib(&self, overhead_mib: u64) -> u64 {
        if self.level >= OVERHEAD_LEVEL {
            overhead_mib
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::scheduling::fleet::{Count, Fleet, Observed};
    use crate::scheduling::placement::{may_run, may_run_in};
    use crate::testing::{World, pc, qemu};

    fn sized(memory_mib: u64) -> VmSpec {
        VmSpec {
            memory_mib,
            ..pc(|_| ())
        }
    }

    /// Also checks that the planners and the state machine agree.
    fn fits(world: &World, vm: VmId, node: u64) -> bool {
        let (state, observed) = (&world.state, Observed::default());
        let (vm, node) = (state.vms.get(&vm).unwrap(), &state.nodes[&NodeId(node)]);
        let verdict = may_run(state, vm, node);
        assert_eq!(
            verdict,
            may_run_in(&Fleet::new(state, &observed, Count::Active), vm, node)
        );
        verdict.is_ok()
    }

    #[test]
    fn a_host_keeps_a_reserve_unless_it_already_offered_everything() {
        for (total, registered, offered) in [
            (1_000, 0, 500),
            (8_192, 0, 7_168),
            (262_144, 0, 245_760),
            (262_144, 245_760, 245_760),
            (262_144, 262_100, 262_144),
            (262_144, 131_072, 245_760),
        ] {
            assert_eq!(continued_offer_mib(total, registered), offered);
        }
    }

    #[test]
    fn placement_counts_the_overhead_of_running_and_new_vms() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        world.running_with("a", sized(2_048), NodeId(1));
        assert_eq!(world.state.memory_committed_mib(NodeId(1)), 2_192);
        let large = world.create_with("b", sized(1_792));
        let small = world.create_with("c", sized(1_728));
        assert!(!fits(&world, large, 1) && fits(&world, small, 1));
    }

    #[test]
    fn a_vm_that_fit_before_an_upgrade_still_fits() {
        let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
        world.state.level = 2;
        let old = world.running_with("old", sized(4_096), NodeId(1));
        world.done(Command::RaiseLevel { to: 3 });
        let new = world.create_with("new", sized(4_096));
        assert!(fits(&world, old, 2) && !fits(&world, new, 2));
    }
}
