//! Disks from an image boot at once, and every reader sees the blocks that are still in the image.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::counter;

use super::operations::{json, text};

const MIB: usize = 1 << 20;
/// The guest writes only its second sector.
const COUNTER: std::ops::Range<usize> = 512..1024;
const CREATE: &str = "--firmware bios --memory 64 --disk vol-a:8MiB:base";

struct Site {
    cluster: TestCluster,
    /// The image, with the size of a disk.
    expected: Vec<u8>,
}

impl Site {
    /// Starts a cluster with the image `base`: the counting guest, a hole and 2 MiB of data.
    async fn start(test: &str, setup: Setup) -> anyhow::Result<Option<Site>> {
        if !counter::has_qemu() {
            host_util::skip!(test, "QEMU is not installed");
            return Ok(None);
        }
        let cluster = TestCluster::start(setup).await?;
        let folder = &cluster.local.plan.folder;
        let mut expected = fs::read(counter::boot_disk(
            folder,
            include_str!("../../src/counter.s"),
        )?)?;
        expected[4096..8192].fill(0x5a);
        expected.resize(4 * MIB, 0);
        expected.extend((0..2 * MIB).map(|at| (at % 251) as u8));
        let image = folder.join("base.raw");
        fs::write(&image, &expected)?;
        expected.resize(8 * MIB, 0);
        let import = format!("image import {} --volume vol-a", image.display());
        cluster.does(&import).await?;
        Ok(Some(Site { cluster, expected }))
    }

    async fn file(&self, vm: &str) -> anyhow::Result<PathBuf> {
        let disks = self.cluster.vm(vm).await?.disks;
        Ok(self.cluster.local.nfs_root().join(&disks[0].path))
    }

    async fn is_complete(&self, vm: &str) -> anyhow::Result<bool> {
        let mut found = fs::read(self.file(vm).await?)?;
        found[COUNTER].fill(0);
        Ok(found == self.expected)
    }

    async fn counts(&self, vm: &str) -> anyhow::Result<u32> {
        let before = counter::counted(&self.cluster, vm).await?.number;
        let after = counter::counts_beyond(&self.cluster, vm, before).await?;
        Ok(after.number)
    }

    fn arm(&self, failpoints: &str) -> anyhow::Result<()> {
        let mut nodes = self.cluster.local.nodes.iter();
        nodes.try_for_each(|node| self.cluster.arm(&node.name, failpoints))
    }

    async fn wait_until_filled(&self, vm: &str) -> anyhow::Result<()> {
        let is_filled = async || {
            Ok(self
                .cluster
                .vm(vm)
                .await?
                .image_disks
                .is_none()
                .then_some(()))
        };
        wait_until("the fill", is_filled).await?;
        ensure!(self.is_complete(vm).await?, "{vm} has other data");
        Ok(())
    }

    async fn wait_until_backing_files_are_gone(&self) -> anyhow::Result<()> {
        let are_gone = async || {
            let files = self.cluster.does("volume files vol-a").await?;
            Ok((!files.contains(".fill") && !files.contains("image-base")).then_some(()))
        };
        wait_until("the deletion of the image and maps", are_gone).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_runs_before_its_disk_is_filled_and_the_fill_follows_it() -> anyhow::Result<()> {
    let Some(mut site) = Site::start("backed_disks", Setup::new(3, Leases::Short)).await? else {
        return Ok(());
    };
    site.arm("fill.before_step=hold")?;
    let cluster = &site.cluster;
    cluster.does(&format!("vm create web {CREATE}")).await?;
    if cluster.vm("web").await?.node == "n3" {
        site.counts("web").await?;
        cluster.migrate("web", "n2").await?;
    }
    site.counts("web").await?;
    ensure!(!site.is_complete("web").await?, "the image was copied");
    let is_listed = async || {
        let listed = cluster.does("operation list").await?;
        Ok(listed.contains("fill the disks of web").then_some(()))
    };
    wait_until("the operation", is_listed).await?;
    let shown = cluster.does("vm show web").await?;
    ensure!(
        shown.contains("disk 0 is being filled from base"),
        "{shown}"
    );
    cluster.does("-y image delete base").await?;
    let images = cluster.does("image list").await?;
    ensure!(
        !images.contains("base") && !images.contains("deleted"),
        "{images}"
    );

    cluster.migrate("web", "n3").await?;
    site.counts("web").await?;
    site.cluster.local.kill_node(2);
    let cluster = &site.cluster;
    let has_failed_over = async || {
        let node = cluster.vm("web").await?.node;
        Ok((!node.is_empty() && node != "n3").then_some(()))
    };
    wait_until("the failover", has_failed_over).await?;
    cluster.wait_running("web").await?;
    site.counts("web").await?;

    site.arm("")?;
    site.wait_until_filled("web").await?;
    site.wait_until_backing_files_are_gone().await?;
    site.counts("web").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_of_stopped_vms_are_filled() -> anyhow::Result<()> {
    let Some(site) = Site::start("backed_disks", Setup::default()).await? else {
        return Ok(());
    };
    // This holds only the fills of running VMs.
    site.arm("fill.before_step=hold")?;
    let cluster = &site.cluster;
    let create = format!("vm create idle {CREATE} --no-start");
    cluster.does(&create).await?;
    ensure!(cluster.vm("idle").await?.image_disks.is_none());
    ensure!(site.is_complete("idle").await?);

    cluster.does(&format!("vm create web {CREATE}")).await?;
    cluster.does("-y image delete base").await?;
    cluster.does("vm stop web --force").await?;
    site.wait_until_filled("web").await?;
    site.wait_until_backing_files_are_gone().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_linked_disk_are_complete() -> anyhow::Result<()> {
    let Some(site) = Site::start("backed_disks", Setup::default()).await? else {
        return Ok(());
    };
    let cluster = &site.cluster;
    cluster
        .does(&format!("vm create web {CREATE} --linked --no-start"))
        .await?;
    cluster.does("vm snapshot create web new").await?;
    cluster.start_vm("web").await?;
    site.counts("web").await?;
    cluster.does("vm clone web clone --no-start").await?;
    ensure!(site.is_complete("clone").await?);
    let backup = json(cluster, "vm backup web --to-volume vol-a").await?;
    let name = text(&backup, "name");
    cluster
        .does(&format!(
            "vm restore {name} --from-volume vol-a --name restored --no-start"
        ))
        .await?;
    ensure!(site.is_complete("restored").await?);
    ensure!(!site.is_complete("web").await?, "the image was copied");

    cluster.does("vm stop web --force").await?;
    cluster.does("-y vm snapshot revert web new").await?;
    // The revert happens at the next start, and an export starts no guest.
    cluster.does("vm export web --run true").await?;
    let file = site.file("web").await?;
    cluster.does("vm unlink web").await?;
    ensure!(site.file("web").await? == file, "the disk was copied");
    ensure!(fs::read(site.file("web").await?)? == site.expected);
    cluster.does("-y image delete base").await?;
    site.wait_until_backing_files_are_gone().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn linked_disk_survives_the_trash_and_is_flattened_by_a_live_move() -> anyhow::Result<()> {
    let Some(site) = Site::start("backed_disks", Setup::default()).await? else {
        return Ok(());
    };
    let (cluster, folder) = (&site.cluster, tempfile::tempdir()?);
    let add = format!("volume add own dir:{} --nodes n1", folder.path().display());
    cluster.does(&add).await?;
    cluster.does("cluster set trash_retention_s=3600").await?;
    cluster
        .does("vm create web --firmware bios --memory 64 --disk own:8MiB:base --linked --no-start")
        .await?;
    cluster.does("-y vm delete web").await?;
    let refusal = "from the trash of own, or empty it (clusterctl volume trash empty own web-";
    cluster.refuses("-y image delete base", refusal).await?;
    cluster.does("volume trash restore --vm web").await?;
    let disks = cluster.start_vm("web").await?.image_disks;
    ensure!(disks.context("not backed")?.disks[0].state == "linked");
    cluster
        .does("vm move-storage web --to-volume vol-a")
        .await?;
    site.wait_until_filled("web").await?;
    site.counts("web").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn map_of_a_missing_disk_can_be_deleted_as_advised() -> anyhow::Result<()> {
    let Some(site) = Site::start("backed_disks", Setup::default()).await? else {
        return Ok(());
    };
    let cluster = &site.cluster;
    let create = format!("vm create web {CREATE} --linked --no-start");
    cluster.does(&create).await?;
    let disk = cluster.vm("web").await?.disks.remove(0).path;
    cluster.does("-y vm delete web --keep-disks").await?;
    let files = cluster.does("volume files vol-a").await?;
    let map = files.split_whitespace().find(|it| it.ends_with(".fill"));
    let delete_map = format!("-y volume delete-file vol-a {}", map.context("no map")?);
    cluster.refuses(&delete_map, "with that disk").await?;

    fs::remove_file(cluster.local.nfs_root().join(&disk))?;
    let advice = format!("volume delete-file vol-a {disk}");
    cluster.refuses(&delete_map, &advice).await?;
    cluster.does(&format!("-y {advice}")).await?;
    let delete_image = async || Ok(cluster.does("-y image delete base").await.ok());
    wait_until("the release of the image", delete_image).await?;
    site.wait_until_backing_files_are_gone().await
}
