//! Defines a QEMU guest's CPU and memory layout, the additions to a running guest, and the hosts' huge pages.

use std::ops::{Add, Sub};

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;
use super::vm_spec::VmSpec;

/// The CPU and memory options of a QEMU guest. The default is one socket, ordinary pages and no hot-adding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Compute {
    /// The limit for adding vCPUs while the VM runs.
    #[serde(skip_serializing_if = "is_default")]
    pub max_vcpus: Option<u32>,
    /// The limit for adding memory while the VM runs.
    #[serde(skip_serializing_if = "is_default")]
    pub max_memory_mib: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub sockets: Option<u32>,
    /// Cores per socket.
    #[serde(skip_serializing_if = "is_default")]
    pub cores: Option<u32>,
    /// Threads per core.
    #[serde(skip_serializing_if = "is_default")]
    pub threads: Option<u32>,
    /// The guest's NUMA nodes, which share its sockets and memory equally.
    #[serde(skip_serializing_if = "is_default")]
    pub numa_nodes: Option<u32>,
    /// The size of the static huge pages that hold its memory.
    #[serde(skip_serializing_if = "is_default")]
    pub huge_page_mib: Option<u32>,
    /// The share of a contended host's CPU time for each vCPU; `None`: [`Compute::CPU_WEIGHT`].
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_weight: Option<u32>,
}

impl Compute {
    /// The default CPU weight.
    pub const CPU_WEIGHT: u32 = 100;

    /// Derives the unset parts of the topology. It covers the vCPUs that can still be added to the present `vcpus`.
    pub fn topology(&self, vcpus: u32) -> Topology {
        let total = self.max_vcpus.unwrap_or(vcpus);
        let threads = self.threads.unwrap_or(1);
        let per = |others: u32| (total / others.saturating_mul(threads).max(1)).max(1);
        // Windows is licensed by the socket, so the default is as few as possible.
        let sockets = (self.sockets.or(self.cores.map(per)).or(self.numa_nodes)).unwrap_or(1);
        Topology {
            sockets,
            cores: self.cores.unwrap_or_else(|| per(sockets)),
            threads,
        }
    }
}

/// The arrangement of all vCPUs that a guest can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    pub sockets: u32,
    /// Per socket.
    pub cores: u32,
    /// Per core.
    pub threads: u32,
}

impl Topology {
    /// The highest APIC ID plus one. Cores and threads each take whole bits, so this can exceed the number of vCPUs.
    pub fn apic_ids(self) -> u32 {
        // Preflight checks also examine specifications that are out of range.
        let [sockets, cores, threads] =
            [self.sockets, self.cores, self.threads].map(|count| count.clamp(1, 1 << 10));
        let core_stride = threads.next_power_of_two();
        let socket_stride = cores.next_power_of_two() * core_stride;
        (sockets - 1) * socket_stride + (cores - 1) * core_stride + threads
    }
}

/// The part of a running VM's vCPUs and memory that it got after it booted. A migration's destination and a memory
/// snapshot need the same devices, while the next boot has everything from the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Additions {
    pub vcpus: u32,
    /// The size of each memory module, in the order of their slots.
    pub dimms_mib: Vec<u64>,
}

impl Additions {
    /// The most memory modules. Each takes one of vhost's 64 memory regions, as do the NUMA nodes and the firmware.
    pub const DIMMS_MAX: usize = 48;

    pub fn is_empty(&self) -> bool {
        *self == Additions::default()
    }

    /// The size of all modules.
    pub fn memory_mib(&self) -> u64 {
        self.dimms_mib.iter().copied().fold(0, u64::saturating_add)
    }

    /// Whether a VM with this specification can have had these additions.
    pub(crate) fn are_part_of(&self, spec: &VmSpec) -> bool {
        let compute = spec.compute();
        let has_vcpus = compute.max_vcpus.is_some() && self.vcpus < spec.vcpus;
        let has_memory = compute.max_memory_mib.is_some()
            && self.dimms_mib.len() <= Additions::DIMMS_MAX
            && self.memory_mib() < spec.memory_mib;
        (self.vcpus == 0 || has_vcpus) && (self.dimms_mib.is_empty() || has_memory)
    }
}

/// An amount of memory in static huge pages, by page size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HugePages {
    /// In pages of 2 MiB.
    pub small_mib: u64,
    /// In pages of 1 GiB.
    pub large_mib: u64,
}

impl HugePages {
    /// The page sizes of x86-64, in the order of the fields.
    pub const SIZES_MIB: [u32; 2] = [2, 1_024];

    /// Returns each page size with its amount.
    pub fn by_size(self) -> [(u32, u64); 2] {
        let [small, large] = HugePages::SIZES_MIB;
        [(small, self.small_mib), (large, self.large_mib)]
    }

    pub fn total_mib(self) -> u64 {
        self.small_mib.saturating_add(self.large_mib)
    }

    pub(crate) fn fit_in(self, free: HugePages) -> bool {
        self.small_mib <= free.small_mib && self.large_mib <= free.large_mib
    }
}

impl Add for HugePages {
    type Output = HugePages;

    fn add(self, other: HugePages) -> HugePages {
        HugePages {
            small_mib: self.small_mib.saturating_add(other.small_mib),
            large_mib: self.large_mib.saturating_add(other.large_mib),
        }
    }
}

/// Saturates, because a host can come back with fewer pages than its VMs have.
impl Sub for HugePages {
    type Output = HugePages;

    fn sub(self, other: HugePages) -> HugePages {
        HugePages {
            small_mib: self.small_mib.saturating_sub(other.small_mib),
            large_mib: self.large_mib.saturating_sub(other.large_mib),
        }
    }
}

impl VmSpec {
    /// The CPU and memory options; the defaults on the built-in VMM.
    pub fn compute(&self) -> Compute {
        self.boot.pc().map(|pc| pc.compute).unwrap_or_default()
    }

    /// The huge pages that the VM takes on its host.
    pub(crate) fn huge_pages(&self) -> HugePages {
        let page_mib = self.compute().huge_page_mib;
        let [small_mib, large_mib] =
            HugePages::SIZES_MIB.map(|size| u64::from(page_mib == Some(size)) * self.memory_mib);
        HugePages {
            small_mib,
            large_mib,
        }
    }
}
