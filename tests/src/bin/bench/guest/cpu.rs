//! Measures the CPU time of every Baton process during one migration.
//!
//! The interval is the one that plain QEMU is measured over: it begins when the destination has started and waits for
//! the source, and ends before the source exits. It includes the TLS handshakes and the first touch of guest memory.

use std::fs;

use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use proto::admin::MigrationView;

use super::baton_vm::{BatonVm, Options, VM};
use crate::process::Process;

/// The groups of processes. The last two include all three nodes, and the brokers include the NFS server.
pub const SHARES: [&str; 6] = [
    "source_qemu",
    "source_monitor",
    "destination_qemu",
    "destination_monitor",
    "daemons",
    "brokers",
];

/// Holds the source's daemon once the destination is ready.
const HOLD: &str = "agent.before_send=hold";
/// The daemon logs this when it reaches that failpoint.
const HELD: &str = "failpoint holds";

/// More than the guest has, because the hypervisor takes some of it back during a migration.
const WARM_BYTES: usize = 3 << 30;

/// A migration and its cost.
pub struct Run {
    pub end: MigrationView,
    /// By [`SHARES`].
    pub cpu_s: [f64; 6],
    pub monitor_peak_mib: f64,
}

/// Processes whose CPU time is added up.
struct Group {
    processes: Vec<Process>,
    before_s: f64,
    used_s: f64,
    peak_mib: f64,
}

impl Group {
    fn begin(processes: Vec<Process>) -> anyhow::Result<Group> {
        anyhow::ensure!(!processes.is_empty(), "a process is missing");
        Ok(Group {
            before_s: total_cpu_s(&processes)?,
            processes,
            used_s: 0.0,
            peak_mib: 0.0,
        })
    }

    /// Fails and keeps the previous sample once a process is exiting, because it then has no memory statistics.
    fn sample(&mut self) -> anyhow::Result<()> {
        let now_s = total_cpu_s(&self.processes)?;
        for process in &self.processes {
            self.peak_mib = self.peak_mib.max(process.peak_mib()?);
        }
        self.used_s = now_s - self.before_s;
        Ok(())
    }
}

fn total_cpu_s(processes: &[Process]) -> anyhow::Result<f64> {
    processes.iter().map(Process::cpu_s).sum()
}

/// Touches and frees the memory that a destination will get next.
///
/// A host that is itself a VM may return free memory to its hypervisor. The first touch of such memory costs up to a second
/// more per GiB, which would fall on whichever side migrates after a pause.
pub fn warm_free_memory() -> anyhow::Result<()> {
    let mut memory = memmap2::MmapMut::map_anon(WARM_BYTES)?;
    // A kernel without huge pages refuses this, as it does for QEMU.
    let _ = memory.advise(memmap2::Advice::HugePage);
    memory.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
    Ok(())
}

pub async fn migrate(ours: &BatonVm, how: Options, downtime_ms: u32) -> anyhow::Result<Run> {
    let (cluster, source) = (&ours.cluster, ours.processes().await?);
    let node = cluster.vm(VM).await?.node;
    let folder = &cluster.local.nodes[cluster.local.index_of(&node)?].folder;
    let holds = || {
        anyhow::Ok(
            fs::read_to_string(folder.join("clusterd.log"))?
                .matches(HELD)
                .count(),
        )
    };
    let holds_before = holds()?;
    cluster.arm(&node, HOLD)?;
    let id = ours.begin_migration(how, downtime_ms).await?;
    let is_held = async || Ok((holds()? > holds_before).then_some(()));
    wait_until("the destination", is_held).await?;
    warm_free_memory()?;
    let mut groups = find_groups(ours, source)?;
    cluster.arm(&node, "")?;

    let (exiting, lasting) = groups.split_at_mut(2);
    let mut sampled = Ok(());
    let is_source_running = || {
        let is_running = exiting.iter_mut().all(|group| group.sample().is_ok());
        if !is_running {
            sampled = lasting.iter_mut().try_for_each(Group::sample);
        }
        is_running
    };
    let end = ours.finish_migration(&id, is_source_running).await?;
    sampled?;
    Ok(Run {
        end,
        cpu_s: std::array::from_fn(|index| groups[index].used_s),
        monitor_peak_mib: groups[1].peak_mib.max(groups[3].peak_mib),
    })
}

/// Begins to measure the [`SHARES`].
fn find_groups(ours: &BatonVm, source: Vec<Process>) -> anyhow::Result<Vec<Group>> {
    let local = &ours.cluster.local;
    let members = local.nodes.iter().chain([&local.nfs]);
    let pids = members.flat_map(|member| processes_of(&member.folder));
    let mut others: Vec<_> = pids
        .flat_map(|pid| Process(pid.unsigned_abs()).tree())
        .collect();
    others.sort_by_key(|process| process.0);
    others.dedup_by_key(|process| process.0);
    others.retain(|process| source.iter().all(|known| known.0 != process.0));
    let named = |among: &[Process], name| {
        let found = among.iter().filter(|process| process.is_named(name));
        Group::begin(found.copied().collect())
    };
    Ok(vec![
        named(&source, "qemu")?,
        named(&source, "vmm")?,
        named(&others, "qemu")?,
        named(&others, "vmm")?,
        named(&others, "clusterd")?,
        named(&others, "storage-broker")?,
    ])
}
