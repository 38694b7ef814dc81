//! Adds vCPUs and memory to a running VM.
//!
//! ```text
//!  redefinition ─► Vm::spec grows, and Hotplug::added records how ─► the owner raises the cgroup's limits ─► the monitor plugs it in
//! ```
//!
//! The addition is part of the entry that requests it, so quotas, admission control and failover count it at once. It
//! reaches the monitor like a power action, which a migration or a memory snapshot waits for.

#[cfg(test)]
mod tests;

use super::specs::bad;
use crate::feature_levels::ADDRESS_LAYOUTS;
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::address_layout::{AddressLayout, BLOCK_MIB_MIN};
use crate::replicated::rules::placement;
use crate::replicated::state::{Additions, ClusterState, Desired, Os, Vm, VmSpec};
use crate::text::text;

impl ClusterState {
    /// Grows `vm`, a changed copy of `known`, to the size of `wanted`. A size beyond the maximum that the VM started
    /// with waits for the next start.
    pub(super) fn hot_add(
        &self,
        known: &Vm,
        wanted: &VmSpec,
        vm: &mut Vm,
    ) -> Result<(), Rejection> {
        let (Some(owner), Some(pc)) = (known.ownership.owner, known.pc()) else {
            return Ok(());
        };
        // Saved memory needs the size that it was saved with.
        if known.desired != Desired::Running || known.resumes_from.is_some() {
            return Ok(());
        }
        let (spec, compute) = (&known.spec, &pc.compute);
        if wanted.vcpus > spec.vcpus && Some(wanted.vcpus) <= compute.max_vcpus {
            vm.hotplug.added.vcpus += wanted.vcpus - spec.vcpus;
            vm.spec.vcpus = wanted.vcpus;
        }
        if wanted.memory_mib > spec.memory_mib && Some(wanted.memory_mib) <= compute.max_memory_mib
        {
            let added_mib = wanted.memory_mib - spec.memory_mib;
            let mut block_mib = BLOCK_MIB_MIN;
            if self.level >= ADDRESS_LAYOUTS && pc.os == Os::Linux {
                let earlier_mib = known.hotplug.added.memory_mib();
                let boot_mib = spec.memory_mib.saturating_sub(earlier_mib);
                let layout = AddressLayout::on(self.node(owner)?, pc, boot_mib);
                block_mib = layout.block_mib;
                // Earlier levels accepted smaller modules.
                if !(layout.modules_start_mib + earlier_mib).is_multiple_of(block_mib) {
                    return bad(
                        "memory_mib",
                        text!(MemoryMisaligned, vm = known.name, block_mib),
                    );
                }
            }
            let step_mib = block_mib.max(compute.huge_page_mib.unwrap_or(0).into());
            if !added_mib.is_multiple_of(step_mib) {
                return bad("memory_mib", text!(MemoryStep, added_mib, step_mib));
            }
            let slots = Additions::DIMMS_MAX;
            if known.hotplug.added.dimms_mib.len() >= slots {
                return bad("memory_mib", text!(MemorySlotsUsed, vm = known.name, slots));
            }
            vm.hotplug.added.dimms_mib.push(added_mib);
            vm.spec.memory_mib = wanted.memory_mib;
        }
        if vm.hotplug.added == known.hotplug.added {
            return Ok(());
        }
        self.check_accepts_power_action(known)?;
        if let Some(left) = &known.remainder {
            let source = self.node_label(left.with);
            return bad("vm", text!(StillReceivingMemory, vm = known.name, source));
        }
        placement::check_growth(self, known, vm, self.node(owner)?)
    }
}
