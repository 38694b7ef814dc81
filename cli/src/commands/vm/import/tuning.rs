//! Lists the settings that an imported VM can do without, so that a cluster that refuses one still gets the VM.

use std::collections::BTreeSet;

use cluster_model::replicated::state::{Compute, DiskLimits, NetworkBoot};
use serde_json::Value;

use super::source_vm::SourceVm;
use crate::output;

/// The highest weight of cgroup v2, and of a VM.
pub(super) const CPU_WEIGHT_MAX: u32 = 10_000;

/// A setting that an import can do without. The numbers are positions among the VM's NICs or disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tuning {
    /// The whole NIC, which without its VLANs would be in a network where it never was.
    Trunk(usize),
    Rate(usize),
    DiskLimits(usize),
    NetworkBoot,
    /// Includes the maximum number of vCPUs, which the topology must cover.
    Topology,
    Numa,
    MaxMemory,
    HugePages,
    CpuWeight,
    Notes,
}

impl SourceVm {
    /// Sets the topology, whose vCPUs beyond the present ones can be hot-added.
    pub(super) fn set_topology(&mut self, sockets: u32, cores: u32, threads: u32) {
        let total = sockets.saturating_mul(cores).saturating_mul(threads);
        self.compute.max_vcpus = (total > self.vcpus).then_some(total);
        self.compute.sockets = (sockets > 1).then_some(sockets);
        self.compute.threads = (threads > 1).then_some(threads);
    }

    /// Sets the topology of a source that states only the size of a socket.
    pub(super) fn set_cores_per_socket(&mut self, cores: u32) {
        if cores != 0 && self.vcpus.is_multiple_of(cores) {
            self.set_topology(self.vcpus / cores, cores, 1)
        } else {
            self.dropped.push(format!("{cores} cores per socket"))
        }
    }

    /// Converts the weight of the whole VM, on a scale where `normal` is the default, to one for each vCPU.
    /// `original` names the source's setting and its value.
    pub(super) fn set_cpu_weight(&mut self, original: &str, shares: u32, normal: u32) {
        let divisor = u64::from(normal) * u64::from(self.vcpus.max(1));
        let weight = (u64::from(shares) * u64::from(Compute::CPU_WEIGHT) + divisor / 2) / divisor;
        let weight = weight.clamp(1, u64::from(CPU_WEIGHT_MAX)) as u32;
        self.compute.cpu_weight = (weight != Compute::CPU_WEIGHT).then_some(weight);
        self.changed.push(format!(
            "{original} for the whole VM, assuming a host default of {normal}, becomes the CPU weight {weight} for each vCPU (vm set --cpu-weight)"
        ));
    }

    pub(super) fn set_notes(&mut self, notes: Option<&str>) {
        self.notes = user_text::escape::lines(notes.unwrap_or_default().trim());
    }

    /// Describes each setting that the VM has. A setting may depend on earlier ones.
    pub(super) fn tunings(&self) -> Vec<(Tuning, String)> {
        let mut all = Vec::new();
        let mut add = |tuning, text: Option<String>| all.extend(text.map(|text| (tuning, text)));
        for (number, nic) in self.nics.iter().enumerate() {
            let (network, vlans) = (&nic.bridge, &nic.trunks);
            let trunk = format!("the trunk interface on {network} with the VLANs {vlans}");
            add(Tuning::Trunk(number), (!vlans.is_empty()).then_some(trunk));
            let limit = |it| format!("the limit of {} of the interface on {network}", rate(it));
            add(Tuning::Rate(number), nic.rate_bytes_s.map(limit));
        }
        for (number, disk) in self.disks.iter().enumerate() {
            let text = format!("the limits of disk {}: {}", disk.id, limits(disk.limits));
            let is_limited = !disk.limits.is_unlimited();
            add(Tuning::DiskLimits(number), is_limited.then_some(text));
        }
        let boot = match self.network_boot {
            NetworkBoot::Off => None,
            NetworkBoot::First => Some("booting from the network first".into()),
            NetworkBoot::Last => Some("booting from the network last".into()),
        };
        add(Tuning::NetworkBoot, boot);
        add(Tuning::Topology, self.describe_topology());
        let compute = self.compute;
        let size = |mib: u64| output::bytes(mib.saturating_mul(1 << 20));
        let numa = |nodes| format!("{nodes} NUMA nodes");
        add(Tuning::Numa, compute.numa_nodes.map(numa));
        let memory = |mib| format!("hot-plugging of up to {} of memory", size(mib));
        add(Tuning::MaxMemory, compute.max_memory_mib.map(memory));
        let pages = |mib: u32| format!("huge pages of {}", size(mib.into()));
        add(Tuning::HugePages, compute.huge_page_mib.map(pages));
        let weight = |weight| format!("the CPU weight {weight}");
        add(Tuning::CpuWeight, compute.cpu_weight.map(weight));
        let has_notes = !self.notes.is_empty();
        add(Tuning::Notes, has_notes.then(|| "the notes".into()));
        all
    }

    fn describe_topology(&self) -> Option<String> {
        let compute = self.compute;
        let parts = [
            compute.sockets.map(|it| format!("{it} CPU sockets")),
            compute.threads.map(|it| format!("{it} threads per core")),
            (compute.max_vcpus).map(|it| format!("hot-plugging of up to {it} vCPUs")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// Returns the VM without these settings.
    pub(super) fn without_tunings(&self, tunings: impl IntoIterator<Item = Tuning>) -> SourceVm {
        let mut vm = self.clone();
        // In reverse order, NICs are removed last, and from the end.
        for tuning in BTreeSet::from_iter(tunings).into_iter().rev() {
            match tuning {
                Tuning::Trunk(number) => vm.remove_nic(number),
                Tuning::Rate(number) => vm.nics[number].rate_bytes_s = None,
                Tuning::DiskLimits(number) => vm.disks[number].limits = DiskLimits::default(),
                Tuning::NetworkBoot => vm.network_boot = NetworkBoot::Off,
                Tuning::Topology => vm.set_topology(1, 1, 1),
                Tuning::Numa => vm.compute.numa_nodes = None,
                Tuning::MaxMemory => vm.compute.max_memory_mib = None,
                Tuning::HugePages => vm.compute.huge_page_mib = None,
                Tuning::CpuWeight => vm.compute.cpu_weight = None,
                Tuning::Notes => vm.notes.clear(),
            }
        }
        vm.check_network_boot();
        vm
    }

    /// Also removes the NIC's addresses, because cloud-init fails if an interface is missing.
    fn remove_nic(&mut self, number: usize) {
        if let Some(mac) = self.nics.remove(number).mac
            && let Some(cloud_init) = &mut self.cloud_init
            && let Ok(mut config) = cloud_init.network_config.parse::<Value>()
            && let Some(Value::Object(interfaces)) = config.get_mut("ethernets")
        {
            interfaces.retain(|_, interface| interface["match"]["macaddress"] != mac.as_str());
            cloud_init.network_config = if interfaces.is_empty() {
                String::new()
            } else {
                config.to_string()
            };
        }
    }
}

fn rate(bytes_s: u64) -> String {
    format!("{}/s", output::bytes(bytes_s))
}

fn limits(limits: DiskLimits) -> String {
    let mut parts = Vec::new();
    for (iops, bytes_s, direction) in [
        (limits.iops, limits.bytes_s, ""),
        (limits.read_iops, limits.read_bytes_s, " for reads"),
        (limits.write_iops, limits.write_bytes_s, " for writes"),
    ] {
        parts.extend((iops != 0).then(|| format!("{iops} IOPS{direction}")));
        parts.extend((bytes_s != 0).then(|| format!("{}{direction}", rate(bytes_s))));
    }
    parts.join(", ")
}
