//! Decides which VM may have a pass-through LUN or a port name, and which virtual ports a node needs.

#[cfg(test)]
mod tests;

use crate::ids::{NodeId, VmId};
use crate::replicated::state::{
    ClusterState, FcAdapter, Key, OnIsolation, PassedLun, San, VirtualPort, Vm, VmSpec, VolumeKind,
    Wwid,
};
use crate::text::text;

impl Vm {
    /// Returns the ports that its owner uses, or those of a migration's destination.
    pub fn virtual_ports(&self, is_incoming: bool) -> Vec<VirtualPort> {
        let set = if is_incoming {
            self.wwpn_set.other()
        } else {
            self.wwpn_set
        };
        let adapters = self.pc().into_iter().flat_map(|pc| &pc.san.adapters);
        adapters.map(|adapter| adapter.port(set)).collect()
    }

    /// Whether it has LUNs or adapters, now or from its next start.
    pub(crate) fn uses_san(&self) -> bool {
        let mut pcs = self.specs().filter_map(|spec| spec.boot.pc());
        pcs.any(|pc| !pc.san.is_empty())
    }

    /// Returns the current and pending LUNs.
    fn passed_luns(&self) -> impl Iterator<Item = &PassedLun> {
        let pcs = self.specs().filter_map(|spec| spec.boot.pc());
        pcs.flat_map(|pc| &pc.san.luns)
    }
}

/// A volume's address has the identifier of its device, in the spelling of sysfs or of multipathd.
fn is_address_of(url: &str, wwid: &Wwid) -> bool {
    VolumeKind::of(url).is_block_storage() && url.to_ascii_lowercase().contains(wwid.digits())
}

impl ClusterState {
    /// Returns the ports of the VMs that a node owns or receives. The node deletes all others that it has created.
    pub fn virtual_ports_on(&self, node: NodeId) -> Vec<VirtualPort> {
        let incoming = (self.migrations.values())
            .filter(|it| it.is_active() && it.to == node && !it.options.is_in_place())
            .filter_map(|migration| self.vms.get(&migration.vm));
        let owned = self.owned_by(node).flat_map(|vm| vm.virtual_ports(false));
        owned
            .chain(incoming.flat_map(|vm| vm.virtual_ports(true)))
            .collect()
    }

    /// Explains why the device at a volume's address cannot become a volume, if a VM has it.
    pub fn passed_lun_conflict(&self, url: &str) -> Option<String> {
        self.vms.records().find_map(|vm| {
            let lun = vm.passed_luns().find(|it| is_address_of(url, &it.wwid))?;
            Some(text!(LunIsPassed, wwid = lun.wwid, vm = vm.name))
        })
    }

    /// Explains why a VM cannot give up its LUNs, which another VM or a volume could then get.
    pub(crate) fn keeps_its_luns(&self, vm: &Vm) -> Option<String> {
        let node = self.unconfirmed_host(vm).filter(|_| vm.has_passed_luns())?;
        Some(text!(
            LunsStillWritten,
            vm = vm.name,
            node = self.node_label(node)
        ))
    }

    /// Returns the first problem with the LUNs and adapters that `spec` requests for a VM.
    pub(crate) fn san_problem(&self, vm: VmId, spec: &VmSpec) -> Option<String> {
        let San { luns, adapters } = &spec.boot.pc()?.san;
        if luns.len() > San::LUNS_MAX || adapters.len() > San::ADAPTERS_MAX {
            let (luns_max, adapters_max) = (San::LUNS_MAX, San::ADAPTERS_MAX);
            return Some(text!(SanTooLarge, luns_max, adapters_max));
        }
        if !luns.is_empty() && spec.on_isolation == OnIsolation::RunUntilFenced {
            return Some(text!(LunsNeedFreeze).into());
        }
        let of_lun = |(at, lun)| self.lun_problem(vm, lun, &luns[..at]);
        let of_adapter = |(at, adapter)| self.adapter_problem(vm, adapter, &adapters[..at]);
        (luns.iter().enumerate().find_map(of_lun))
            .or_else(|| adapters.iter().enumerate().find_map(of_adapter))
    }

    fn lun_problem(&self, vm: VmId, lun: &PassedLun, earlier: &[PassedLun]) -> Option<String> {
        let wwid = &lun.wwid;
        if earlier.iter().any(|other| other.wwid == *wwid) {
            return Some(text!(LunRepeated, wwid));
        }
        if let Some(volume) = self
            .volumes
            .values()
            .find(|it| is_address_of(&it.url, wwid))
        {
            return Some(text!(LunIsVolume, wwid, volume = volume.name));
        }
        let conflicts = |other: &PassedLun| other.wwid == *wwid && !(other.shared && lun.shared);
        let mut users = self.vms.with(Key::lun(wwid));
        let other = users.find(|other| other.id != vm && other.passed_luns().any(conflicts))?;
        Some(text!(LunNotShared, wwid, vm = other.name))
    }

    fn adapter_problem(
        &self,
        vm: VmId,
        adapter: &FcAdapter,
        earlier: &[FcAdapter],
    ) -> Option<String> {
        if earlier.iter().any(|other| other.fabric == adapter.fabric) {
            return Some(text!(FabricRepeated, fabric = adapter.fabric));
        }
        adapter.wwpns().into_iter().find_map(|wwpn| {
            let is_repeated = earlier.iter().any(|other| other.wwpns().contains(&wwpn));
            if is_repeated || adapter.wwpn_a == adapter.wwpn_b {
                return Some(text!(WwpnRepeated, wwpn));
            }
            let other = self.vms.with(Key::Wwpn(wwpn.0)).find(|it| it.id != vm)?;
            Some(text!(WwpnTaken, wwpn, vm = other.name))
        })
    }
}
