//! Every copy of an almost empty 1 TiB disk on NFS reads at most three times its data, and its snapshots' tables.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::ensure;
use tests::cluster::{Setup, TestCluster};
use tests::counter;

use super::thin_images::reads_at_most;

const DATA_BYTES: u64 = 16 << 20;
const DATA_OFFSET: u64 = 1 << 30;
/// The table of one snapshot, which is read once the guest has changed it.
const TABLE_BYTES: u64 = 128 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_sparse_terabyte_cost_its_data() -> anyhow::Result<()> {
    if !counter::has_qemu() {
        host_util::skip!("copy_costs", "QEMU is not installed");
        return Ok(());
    }
    let (cluster, directory) = (
        TestCluster::start(Setup::default()).await?,
        tempfile::tempdir()?,
    );
    let folder = &cluster.local.plan.folder;
    let image = folder.join("base.raw");
    fs::copy(
        counter::boot_disk(folder, include_str!("../../src/counter.s"))?,
        &image,
    )?;
    let data = vec![0x5a_u8; DATA_BYTES as usize];
    File::options()
        .write(true)
        .open(&image)?
        .write_all_at(&data, DATA_OFFSET)?;
    cluster
        .does(&format!("image import {} --volume vol-a", image.display()))
        .await?;
    cluster
        .does(&format!(
            "volume add own dir:{} --nodes n1",
            directory.path().display()
        ))
        .await?;
    cluster
        .does(
            "vm create web --firmware bios --memory 64 --disk vol-a:1TiB:base --linked --no-start",
        )
        .await?;

    let costs = async |command: &str| {
        println!("{command}");

        reads_at_most(&cluster, 3 * DATA_BYTES, cluster.does(command))
            .await
            .map(drop)
    };
    let exported = folder.join("exported.raw");
    let convert = format!(
        "qemu-img convert -f raw -O raw \"$DISK0\" {}",
        exported.display()
    );
    costs("vm backup web --to-volume own").await?;
    costs("vm unlink web").await?;
    costs("vm snapshot create web first").await?;
    costs("vm move-storage web --to-volume own").await?;

    cluster.start_vm("web").await?;
    costs("vm move-storage web --to-volume vol-a").await?;
    counter::counts_beyond(&cluster, "web", 0).await?;
    // The clone reads its temporary snapshot's table, and so does the merge of that snapshot.
    let clone = async {
        cluster.does("vm clone web copy --no-start").await?;
        let is_merged = async || {
            let files = cluster.does("volume files vol-a").await?;
            anyhow::Ok((files.matches(".snap").count() == 1).then_some(()))
        };
        host_util::testing::wait_until("the merge", is_merged).await
    };
    reads_at_most(&cluster, 3 * DATA_BYTES + 2 * TABLE_BYTES, clone).await?;
    cluster.does("vm stop web --force").await?;
    let export = async {
        cluster
            .ctl(&["vm", "export", "web", "--run", &convert])
            .await?
            .ended(0)
    };
    reads_at_most(&cluster, 3 * DATA_BYTES, export).await?;

    costs("image create template --from-vm copy").await?;
    cluster.start_vm("copy").await?;
    costs("vm move-storage copy --to-volume own").await?;
    let moved = directory
        .path()
        .join(&cluster.vm("copy").await?.disks[0].path);
    for file in [exported, moved] {
        let mut found = vec![0_u8; data.len()];
        File::open(&file)?.read_exact_at(&mut found, DATA_OFFSET)?;
        ensure!(found == data, "{file:?} has other data");
    }
    Ok(())
}
