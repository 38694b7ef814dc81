//! Checks a QEMU guest's CPU and memory options.

use std::ops::RangeInclusive;

use super::{MEMORY_MIB, OutOfLimits, out, within};
use crate::replicated::state::{HugePages, QemuConfig, Topology};
use crate::text::text;

/// The range of cgroup v2's `cpu.weight`.
const CPU_WEIGHTS: RangeInclusive<u32> = 1..=10_000;
/// Each node takes one of vhost's memory regions; see [`crate::replicated::state::Additions::DIMMS_MAX`].
const NUMA_NODES: RangeInclusive<u32> = 1..=8;

pub(super) fn check(pc: &QemuConfig, vcpus: u32, memory_mib: u64) -> Result<(), OutOfLimits> {
    let compute = &pc.compute;
    let counts = pc.hardware_revision.vcpus();
    for (field, value, range, unit) in [
        ("max_vcpus", compute.max_vcpus, &counts, "vCPUs"),
        ("sockets", compute.sockets, &counts, "sockets"),
        ("cores", compute.cores, &counts, "cores"),
        ("threads", compute.threads, &counts, "threads"),
        ("numa_nodes", compute.numa_nodes, &NUMA_NODES, "nodes"),
        ("cpu_weight", compute.cpu_weight, &CPU_WEIGHTS, "units"),
    ] {
        value.map_or(Ok(()), |value| within(field, value, range, unit))?;
    }
    if let Some(max) = compute.max_vcpus.filter(|max| vcpus > *max) {
        return out("vcpus", text!(AboveMaxVcpus, vcpus, max));
    }
    if let Some(max) = compute.max_memory_mib {
        within("max_memory_mib", max, &MEMORY_MIB, "MiB")?;
        if memory_mib > max {
            return out("memory_mib", text!(AboveMaxMemory, memory_mib, max));
        }
    }
    let Topology {
        sockets,
        cores,
        threads,
    } = compute.topology(vcpus);
    let total = compute.max_vcpus.unwrap_or(vcpus);
    if sockets * cores * threads != total {
        let problem = text!(TopologyMismatch, sockets, cores, threads, total);
        return out("sockets", problem);
    }
    let nodes = compute.numa_nodes.unwrap_or(1);
    if sockets % nodes != 0 {
        return out("numa_nodes", text!(NumaNeedsSockets, sockets, nodes));
    }
    let Some(page_mib) = compute.huge_page_mib else {
        return Ok(());
    };
    if !HugePages::SIZES_MIB.contains(&page_mib) {
        return out("huge_page_mib", text!(InvalidHugePage, page_mib));
    }
    if !memory_mib.is_multiple_of(u64::from(page_mib)) || memory_mib < u64::from(page_mib * nodes) {
        return out("memory_mib", text!(PartialHugePage, memory_mib, page_mib));
    }
    Ok(())
}
