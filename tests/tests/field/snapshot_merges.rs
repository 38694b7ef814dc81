//! Deleted snapshots are merged and free their space, and the remaining ones still restore byte for byte.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nbd::NbdDisk;
use proto::admin::VmState;
use serde_json::Value;
use tests::cluster::{Leases, Setup, TestCluster};
use tokio::net::UnixStream;
use tokio::process::Child;

use super::SmallTmpfs;

const MIB: usize = 1 << 20;
const DISK_MIB: usize = 8;

/// A stopped VM whose disk is written through `vm export`, and what that disk should hold.
pub(super) struct ExportedVm<'c> {
    cluster: &'c TestCluster,
    sockets: tempfile::TempDir,
    export: Option<(Child, NbdDisk)>,
    pub(super) expected: Vec<u8>,
}

impl<'c> ExportedVm<'c> {
    pub(super) async fn new(
        cluster: &'c TestCluster,
        volume: &str,
    ) -> anyhow::Result<ExportedVm<'c>> {
        let fixture = ExportedVm {
            cluster,
            sockets: tempfile::tempdir()?,
            export: None,
            expected: vec![0; DISK_MIB * MIB],
        };
        let disks = format!("--disk {volume}:4MiB --disk {volume}:{DISK_MIB}MiB");
        let create = format!("vm create db --self-check --memory 32MiB {disks} --no-start");
        fixture.ctl(&create).await?;
        Ok(fixture)
    }

    pub(super) async fn ctl(&self, command: &str) -> anyhow::Result<()> {
        let words: Vec<&str> = ["--yes"].into_iter().chain(command.split(' ')).collect();
        self.cluster.ctl(&words).await?.ended(0).map(drop)
    }

    async fn disk(&mut self) -> anyhow::Result<&NbdDisk> {
        if self.export.is_none() {
            let socket = self.sockets.path().join("db.nbd");
            let path = socket.display().to_string();
            let export = ["vm", "export", "db", "--socket", &path, "--run", "cat"];
            let child = self.cluster.ctl_open(&export)?;
            let connect = async || {
                ensure!(self.cluster.vm("db").await?.state() == VmState::Exported);
                let stream = UnixStream::connect(&socket).await?;
                Ok(Some(NbdDisk::connect(stream, "1").await?))
            };
            self.export = Some((child, wait_until("the export", connect).await?));
        }
        Ok(&self.export.as_ref().context("an export")?.1)
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        if let Some((mut child, _disk)) = self.export.take() {
            drop(child.stdin.take());
            ensure!(child.wait().await?.success());
        }
        Ok(())
    }

    pub(super) async fn write(
        &mut self,
        from_mib: usize,
        mib: usize,
        byte: u8,
    ) -> anyhow::Result<()> {
        let offset = from_mib * MIB;
        self.expected[offset..offset + mib * MIB].fill(byte);
        let disk = self.disk().await?;
        disk.write(offset as u64, vec![byte; mib * MIB].into())
            .await?;
        Ok(disk.flush().await?)
    }

    /// Reverts to a snapshot and compares the disk with `expected`.
    pub(super) async fn check(&mut self, snapshot: &str, expected: &[u8]) -> anyhow::Result<()> {
        self.stop().await?;
        self.ctl(&format!("vm snapshot revert db {snapshot}"))
            .await?;
        let found = self.disk().await?.read(0, expected.len() as u32).await?;
        ensure!(found == expected, "{snapshot} has changed");
        self.expected = found.to_vec();
        self.stop().await
    }

    async fn list(&self) -> anyhow::Result<Vec<Value>> {
        let list = ["vm", "snapshot", "list", "db", "--all", "-o", "json"];
        let list = self.cluster.ctl(&list).await?.json()?;
        list.as_array().cloned().context("a list")
    }

    /// Waits until only this many snapshots are left, in the log and in `directory`.
    async fn merged(&self, directory: &Path, count: usize) -> anyhow::Result<()> {
        let look = async || {
            let (listed, files) = (self.list().await?, snapshot_files(directory)?);
            ensure!(
                listed.len() == count && files.len() == 2 * count,
                "{listed:?} {files:?}"
            );
            Ok(Some(()))
        };
        wait_until("the merges", look).await
    }
}

pub(super) fn snapshot_files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(directory)?.flatten().map(|it| it.path());
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|end| end == "snap");
    Ok(paths.filter(is_snapshot).collect())
}

async fn merges_preserve_the_oldest_snapshot(
    cluster: &TestCluster,
    volume: &str,
    directory: &Path,
) -> anyhow::Result<()> {
    let mut fixture = ExportedVm::new(cluster, volume).await?;
    fixture.write(0, 7, 1).await?;
    fixture.ctl("vm snapshot create db kept").await?;
    let kept = fixture.expected.clone();
    // While a monitor writes: the newest snapshot is deleted, as after a backup.
    for round in 0..3 {
        fixture.ctl("vm snapshot create db newest").await?;
        fixture.write(round, 2, 10 + round as u8).await?;
        fixture.ctl("vm snapshot delete db newest").await?;
        fixture.write(round + 1, 2, 20 + round as u8).await?;
    }
    fixture.merged(directory, 1).await?;
    let used = fixture.list().await?[0]["used_bytes"].as_u64();
    let used = used.context("a size")? as usize;
    ensure!((5 * MIB..6 * MIB).contains(&used), "{used}");
    // While the VM is stopped: one in the middle, and the newest.
    for (name, from_mib) in [("middle", 4), ("newest", 6)] {
        fixture
            .ctl(&format!("vm snapshot create db {name}"))
            .await?;
        fixture.write(from_mib, 2, from_mib as u8).await?;
    }
    fixture.stop().await?;
    fixture.ctl("vm snapshot delete db middle").await?;
    fixture.ctl("vm snapshot delete db newest").await?;
    ensure!(cluster.vm("db").await?.state() == VmState::Stopped);
    fixture.merged(directory, 1).await?;
    fixture.check("kept", &kept).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_snapshots_are_merged_on_nfs() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    merges_preserve_the_oldest_snapshot(&cluster, "vol-a", &cluster.local.nfs_root()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn snapshots_are_merged_in_a_remote_directory() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let folder = tempfile::tempdir()?;
    let url = format!("dir:{}", folder.path().display());
    let add = ["volume", "add", "own", &url, "--nodes", "n3"];
    cluster.ctl(&add).await?.ended(0)?;
    merges_preserve_the_oldest_snapshot(&cluster, "own", folder.path()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_deletion_unblocks_a_full_volume() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let _small = SmallTmpfs::mount(folder.path(), 32)?;
    let url = format!("dir:{}", folder.path().display());
    let add = ["volume", "add", "small", &url, "--nodes", "n1"];
    cluster.ctl(&add).await?.ended(0)?;
    let mut fixture = ExportedVm::new(&cluster, "small").await?;
    fixture.write(0, 8, 1).await?;
    let kept = fixture.expected.clone();
    fixture.ctl("vm snapshot create db kept").await?;
    fixture.write(0, 4, 2).await?;
    fixture.ctl("vm snapshot create db newest").await?;
    fixture.write(0, 6, 3).await?;
    let filled = std::fs::write(folder.path().join("filler"), vec![1; 32 * MIB]);
    ensure!(filled.is_err(), "the volume is not full");
    let free = async {
        let waits = async || {
            let vm = cluster.ctl(&["vm", "show", "db"]).await?;
            Ok(vm.out.contains("full").then_some(()))
        };
        wait_until("the write to stall", waits).await?;
        for command in [
            &["--no-wait", "vm", "snapshot", "create", "db", "late"][..],
            &["--yes", "vm", "snapshot", "delete", "db", "late"],
            &["--yes", "vm", "snapshot", "delete", "db", "newest"],
        ] {
            cluster.ctl(command).await?.ended(0)?;
        }
        Ok(())
    };
    tokio::try_join!(fixture.write(7, 1, 4), free)?;
    fixture.merged(folder.path(), 1).await?;
    fixture.check("kept", &kept).await
}
