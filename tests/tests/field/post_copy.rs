//! Machines that run on their new node before all of their memory is there, and what dies or hangs meanwhile.

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use proto::admin::VmState;
use tests::cluster::faults::kill;
use tests::cluster::{Machine, TestCluster};
use tests::ensure_data;

use super::{moves, setup};

/// Its first copy takes seconds, and then nearly all of it has to go again.
const BANDWIDTH: &str = "30MiB";

fn hot() -> Machine {
    Machine {
        working_set_mib: 64,
        dirty_mib_s: 80,
        ..Machine::small("hot")
    }
}

/// Whether pages can be waited for here: it takes a right that not everybody has.
fn can_wait_for_pages(test: &str) -> bool {
    let can = vmm::builtin::userfault::UserFaults::open().is_ok();
    if !can {
        host_util::skip!(test, "this user may not wait for pages (userfaultfd)");
    }
    can
}

async fn events(cluster: &TestCluster, kind: &str) -> anyhow::Result<usize> {
    let events = cluster.events().await?;
    Ok(events.iter().filter(|event| event.kind == kind).count())
}

/// The machine runs on another node, and most of its memory is with the one that it came from: the monitor there.
async fn half_way(cluster: &TestCluster) -> anyhow::Result<Pid> {
    let from = cluster.vm("hot").await?.node;
    let ask = [
        "--no-wait",
        "vm",
        "migrate",
        "hot",
        "--hot-guest",
        "post-copy",
        "--bandwidth",
        BANDWIDTH,
    ];
    let before = events(cluster, "migration.cut-over").await?;
    cluster.ctl(&ask).await?.ended(0)?;
    wait_event(cluster, "migration.cut-over", before + 1).await?;
    let folder = &cluster.local.nodes[cluster.local.index_of(&from)?].folder;
    let source = moves::monitors(folder);
    source.last().copied().context("the source serves")
}

async fn wait_event(cluster: &TestCluster, kind: &str, count: usize) -> anyhow::Result<()> {
    cluster
        .wait(&format!("{count} × {kind}"), async || {
            Ok((events(cluster, kind).await? >= count).then_some(()))
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_goes_over_before_its_memory_loses_nothing_but_with_one_of_its_two_nodes()
-> anyhow::Result<()> {
    let test =
        "a_machine_that_goes_over_before_its_memory_loses_nothing_but_with_one_of_its_two_nodes";
    if !can_wait_for_pages(test) {
        return Ok(());
    }
    let cluster = TestCluster::start(setup()).await?;
    cluster.create(&hot()).await?;
    let before = cluster.wait_progress("hot").await?;

    // All goes well: the same guest, and nothing of it is left where it came from.
    let source = half_way(&cluster).await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure_data!(guest.steps > before.steps && guest.errors == 0, "{guest:?}");
    wait_event(&cluster, "migration.memory-whole", 1).await?;
    cluster
        .wait("the source's end", async || {
            Ok(kill(source, None).is_err().then_some(()))
        })
        .await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure_data!(guest.errors == 0, "{guest:?}");

    // The source hangs: the guest stands still, and goes on as if nothing had been.
    let steps = guest.steps;
    let source = half_way(&cluster).await?;
    kill(source, Signal::SIGSTOP)?;
    cluster
        .wait("a frozen machine", async || {
            let state = cluster.vm("hot").await?.state();
            Ok((state == VmState::Frozen).then_some(()))
        })
        .await?;
    kill(source, Signal::SIGCONT)?;
    wait_event(&cluster, "migration.memory-whole", 2).await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure_data!(guest.steps > steps && guest.errors == 0, "{guest:?}");

    // The source dies with the rest of the memory: the machine begins anew, and its disk has all that was promised.
    let source = half_way(&cluster).await?;
    kill(source, Signal::SIGKILL)?;
    wait_event(&cluster, "migration.memory-lost", 1).await?;
    cluster.wait_running("hot").await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure_data!(guest.errors == 0, "{guest:?}");
    ensure!(events(&cluster, "migration.memory-whole").await? == 2);
    cluster.no_loss("hot")
}
