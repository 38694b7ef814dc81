//! Builds the options for a guest's vCPUs and memory, for the command line and for hot-adding.
//!
//! `-smp` and `-m` describe the VM as it booted. Each later addition is a device whose options follow from its number, so
//! a migration's destination builds the same ones. QEMU gives memory modules consecutive addresses in the order of their
//! creation.

use cluster_model::replicated::state::{Additions, Compute, Topology};
use proto::machine_file::MachineFile;

use super::cpu_argument::cpu_model;

/// The sizes of NUMA nodes without huge pages are multiples of this, so that transparent huge pages line up.
const NODE_STEP_MIB: u64 = 2;

/// A vCPU or a memory module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddedDevice {
    pub id: String,
    /// The value of `-device`.
    pub device: String,
    /// The ID and the `-object` value of a module's memory.
    pub backend: Option<(String, String)>,
    pub memory_mib: u64,
}

/// The vCPUs and memory that a VM booted with, and the places for more.
#[derive(Clone, Debug)]
pub(crate) struct ComputeLayout {
    pub boot_vcpus: u32,
    pub boot_memory_mib: u64,
    pub topology: Topology,
    options: Compute,
    cpu_model: String,
}

impl ComputeLayout {
    pub fn of(file: &MachineFile) -> ComputeLayout {
        let options = file.boot.pc().map(|pc| pc.compute).unwrap_or_default();
        let added = &file.wishes.added;
        ComputeLayout {
            boot_vcpus: file.vcpus.saturating_sub(added.vcpus),
            boot_memory_mib: file.memory_mib.saturating_sub(added.memory_mib()),
            topology: options.topology(file.vcpus),
            options,
            cpu_model: file.qemu.as_ref().map_or("", cpu_model).to_owned(),
        }
    }

    pub fn numa_nodes(&self) -> u32 {
        self.options.numa_nodes.unwrap_or(1)
    }

    /// The options and values that describe the VM as it booted.
    pub(crate) fn boot_options(&self) -> Vec<(&'static str, String)> {
        let Topology {
            sockets,
            cores,
            threads,
        } = self.topology;
        let (vcpus, memory_mib) = (self.boot_vcpus, self.boot_memory_mib);
        let mut smp = format!("{vcpus},sockets={sockets},cores={cores},threads={threads}");
        smp.extend(self.options.max_vcpus.map(|max| format!(",maxcpus={max}")));
        let mut memory = format!("{memory_mib}M");
        // QEMU refuses slots that nothing would fit into.
        if let Some(max) = self.options.max_memory_mib.filter(|max| *max > memory_mib) {
            memory += &format!(",slots={},maxmem={max}M", Additions::DIMMS_MAX);
        }
        let mut options = vec![("-smp", smp), ("-m", memory)];
        if self.numa_nodes() > 1 || self.options.huge_page_mib.is_some() {
            options.extend(self.numa_options());
        }
        options
    }

    fn numa_options(&self) -> Vec<(&'static str, String)> {
        let nodes = u64::from(self.numa_nodes());
        let step_mib = self.options.huge_page_mib.map_or(NODE_STEP_MIB, u64::from);
        let share_mib = self.boot_memory_mib / nodes / step_mib * step_mib;
        let mut options = Vec::new();
        for node in 0..nodes {
            let size_mib = if node + 1 == nodes {
                self.boot_memory_mib - node * share_mib
            } else {
                share_mib
            };
            options.push(("-object", self.backend(&format!("ram{node}"), size_mib)));
            options.push(("-numa", format!("node,nodeid={node},memdev=ram{node}")));
        }
        let sockets = u64::from(self.topology.sockets);
        options.extend((0..sockets).map(|socket| {
            let node = socket * nodes / sockets;
            ("-numa", format!("cpu,node-id={node},socket-id={socket}"))
        }));
        options
    }

    fn backend(&self, id: &str, size_mib: u64) -> String {
        let bytes = size_mib << 20;
        match self.options.huge_page_mib.map(|mib| u64::from(mib) << 20) {
            None => format!("memory-backend-ram,id={id},size={bytes}"),
            // The mapping reserves its pages, so a host without enough fails here and not at the guest's first access.
            Some(page) => {
                format!("memory-backend-memfd,id={id},size={bytes},hugetlb=on,hugetlbsize={page}")
            }
        }
    }

    /// The devices of these additions: vCPUs first, then memory modules, which go to the NUMA nodes in turn.
    pub fn devices(&self, added: &Additions) -> Vec<AddedDevice> {
        let Topology { cores, threads, .. } = self.topology;
        let vcpus = (self.boot_vcpus..).take(added.vcpus as usize).map(|number| {
            let (socket, core) = (number / threads / cores, number / threads % cores);
            let (model, thread) = (&self.cpu_model, number % threads);
            AddedDevice {
                id: format!("vcpu{number}"),
                device: format!(
                    "{model}-x86_64-cpu,id=vcpu{number},socket-id={socket},core-id={core},thread-id={thread}"
                ),
                backend: None,
                memory_mib: 0,
            }
        });
        let dimms = added.dimms_mib.iter().zip(0_u32..).map(|(size_mib, slot)| {
            let (memory, node) = (format!("dimm{slot}-ram"), slot % self.numa_nodes());
            AddedDevice {
                id: format!("dimm{slot}"),
                device: format!("pc-dimm,id=dimm{slot},memdev={memory},slot={slot},node={node}"),
                backend: Some((memory.clone(), self.backend(&memory, *size_mib))),
                memory_mib: *size_mib,
            }
        });
        vcpus.chain(dimms).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A change would break migration to upgraded nodes, and resuming from memory snapshots.
    #[test]
    fn the_layout_of_a_grown_vm_does_not_change() {
        let compute = json!({"max_vcpus": 8, "max_memory_mib": 4096, "threads": 2, "numa_nodes": 2, "huge_page_mib": 2});
        let file = json!({
            "version": 4, "vm_id": 7, "vm_name": "web", "node_id": 2, "node_uid": 2, "token": 1, "memory_mib": 386, "vcpus": 6,
            "boot": {"disk": {"compute": compute}}, "qemu": {"program": "qemu", "kvm": true, "cpu": "EPYC-v3"},
            "wishes": {"wishes": {"since": 0, "paused": false}, "cdroms": [], "added": {"vcpus": 1, "dimms_mib": [128]}},
        });
        let file: MachineFile = serde_json::from_value(file).unwrap();
        let layout = ComputeLayout::of(&file);
        let values = layout.boot_options().into_iter().map(|(_, value)| value);
        let devices = layout.devices(&file.wishes.added);
        let found: Vec<_> = values
            .chain(devices.into_iter().map(|it| it.device))
            .collect();
        let expected = [
            "5,sockets=2,cores=2,threads=2,maxcpus=8",
            "258M,slots=48,maxmem=4096M",
            "memory-backend-memfd,id=ram0,size=134217728,hugetlb=on,hugetlbsize=2097152",
            "node,nodeid=0,memdev=ram0",
            "memory-backend-memfd,id=ram1,size=136314880,hugetlb=on,hugetlbsize=2097152",
            "node,nodeid=1,memdev=ram1",
            "cpu,node-id=0,socket-id=0",
            "cpu,node-id=1,socket-id=1",
            "EPYC-v3-x86_64-cpu,id=vcpu5,socket-id=1,core-id=0,thread-id=1",
            "pc-dimm,id=dimm0,memdev=dimm0-ram,slot=0,node=0",
        ];
        assert_eq!(found, expected);
    }
}
