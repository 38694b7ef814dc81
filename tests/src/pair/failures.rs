//! The failure table of a move between clusters: each process is killed, or the link is cut, at each step.

use anyhow::{Context, ensure};
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::VmState;

use super::{NAMES, Pair};
use crate::cluster::{Leases, Setup, TestCluster, TestVm};

const VM: &str = "vm-a";

/// A cluster's role in the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Destination,
}

/// The failpoints at which a move is held, in order.
pub const STEPS: [(Side, &str); 10] = [
    (Side::Destination, "remote.after_prepare"),
    (Side::Source, "agent.before_send"),
    (Side::Destination, "agent.before_claim"),
    (Side::Destination, "agent.after_claim"),
    (Side::Destination, "agent.before_cutover"),
    (Side::Source, "remote.before_commit"),
    (Side::Source, "remote.after_commit"),
    (Side::Destination, "remote.before_record"),
    (Side::Destination, "agent.before_permit"),
    (Side::Source, "remote.before_forget"),
];
/// The index of the first step after the commit.
const COMMITTED: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The VM's monitor is killed.
    Monitor(Side),
    /// The daemon of the VM's node is killed, and started again.
    Daemon(Side),
    /// The leader's daemon is killed, and started again.
    Leader(Side),
    /// The clusters cannot reach each other until one of them has given up or is waiting.
    Partition,
}

pub const FAULTS: [Fault; 7] = [
    Fault::Monitor(Side::Source),
    Fault::Monitor(Side::Destination),
    Fault::Daemon(Side::Source),
    Fault::Daemon(Side::Destination),
    Fault::Leader(Side::Source),
    Fault::Leader(Side::Destination),
    Fault::Partition,
];

/// Checks that each row ends with one running VM, an intact disk and one file.
///
/// Runs rows of a step's index and a fault, on clusters of `nodes` nodes.
pub async fn play(nodes: u8, is_shared: bool, rows: &[(usize, Fault)]) -> anyhow::Result<()> {
    // A standalone host is never declared lost.
    let leases = if nodes == 1 {
        Leases::Long
    } else {
        Leases::Fast
    };
    let setup = Setup {
        relay: true,
        ..Setup::new(nodes, leases)
    };
    let mut pair = Pair::start(setup, "").await?;
    let outcome = play_all(&mut pair, is_shared, rows).await;
    pair.finish(outcome)
}

async fn play_all(pair: &mut Pair, is_shared: bool, rows: &[(usize, Fault)]) -> anyhow::Result<()> {
    for cluster in &pair.0 {
        cluster
            .does("cluster set losses_max=200 crashes_max=200 balance_auto=false")
            .await?;
    }
    let machine = TestVm {
        memory_mib: 32,
        working_set_mib: 4,
        dirty_mib_s: 1,
        disk_bytes: 4 << 20,
        ..TestVm::small(VM)
    };
    pair.0[0].create(&machine).await?;
    if is_shared {
        pair.share().await?;
    }
    let mut owner = 0;
    for &(step, fault) in rows {
        let title = format!("{fault:?} at {}", STEPS[step].1);
        let before = pair.0[owner].wait_progress(VM).await?;
        let now = play_row(pair, owner, step, fault)
            .await
            .context(title.clone())?;
        eprintln!("{title}: {}", if now == owner { "stays" } else { "moves" });
        ensure!(
            step < COMMITTED || now != owner,
            "{title}: a commit was undone"
        );
        let disk = if is_shared { 0 } else { now };
        let files = [usize::from(disk == 0), usize::from(disk == 1)];
        pair.has_files(files).await.context(title.clone())?;
        // The witness file ends at the first move, so also compare the guest's own reports.
        let after = pair.0[now].wait_progress(VM).await?;
        let has_continued =
            after.found_at_boot == before.found_at_boot && after.flushed >= before.flushed;
        ensure!(
            has_continued || after.found_at_boot >= before.flushed,
            "{title}: flushed blocks were lost"
        );
        pair.0[0].no_loss(VM).context(title)?;
        owner = now;
    }
    Ok(())
}

fn arm_all(cluster: &TestCluster, failpoints: &str) -> anyhow::Result<()> {
    let mut nodes = cluster.local.nodes.iter();
    nodes.try_for_each(|node| cluster.arm(&node.name, failpoints))
}

/// Counts the holds at this failpoint in the daemons' logs.
fn times_held(cluster: &TestCluster, failpoint: &str) -> usize {
    let logs = cluster.local.nodes.iter();
    let logs =
        logs.filter_map(|node| std::fs::read_to_string(node.folder.join("clusterd.log")).ok());
    let holds = |line: &&str| line.contains("failpoint holds") && line.contains(failpoint);
    logs.map(|log| log.lines().filter(holds).count()).sum()
}

/// Returns the index of the cluster that runs the VM afterwards.
async fn play_row(
    pair: &mut Pair,
    from: usize,
    step: usize,
    fault: Fault,
) -> anyhow::Result<usize> {
    let at = |side| if side == Side::Source { from } else { 1 - from };
    let (side, failpoint) = STEPS[step];
    let source = pair.0[from].vm(VM).await?.node;
    let destination = pair.0[1 - from]
        .local
        .nodes
        .last()
        .context("a node")?
        .name
        .clone();
    let node = |side| {
        if side == Side::Source {
            &source
        } else {
            &destination
        }
    };
    let held = &pair.0[at(side)];
    let before = times_held(held, failpoint);
    arm_all(held, &format!("{failpoint}=hold"))?;
    let to = NAMES[1 - from];
    let line =
        format!("--no-wait migrate {VM} --to-cluster {to} --to {destination} --with-storage");
    wait_until("the move's start", async || {
        pair.0[from].does(&line).await.map(Some)
    })
    .await?;
    let is_held = async || Ok((times_held(held, failpoint) > before).then_some(()));
    wait_until(failpoint, is_held).await?;
    let mut killed = None;
    match fault {
        Fault::Monitor(side) => kill_monitors(&pair.0[at(side)], node(side))?,
        Fault::Daemon(side) => killed = Some((at(side), node(side).clone())),
        Fault::Leader(side) => killed = Some((at(side), pair.0[at(side)].leader().await?)),
        Fault::Partition => pair.cut(),
    }
    if let Some((cluster, node)) = &killed {
        let local = &mut pair.0[*cluster].local;
        local.kill_clusterd(local.index_of(node)?);
    }
    arm_all(&pair.0[at(side)], "")?;
    if let Some((cluster, node)) = &killed {
        let local = &mut pair.0[*cluster].local;
        local.start_node(local.index_of(node)?)?;
    }
    if fault == Fault::Partition {
        // Without a link, the source's move ends, or waits to be acknowledged.
        let source = &pair.0[from];
        let has_noticed = async || {
            let open = source.does("migration list").await?;
            Ok((open.contains("waiting for") || !open.contains(VM)).then_some(()))
        };
        wait_until("the source's reaction", has_noticed).await?;
        pair.heal();
    }
    // A killed monitor's VM still counts as running until its node has noticed.
    let owner = pair.owner(VM, VmState::Running).await?;
    pair.0[owner].wait_progress(VM).await?;
    pair.owner(VM, VmState::Running).await
}

fn kill_monitors(cluster: &TestCluster, node: &str) -> anyhow::Result<()> {
    let folder = &cluster.local.nodes[cluster.local.index_of(node)?].folder;
    for pid in processes_of(folder) {
        let program = std::fs::read_link(format!("/proc/{pid}/exe"));
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let first = command.split(|byte| *byte == 0).next().unwrap_or_default();
        if program.is_ok_and(|path| path.ends_with("vmm")) || first.ends_with(b"vmm") {
            // The process may have exited since it was listed.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
    Ok(())
}
