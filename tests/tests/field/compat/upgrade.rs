//! Upgrades a cluster with running guests from a release, one node at a time, as docs/how-to/upgrade.md describes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use cluster_model::replicated::level::IN_PLACE_MOVES;
use cluster_model::replicated::state::HardwareRevision;
use host_util::testing::wait_until;
use proto::admin::{MigrationState, NodeState, vm_spec};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::pc::WORKER_DISK;

use super::command_line::Programs;
use super::script::stop_clusterd;
use crate::backup_encryption::create_key;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// A Linux guest on QEMU.
const PC: &str = "pc";
/// The built-in test guest.
const BUILTIN: &str = "builtin";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs QEMU and the programs of a release: cargo xtask upgrade"]
async fn a_rolling_upgrade_keeps_guests_running() -> anyhow::Result<()> {
    let old = PathBuf::from(
        std::env::var_os("BATON_OLD_PROGRAMS").context("BATON_OLD_PROGRAMS is not set")?,
    );
    let new = Programs::current()?.0;
    let mut cluster = TestCluster::start(Setup {
        programs: NODES.map(|node| (node.into(), old.clone())).into(),
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    // On a slow host, the balancer would move the busy guests before the test does.
    cluster.does("cluster set balance_auto=false").await?;
    cluster.import_worker().await?;
    cluster
        .does(&format!(
            "vm create {PC} --no-start --firmware bios --disk {WORKER_DISK},bus=virtio"
        ))
        .await?;
    cluster.does("vm start pc --on n1").await?;
    cluster
        .create_on(&TestVm::small(BUILTIN), Some("n1"))
        .await?;
    cluster
        .create_on(&TestVm::small("moved"), Some("n3"))
        .await?;
    guests_work(&cluster).await?;
    let old_level = level(&cluster).await?;
    let old_revision = hardware_revision(&cluster).await?;
    let (local, mut key_id) = (tempfile::tempdir()?, None);
    if old_level == 4 {
        let (key, id) = create_key(&cluster, &local.path().join("key")).await?;
        cluster
            .does(&format!("backup key add {key} --volume vol-a"))
            .await?;
        key_id = Some(id);
    }

    // A mixed cluster migrates in both directions and cannot be finalized.
    install(&mut cluster, "n2", &new).await?;
    let early = cluster
        .ctl_at("n2", &["-y", "cluster", "upgrade", "finalize"])
        .await?;
    ensure!(level(&cluster).await? == old_level, "{early:?}");
    let newest = HardwareRevision::NEWEST.to_string();
    let new_hardware = ["vm", "set", PC, "--hardware-revision", &newest];
    if old_level < 4 {
        let refused = cluster.ctl_at("n2", &new_hardware).await?;
        ensure!(refused.refuses_with(&["E-LEVEL"]), "{refused:?}");
    }
    migrate(&cluster, "n2", &new).await?;
    // The old version reads everything that the new one wrote, and adopts its monitors.
    install(&mut cluster, "n2", &old).await?;
    migrate(&cluster, "n1", &old).await?;

    for node in NODES {
        install(&mut cluster, node, &new).await?;
    }
    if old_level < 5 {
        cluster.refuses("node cordon n1", "E-LEVEL").await?;
    }
    let record = cluster
        .local
        .nfs_root()
        .join(".baton-vm-backups/.repository.json");
    ensure!(!record.exists());
    if let Some(id) = &key_id {
        a_forgotten_key_is_required(&cluster, id).await?;
    }
    cluster.does("-y cluster upgrade finalize").await?;
    if let Some(id) = key_id {
        let written = wait_until("the key record", async || {
            Ok(fs::read_to_string(&record).ok())
        });
        ensure!(written.await?.contains(&id));
    }
    cluster.does("node cordon n1").await?;
    ensure!(level(&cluster).await? == cluster_model::LEVELS.newest);

    // The old monitors are still running at the new level.
    cluster.does("vm snapshot create pc upgraded").await?;
    cluster.does("vm set pc --priority 600").await?;
    cluster.does("volume check vol-a").await?;
    let folder = tempfile::tempdir()?;
    let add = format!("volume add own dir:{} --nodes n3", folder.path().display());
    cluster.does(&add).await?;
    // If the old monitor cannot move disks in place, the first move replaces it.
    for (volume, in_place) in [("own", old_level >= IN_PLACE_MOVES), ("vol-a", true)] {
        let line = format!("vm move-storage moved --to-volume {volume}");
        let output = cluster.does(&line).await?;
        ensure!(
            output.contains("with its new disks") == in_place,
            "{output}"
        );
        cluster.wait_progress("moved").await?;
    }
    cluster.stop("moved").await?;
    cluster.create(&TestVm::small("created-later")).await?;
    cluster.stop("created-later").await?;
    migrate(&cluster, "n3", &new).await?;
    migrate(&cluster, "n2", &new).await?;

    let before = cluster.worker(PC).await?;
    println!(
        "figure: 5 daemon replacements and 4 migrations; longest pause of the QEMU guest: {} ms",
        before.gap_ms
    );
    ensure!(hardware_revision(&cluster).await? == old_revision);
    cluster.does("vm stop pc").await?;
    cluster.ctl(&new_hardware).await?.ended(0)?;
    cluster.does("vm start pc").await?;
    let after = cluster.wait_worker(PC, |now| now.boots == 2).await?;
    ensure!(after.found >= before.flushed, "{before:?}, then {after:?}");
    cluster.no_loss(BUILTIN)
}

/// Restarts a node's `clusterd` with other programs, and checks that no guest restarted or changed its token.
async fn install(cluster: &mut TestCluster, node: &str, programs: &Path) -> anyhow::Result<()> {
    println!("{node}: installing {}", programs.display());
    let before = [cluster.vm(PC).await?, cluster.vm(BUILTIN).await?];
    stop_clusterd(cluster, node).await?;
    let local = &mut cluster.local;
    local.plan.programs.insert(node.into(), programs.into());
    local.start_node(local.index_of(node)?)?;
    let is_back = async || {
        let mut nodes = cluster.nodes().await?.into_iter();
        Ok(nodes.find(|it| it.name == node && it.state() == NodeState::Up && it.note.is_empty()))
    };
    wait_until(&format!("{node} to return"), is_back).await?;
    guests_work(cluster).await?;
    for vm in before {
        ensure!(
            cluster.vm(&vm.name).await?.token == vm.token,
            "{} has a new token",
            vm.name
        );
    }
    Ok(())
}

/// Migrates both guests, and checks that they then run on the monitor in `programs`.
async fn migrate(cluster: &TestCluster, to: &str, programs: &Path) -> anyhow::Result<()> {
    for vm in [PC, BUILTIN] {
        println!("{vm}: migrating to {to}");
        let end = cluster.migrate(vm, to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "{vm} to {to}: {}",
            end.reason
        );
        let monitor = async || {
            let pid = cluster.vm(vm).await?.monitor_pid;
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
            ensure!(
                command.contains(&*programs.join("vmm").to_string_lossy()),
                "{vm} runs on {command}"
            );
            Ok(Some(()))
        };
        wait_until("the monitor", monitor).await?;
    }
    guests_work(cluster).await
}

/// Waits until both guests have verified their memory and written to disk again, without having rebooted.
async fn guests_work(cluster: &TestCluster) -> anyhow::Result<()> {
    let was = cluster.wait_worker(PC, |now| now.boots > 0).await?;
    let now = cluster
        .wait_worker(PC, |now| {
            now.flushed > was.flushed && now.rounds > was.rounds
        })
        .await?;
    ensure!(now.boots == 1, "{PC} rebooted: {now:?}");
    ensure!(
        cluster.wait_progress(BUILTIN).await?.found_at_boot == 0,
        "{BUILTIN} rebooted"
    );
    Ok(())
}

/// The QEMU guest's hardware revision. Releases below level 3 report none, which means revision 1.
async fn hardware_revision(cluster: &TestCluster) -> anyhow::Result<u32> {
    match cluster.vm(PC).await?.spec.and_then(|spec| spec.boot) {
        Some(vm_spec::Boot::Disk(boot)) => Ok(boot.hardware_revision.unwrap_or(1)),
        other => bail!("{PC} does not boot from a disk: {other:?}"),
    }
}

async fn level(cluster: &TestCluster) -> anyhow::Result<u32> {
    let status = cluster
        .ctl(&["-o", "json", "cluster", "upgrade", "status"])
        .await?;
    Ok(serde_json::from_value(status.json()?["level"].take())?)
}

/// Before the upgrade is finalized, only the backups on a volume show its key.
async fn a_forgotten_key_is_required(cluster: &TestCluster, id: &str) -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let add = format!("-y volume add bk dir:{} --nodes n1", root.path().display());
    let select = format!("backup key use {id} --volume bk");
    let (backup, remove) = ("vm backup secret --to-volume bk", "-y volume remove bk");
    crate::operations::stopped_vm(cluster, "secret").await?;
    for line in [add.as_str(), select.as_str(), backup, remove, add.as_str()] {
        cluster.does(line).await?;
    }
    cluster.refuses(backup, id).await?;
    for line in [
        "backup key use none --volume bk",
        backup,
        remove,
        "-y vm delete secret",
    ] {
        cluster.does(line).await?;
    }
    ensure!(
        !root
            .path()
            .join(".baton-vm-backups/.repository.json")
            .exists()
    );
    Ok(())
}
