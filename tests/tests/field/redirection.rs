//! A node that loses its storage path redirects its VMs' I/O through another node.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::{alert, check_disk};

/// Counts the events of one type.
async fn count_events(cluster: &TestCluster, kind: &str) -> anyhow::Result<usize> {
    let events = cluster.events().await?;
    Ok(events.iter().filter(|event| event.kind == kind).count())
}

pub(super) async fn wait_events(
    cluster: &TestCluster,
    kind: &str,
    times: usize,
) -> anyhow::Result<()> {
    wait_until(kind, async || {
        Ok((count_events(cluster, kind).await? >= times).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn redirected_io_keeps_vms_running() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let vm = cluster.create(&TestVm::small("db")).await?;
    cluster.wait_progress("db").await?;
    let node = cluster.vm("db").await?.node;
    cluster.cut(&node, "nfs");
    wait_events(&cluster, "volume.redirected", 1).await?;
    cluster.wait_progress("db").await?;
    let words = alert(&cluster, "path-lost").await?;
    ensure!(words.contains("redirected through"), "{words}");
    let list = cluster.ctl(&["volume", "list"]).await?.ended(0)?;
    let through = format!("{node} through ");
    ensure!(list.out.contains(&through), "{}", list.out);
    // When the relaying node is drained, another takes over.
    let shown = cluster
        .ctl(&["volume", "list", "-o", "json"])
        .await?
        .json()?;
    let first = shown[0]["redirected"][0]["through"].as_str();
    let first = first.context("a way")?.to_owned();
    cluster.ctl(&["-y", "drain", &first]).await?.ended(0)?;
    wait_events(&cluster, "volume.redirected", 2).await?;
    cluster.wait_progress("db").await?;
    cluster.relay.heal(cluster.ip(&node), cluster.ip("nfs"));
    wait_events(&cluster, "volume.direct", 1).await?;
    let guest = cluster.wait_progress("db").await?;
    eprintln!(
        "the longest gap of the guest: {} ms",
        guest.longest_gap_us / 1_000
    );
    let now = cluster.vm("db").await?;
    ensure!(now.node == node, "it moved to {}", now.node);
    ensure!(
        count_events(&cluster, "vm.placed").await? == 1,
        "it was started anew"
    );
    cluster.stop("db").await?;
    let file = &now.disks[0].path;
    check_disk(&cluster, file, vm.id, "db")
}
