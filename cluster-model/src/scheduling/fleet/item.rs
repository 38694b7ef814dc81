//! Defines the items that a planner places, and checks whether a host can take one.

use super::Fleet;
use crate::ids::{MigrationId, VmId};
use crate::replicated::rules::placement::check_accepts;
use crate::replicated::state::{Disk, HugePages, StorageMove, Vm};
use crate::scheduling::requirements::{
    compatible, on_networks, requirements, snapshots_can_follow,
};

/// A VM that is to be placed, with what the search needs in its inner loop.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VmDemand<'s> {
    pub(crate) id: VmId,
    /// `None`: a hypothetical VM, which any host supports.
    pub(crate) vm: Option<&'s Vm>,
    pub(crate) memory_mib: u64,
    pub(crate) vcpus: u64,
    pub(crate) huge_pages: HugePages,
    pub(crate) cpu_milli: u32,
    /// Identifies the list of its rules; 0: it has none.
    pub(crate) rules: usize,
    /// The host that it migrates from; `None`: it boots.
    pub(crate) source: Option<usize>,
    /// Whether a migration may take its disks along.
    pub(crate) with_storage: bool,
    /// The host to choose if possible.
    pub(crate) wanted: Option<usize>,
    /// The host to choose last.
    pub(crate) avoided: Option<usize>,
}

impl VmDemand<'_> {
    pub(crate) fn storage(&self) -> Option<StorageMove> {
        self.with_storage.then(StorageMove::default)
    }
}

/// An item and the host that a plan has given it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allocation<'s> {
    pub(crate) item: VmDemand<'s>,
    pub(crate) host: usize,
}

impl<'s> Fleet<'s> {
    pub(crate) fn unmeasured_item<'v>(&self, vm: &'v Vm) -> VmDemand<'v> {
        VmDemand {
            id: vm.id,
            vm: Some(vm),
            memory_mib: self.state.footprint_mib(vm),
            vcpus: vm.spec.vcpus.into(),
            huge_pages: vm.spec.huge_pages(),
            rules: self.rules.list_of(vm.id),
            ..VmDemand::default()
        }
    }

    /// The VM as an item that boots.
    pub(crate) fn item<'v>(&self, vm: &'v Vm) -> VmDemand<'v> {
        VmDemand {
            cpu_milli: self.observed.vm_cpu_milli.get(&vm.id).copied().unwrap_or(0),
            ..self.unmeasured_item(vm)
        }
    }

    /// The VM as an item that migrates from its owner.
    pub(crate) fn live_item<'v>(&self, vm: &'v Vm, with_storage: bool) -> VmDemand<'v> {
        VmDemand {
            source: vm.ownership.owner.and_then(|owner| self.position(owner)),
            with_storage,
            ..self.item(vm)
        }
    }

    /// Whether a host could take an item if it were empty, apart from the item's requirements.
    pub(crate) fn allows(&self, item: &VmDemand<'_>, at: usize) -> bool {
        let host = &self.hosts[at];
        let is_exempt = |vm: &Vm| {
            vm.ownership.owner.is_none() && check_accepts(self.state, vm, host.node).is_ok()
        };
        let accepts = host.accepts
            || (host.node.cordoned && !host.is_hidden && item.vm.is_some_and(is_exempt));
        accepts && item.source != Some(at) && self.rules.selects(item, at)
    }

    /// Whether a host meets an item's requirements. This is the slowest of the checks.
    pub(crate) fn supports(&self, item: &VmDemand<'_>, at: usize) -> bool {
        let (Some(vm), host) = (item.vm, &self.hosts[at]) else {
            return true;
        };
        let (state, node) = (self.state, host.node);
        let is_down = |volume| {
            host.load
                .is_some_and(|load| load.volumes_down.contains(&volume))
        };
        let meets =
            |vm: &Vm| requirements(state, vm, node, is_down).all(|(_, result)| result.is_ok());
        let Some(source) = item.source else {
            return meets(vm);
        };
        let along = state.along(vm, node, item.storage().as_ref(), MigrationId(0));
        meets(&along)
            && compatible(vm, self.hosts[source].node, node).is_ok()
            && snapshots_can_follow(state, &along).is_ok()
            && on_networks(state, &[node.id]).is_ok()
    }

    /// Whether a host has the capacity for an item, and the VMs around it do not exclude it.
    pub(crate) fn has_place(&self, item: &VmDemand<'_>, at: usize) -> bool {
        let host = &self.hosts[at];
        host.has_room(item.memory_mib, item.vcpus)
            && item.memory_mib <= self.state.memory_physical_mib(host.node)
            && (item.huge_pages.total_mib() == 0 || item.huge_pages.fit_in(host.huge_pages_free()))
            && !self.is_excluded(item, at)
    }

    /// Whether a host can take an item now.
    pub(crate) fn fits(&self, item: &VmDemand<'_>, at: usize) -> bool {
        self.allows(item, at) && self.has_place(item, at) && self.supports(item, at)
    }

    /// Adds all items to a host if each passes `check` after the ones before it, and otherwise none.
    pub(crate) fn add_all_if(
        &mut self,
        items: &[VmDemand<'_>],
        at: usize,
        check: impl Fn(&Self, &VmDemand<'_>, usize) -> bool,
    ) -> bool {
        for (count, item) in items.iter().enumerate() {
            if !check(self, item, at) {
                self.remove_all(&items[..count], at);
                return false;
            }
            self.add(item, at);
        }
        true
    }

    pub(crate) fn add_all(&mut self, items: &[VmDemand<'_>], at: usize) {
        items.iter().for_each(|item| self.add(item, at));
    }

    pub(crate) fn remove_all(&mut self, items: &[VmDemand<'_>], at: usize) {
        items.iter().for_each(|item| self.remove(item, at));
    }

    /// Takes placements back.
    pub(crate) fn undo(&mut self, placed: &[Allocation<'_>]) {
        placed
            .iter()
            .for_each(|one| self.remove(&one.item, one.host));
    }

    /// Reverses [`Fleet::undo`].
    pub(crate) fn redo(&mut self, placed: &[Allocation<'_>]) {
        placed.iter().for_each(|one| self.add(&one.item, one.host));
    }

    /// Whether a migration to this host would copy disks.
    pub(crate) fn copies_disks(&self, item: &VmDemand<'_>, at: usize) -> bool {
        let is_out_of_reach = |disk: &Disk| {
            let volume = self.state.volumes.get(&disk.volume);
            volume.is_none_or(|volume| !volume.reaches(self.node_id(at)))
        };
        item.with_storage
            && item
                .vm
                .is_some_and(|vm| vm.disks.iter().any(is_out_of_reach))
    }
}
