//! Parses and formats the CPU and memory options of `vm create` and `vm set`.

use cluster_model::replicated::state as model;
use proto::admin::{Compute, DiskBoot};
use user_text::quantity;

use crate::value_error::ValueError;

const HEADING: &str = "CPUs and memory (QEMU guests)";

/// The options that fill [`Compute`].
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct ComputeArgs {
    /// Allow adding vCPUs to the running VM up to this number, or off. Applies at the next start.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER", value_parser = number_or_off)]
    max_cpu: Option<u32>,
    /// Allow adding memory to the running VM up to this size, or off. Applies at the next start.
    #[arg(long, help_heading = HEADING, value_name = "SIZE", value_parser = mib_or_off)]
    max_memory: Option<u64>,
    /// Set the number of CPU sockets, or auto. Sockets × cores × threads must equal --max-cpu, or
    /// else --cpu.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER", value_parser = number_or_off)]
    sockets: Option<u32>,
    /// Set the cores per socket, or auto.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER", value_parser = number_or_off)]
    cores: Option<u32>,
    /// Set the threads per core. Default: 1.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER", value_parser = number_or_off)]
    threads: Option<u32>,
    /// Divide the sockets and memory into this many guest NUMA nodes, up to 8. Default: 1.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER", value_parser = number_or_off)]
    numa_nodes: Option<u32>,
    /// Put the memory in the host's static huge pages: 2MiB, 1GiB or off.
    #[arg(long, help_heading = HEADING, value_name = "SIZE", value_parser = page_mib)]
    huge_pages: Option<u32>,
    /// Set each vCPU's share of a contended host, from 1 to 10000. Applies immediately. Default: 100.
    #[arg(long, help_heading = HEADING, value_name = "WEIGHT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    cpu_weight: Option<u32>,
}

fn number_or_off(text: &str) -> Result<u32, ValueError> {
    if quantity::is_off(text) {
        Ok(0)
    } else {
        (text.trim().parse()).map_err(|_| ValueError::Expected("a number, auto or off"))
    }
}

fn mib_or_off(text: &str) -> Result<u64, ValueError> {
    if quantity::is_off(text) {
        Ok(0)
    } else {
        Ok(quantity::mib(text)?)
    }
}

fn page_mib(text: &str) -> Result<u32, ValueError> {
    let mib = mib_or_off(text)
        .ok()
        .and_then(|mib| u32::try_from(mib).ok());
    mib.filter(|mib| *mib == 0 || model::HugePages::SIZES_MIB.contains(mib))
        .ok_or(ValueError::Expected("2MiB, 1GiB or off"))
}

impl ComputeArgs {
    pub(super) fn apply(&self, pc: &mut DiskBoot) {
        if *self == ComputeArgs::default() {
            return;
        }
        let set = |new: Option<u32>, old| new.or(old).filter(|value| *value != 0);
        let old = pc.compute.unwrap_or_default();
        pc.compute = Some(Compute {
            max_vcpus: set(self.max_cpu, old.max_vcpus),
            max_memory_mib: (self.max_memory.or(old.max_memory_mib)).filter(|mib| *mib != 0),
            sockets: set(self.sockets, old.sockets),
            cores: set(self.cores, old.cores),
            threads: set(self.threads, old.threads),
            numa_nodes: set(self.numa_nodes, old.numa_nodes),
            huge_page_mib: set(self.huge_pages, old.huge_page_mib),
            cpu_weight: set(self.cpu_weight, old.cpu_weight),
        });
    }
}

/// The lines of `vm show` for the options that are set.
pub(super) fn lines(compute: &Compute, vcpus: u32) -> Vec<String> {
    let layout = model::Compute {
        max_vcpus: compute.max_vcpus,
        sockets: compute.sockets,
        cores: compute.cores,
        threads: compute.threads,
        numa_nodes: compute.numa_nodes,
        ..model::Compute::default()
    };
    let model::Topology {
        sockets,
        cores,
        threads,
    } = layout.topology(vcpus);
    let topology = [
        (sockets > 1 || threads > 1)
            .then(|| format!("{sockets} × {cores} × {threads} (sockets × cores × threads)")),
        (compute.numa_nodes.filter(|nodes| *nodes > 1)).map(|nodes| format!("{nodes} NUMA nodes")),
    ];
    let limits = [
        compute.max_vcpus.map(|max| format!("up to {max} vCPUs")),
        compute.max_memory_mib.map(|max| format!("up to {max} MiB")),
    ];
    let pages = [compute.huge_page_mib.map(|mib| format!("{mib} MiB"))];
    let weight = [compute.cpu_weight.map(|weight| weight.to_string())];
    let rows: [(&str, &[Option<String>]); 4] = [
        ("topology", &topology),
        ("hot-add", &limits),
        ("huge pages", &pages),
        ("cpu weight", &weight),
    ];
    let line = |(label, parts): (&str, &[Option<String>])| {
        let parts: Vec<&str> = parts.iter().flatten().map(String::as_str).collect();
        (!parts.is_empty()).then(|| format!("{label:<13}{}", parts.join(", ")))
    };
    rows.into_iter().filter_map(line).collect()
}
