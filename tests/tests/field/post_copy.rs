//! Post-copy migration, in which the VM runs on the destination before all its memory has arrived.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::VmState;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::migrations;

/// At this limit the first round takes seconds, during which the guest dirties nearly all its working set again.
const BANDWIDTH: &str = "3MiB";

/// The guest needs three seconds to touch its working set, so post-copy lasts long enough to inject a fault. The rate is
/// low enough for a user-mode guest on a loaded host.
fn hot() -> TestVm {
    TestVm {
        working_set_mib: 24,
        dirty_mib_s: 8,
        ..TestVm::small("hot")
    }
}

/// Whether this user may use userfaultfd; reports a skip if not.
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

/// Migrates up to the cutover, and returns the source's monitor, which still holds most of the memory.
async fn begin_post_copy(cluster: &TestCluster) -> anyhow::Result<Pid> {
    let from = cluster.vm("hot").await?.node;
    let ask = [
        "--no-wait",
        "vm",
        "migrate",
        "hot",
        "--convergence",
        "post-copy",
        "--bandwidth",
        BANDWIDTH,
    ];
    let before = events(cluster, "migration.cut-over").await?;
    cluster.ctl(&ask).await?.ended(0)?;
    wait_event(cluster, "migration.cut-over", before + 1).await?;
    let folder = &cluster.local.nodes[cluster.local.index_of(&from)?].folder;
    let source = migrations::monitors(folder);
    source.last().copied().context("the source serves")
}

async fn wait_event(cluster: &TestCluster, kind: &str, count: usize) -> anyhow::Result<()> {
    wait_until(&format!("{count} × {kind}"), async || {
        Ok((events(cluster, kind).await? >= count).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn post_copy_loses_memory_only_with_its_source() -> anyhow::Result<()> {
    let test = "post_copy_loses_memory_only_with_its_source";
    if !can_wait_for_pages(test) {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    cluster.create(&hot()).await?;
    let before = cluster.wait_progress("hot").await?;

    // Without a fault, the guest continues and the source's monitor exits.
    let source = begin_post_copy(&cluster).await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure!(guest.steps > before.steps && guest.errors == 0, "{guest:?}");
    wait_event(&cluster, "migration.memory-whole", 1).await?;
    wait_until("the source's end", async || {
        Ok(kill(source, None).is_err().then_some(()))
    })
    .await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure!(guest.errors == 0, "{guest:?}");

    // While the source hangs, the guest is frozen. It then continues unharmed.
    let steps = guest.steps;
    let source = begin_post_copy(&cluster).await?;
    kill(source, Signal::SIGSTOP)?;
    wait_until("a frozen machine", async || {
        let state = cluster.vm("hot").await?.state();
        Ok((state == VmState::Frozen).then_some(()))
    })
    .await?;
    kill(source, Signal::SIGCONT)?;
    wait_event(&cluster, "migration.memory-whole", 2).await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure!(guest.steps > steps && guest.errors == 0, "{guest:?}");

    // If the source dies, the VM restarts and finds every flushed block.
    let source = begin_post_copy(&cluster).await?;
    kill(source, Signal::SIGKILL)?;
    wait_event(&cluster, "migration.memory-lost", 1).await?;
    cluster.wait_running("hot").await?;
    let guest = cluster.wait_progress("hot").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    ensure!(events(&cluster, "migration.memory-whole").await? == 2);
    cluster.no_loss("hot")
}
