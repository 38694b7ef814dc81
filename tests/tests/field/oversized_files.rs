//! Requests for files that are larger than their volume allows.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};

const GIB: u64 = 1 << 30;
const DISK_GIB_MAX: u64 = 64 << 10;

/// Returns the size of the largest disk that fits the volume's file system.
fn largest_gib(cluster: &TestCluster) -> anyhow::Result<u64> {
    let file = tempfile::tempfile_in(cluster.local.nfs_root())?;
    let sizes = Vec::from_iter(1..=DISK_GIB_MAX);
    Ok(sizes.partition_point(|gib| file.set_len(gib * GIB).is_ok()) as u64)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_too_large_keeps_no_guest_down() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(1, Leases::Standard)).await?;
    let gib = largest_gib(&cluster)?;
    let create = |name: &str, gib: u64| {
        format!(
            "vm create {name} --self-check --memory 64 --disk vol-a:16MiB --disk vol-a:{gib}GiB"
        )
    };
    cluster.does(&create("db", gib)).await?;
    cluster.wait_progress("db").await?;
    let (take, refusal) = ("vm snapshot create db first", "a file this large");
    if gib == DISK_GIB_MAX {
        return cluster.refuses(take, "too large for snapshots").await;
    }
    cluster.refuses(take, refusal).await?;
    cluster.refuses("vm clone db copy", "was refused").await?;
    cluster.stop("db").await?;
    cluster.does("vm start db").await?;

    let resize = format!("vm resize db {}GiB --disk 1", gib + 1);
    cluster.does(&format!("--no-wait {resize}")).await?;
    let is_refused = async || {
        Ok(cluster
            .vm("db")
            .await?
            .retrying
            .contains("grow")
            .then_some(()))
    };
    wait_until("the refusal of the resize", is_refused).await?;
    let impatient = format!("--timeout 1s {resize}");
    cluster.refuses(&impatient, "To cancel the resize").await?;
    let cancel = format!("vm resize db {gib}GiB --disk 1");
    cluster.does(&cancel).await?;

    // A stopped VM's snapshot counts as taken, so only its user may delete it.
    cluster.stop("db").await?;
    cluster.does(take).await?;
    let advice = "vm snapshot delete db first";
    cluster.refuses("vm start db", advice).await?;
    cluster.does(&format!("-y {advice}")).await?;
    cluster.does("vm start db").await?;

    let advice = "vm set huge --remove-disk 1 --add-disk ";
    cluster.refuses(&create("huge", gib + 1), advice).await?;
    cluster.does(&format!("-y {advice}vol-a:1GiB")).await?;
    cluster.does("vm start huge").await?;
    ensure!(cluster.wait_progress("huge").await?.errors == 0);
    Ok(())
}
