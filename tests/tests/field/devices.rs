//! Pass-through block devices, tested with a loop device that all nodes share.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use proto::admin::MigrationState;
use tests::chaos::checker::check_blocks;
use tests::cluster::{Setup, TestCluster};

/// A loop device that is detached on drop.
struct Loop(PathBuf);

impl Loop {
    fn over(file: &Path) -> anyhow::Result<Loop> {
        let mut losetup = Command::new("losetup");
        let made = losetup.args(["--find", "--show"]).arg(file).output();
        let made = made.context("losetup")?;
        let why = String::from_utf8_lossy(&made.stderr);
        ensure!(made.status.success(), "losetup: {}", why.trim());
        Ok(Loop(String::from_utf8(made.stdout)?.trim().into()))
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("-d").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_migrates_with_its_vm_and_outlives_it() -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    file.as_file().set_len(16 << 20)?;
    let device = match Loop::over(file.path()) {
        Ok(device) => device,
        Err(why) => {
            host_util::skip!("device_migrates_with_its_vm_and_outlives_it", "{why:#}");
            return Ok(());
        }
    };
    let url = format!("dev:{}", device.0.display());
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let add = ["volume", "add", "lun-7", &url, "--nodes", "n1,n2"];
    let added = cluster.ctl(&add).await?.ended(0)?.out;
    ensure!(added.contains("fence class none"), "{added}");
    ensure!(added.contains("manual failover only"), "{added}");
    let again = cluster.ctl(&["volume", "add", "lun-8", &url]).await?;
    ensure!(again.refuses_with(&["`lun-7` already"]), "{again:?}");

    let witness = cluster.witness_path("db").display().to_string();
    let create = |name| {
        let machine = [
            "vm",
            "create",
            name,
            "--memory",
            "64",
            "--self-check",
            "--disk",
            "lun-7",
        ];
        [&machine[..], &["--witness", &witness]].concat()
    };
    cluster.ctl(&create("db")).await?.ended(0)?;
    cluster.wait_progress("db").await?;
    let second = cluster.ctl(&create("web")).await?;
    ensure!(second.refuses_with(&["db already uses"]), "{second:?}");

    let check = ["vm", "migrate", "db", "--to", "n3", "--check"];
    let check = cluster.ctl(&check).await?;
    ensure!(
        check.refuses_with(&[
            "of n1, n2, which n3 cannot reach; a pass-through disk can migrate only"
        ]),
        "{check:?}"
    );
    for _ in 0..2 {
        let vm = cluster.vm("db").await?;
        let to = if vm.node == "n1" { "n2" } else { "n1" };
        let end = cluster.migrate("db", to).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        let guest = cluster.wait_progress("db").await?;
        ensure!(guest.found_at_boot == 0, "it was booted again: {guest:?}");
    }

    let machine = cluster.vm("db").await?.id;
    cluster.stop("db").await?;
    cluster.no_loss("db")?;
    let deleted = cluster.ctl(&["-y", "vm", "delete", "db"]).await?.ended(0)?;
    ensure!(deleted.out.contains("keeps its content"), "{deleted:?}");
    let promised = cluster.witness("db")?;
    ensure!(promised > 0, "it flushed nothing");
    check_blocks(&std::fs::read(file.path())?, machine, promised)?;
    // Another VM can use the device at once, because no deletion is pending.
    let next = [&create("web")[..], &["--no-start"]].concat();
    cluster.ctl(&next).await?.ended(0)?;
    Ok(())
}
