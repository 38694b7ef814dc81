//! Volumes on a Samba share and in a Ceph pool.

mod encryption;
mod file_faults;
mod key_advice;
mod long;
mod replicas;
mod served_by;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nbd::NbdDisk;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::NodeState;
use test_servers::ceph::Ceph;
use test_servers::host::isolated;
use test_servers::samba::Samba;
use tests::chaos::checker::check_blocks;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::ctl;
use tokio::net::UnixStream;

use super::exports::export;
use super::recovery::{restore, start_successor_with};
use super::{alert, alert_ends, wait_state};

/// Runs a test in its own namespaces, or reports it as skipped.
pub(super) fn run(
    name: &str,
    missing: Option<String>,
    test: impl AsyncFnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    if let Some(why) = missing {
        host_util::skip!(name, "{why}");
        return Ok(());
    }
    isolated(|| tokio::runtime::Runtime::new()?.block_on(test()))
}

/// Returns the options that sign in to Samba with `password`.
pub(super) fn password_options(folder: &Path, password: &str) -> anyhow::Result<String> {
    let file = folder.join("password");
    std::fs::write(&file, format!("{password}\r\n"))?;
    Ok(format!(
        "--user {} --password-file {}",
        Samba::USER,
        file.display()
    ))
}

pub(super) fn on_volume(name: &str) -> TestVm {
    TestVm {
        volume: "store".into(),
        ..TestVm::small(name)
    }
}

fn signal_all(folder: &Path, signal: Signal) -> anyhow::Result<()> {
    let processes = processes_of(folder);
    ensure!(!processes.is_empty());
    // A short-lived process may have exited.
    for pid in processes {
        let _ = kill(Pid::from_raw(pid), signal);
    }
    Ok(())
}

/// Checks that the guest works, and has not been restarted.
pub(super) async fn keeps_running(cluster: &TestCluster) -> anyhow::Result<()> {
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0 && guest.found_at_boot == 0, "{guest:?}");
    Ok(())
}

/// Freezes the host of `db`, waits for the failover, and wakes the host.
async fn fail_over(cluster: &TestCluster) -> anyhow::Result<()> {
    let host = cluster.vm("db").await?.node;
    let folder = &cluster.local.nodes[cluster.local.index_of(&host)?].folder;
    let other = if host == "n1" { "n2" } else { "n1" };
    signal_all(folder, Signal::SIGSTOP)?;
    let has_moved = async || {
        let vm = cluster.seen_by("db", other).await;
        Ok(vm
            .ok()
            .filter(|it| it.node != host && it.state() == proto::admin::VmState::Running))
    };
    let moved = wait_until("the failover", has_moved).await;
    signal_all(folder, Signal::SIGCONT)?;
    moved?;
    wait_state(cluster, &host, NodeState::Up).await
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files_below(&entry.path()),
        Ok(kind) if kind.is_file() => vec![entry.path()],
        _ => Vec::new(),
    });
    files.collect()
}

/// Checks the nodes' files and logs, a backup of the state, and the API's lists.
async fn check_hidden(cluster: &TestCluster, secret: &str) -> anyhow::Result<()> {
    let folder = &cluster.local.nodes[0].folder;
    let backup = format!(
        "cluster backup create --to {}/state.backup",
        folder.display()
    );
    cluster.does(&backup).await?;
    for file in cluster
        .local
        .nodes
        .iter()
        .flat_map(|it| files_below(&it.folder))
    {
        let content = std::fs::read(&file).unwrap_or_default();
        ensure!(
            !String::from_utf8_lossy(&content).contains(secret),
            "{file:?}"
        );
    }
    for list in ["volume list", "events", "audit", "status"] {
        ensure!(
            !cluster
                .does(&format!("-o json {list}"))
                .await?
                .contains(secret)
        );
    }
    Ok(())
}

/// Takes a VM through everything that ends a session, and then through the loss of its cluster.
async fn survive_everything(
    (url, options, secret): (String, String, &str),
    class: &str,
    mut restart_server: impl FnMut(),
) -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let added = cluster
        .does(&format!("volume add store {url} {options}"))
        .await?;
    ensure!(added.contains(class), "{added}");
    let id = cluster.create_on(&on_volume("db"), Some("n1")).await?.id;
    cluster.does("vm snapshot create db first").await?;
    cluster.migrate("db", "n2").await?;
    keeps_running(&cluster).await?;

    signal_all(
        &cluster.local.nodes[1].folder.join("broker.sock"),
        Signal::SIGKILL,
    )?;
    keeps_running(&cluster).await?;
    restart_server();
    keeps_running(&cluster).await?;
    cluster.does(&format!("volume set store {options}")).await?;
    cluster.does("-y vm snapshot delete db first").await?;
    keeps_running(&cluster).await?;
    cluster.does("vm backup db --to-volume store").await?;

    fail_over(&cluster).await?;
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    cluster.no_loss("db")?;
    check_hidden(&cluster, secret).await?;

    // A backup on the volume can be fetched without a cluster, but has no key to the credentials.
    cluster.does("cluster set backup_volume=store").await?;
    let written = cluster
        .ctl(&["-o", "json", "cluster", "backup", "create"])
        .await?
        .json()?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("state").display().to_string();
    let name = written["name"].as_str().context("a name")?;
    let get = format!("backups {url} {options} --get {name} --to {file}");
    ctl::run("storage-broker", &Vec::from_iter(get.split(' ')))
        .await?
        .ended(0)?;
    restore(&mut cluster, &file).await?;
    let lacks_key = async || {
        Ok(cluster
            .does("-o json volume list")
            .await?
            .contains("volume set")
            .then_some(()))
    };
    wait_until("the advice", lacks_key).await?;
    cluster.does(&format!("volume set store {options}")).await?;
    cluster.does("vm start db").await?;
    cluster.wait_progress("db").await?;

    start_successor_with(&mut cluster, url, &options).await?;
    cluster.does("-y cluster recover --scan vol-a").await?;
    // The guest would take its blocks for another VM's, because it has a new ID.
    cluster.does("vm set db --add-disk vol-a:1MiB").await?;
    let socket = folder.path().join("nbd");
    let _export = export(&cluster, &socket).await?;
    let disk = NbdDisk::connect(UnixStream::connect(&socket).await?, "0").await?;
    let content = disk.read(0, on_volume("db").disk_bytes as u32).await?;
    check_blocks(&content, id, cluster.witness("db")?)?;
    Ok(())
}

#[test]
fn vm_on_a_share_survives_everything() -> anyhow::Result<()> {
    run(
        "vm_on_a_share_survives_everything",
        Samba::missing(),
        async || {
            let (mut server, folder) = (Samba::start(), tempfile::tempdir()?);
            let options = password_options(folder.path(), Samba::PASSWORD)?;
            let volume = (server.url() + "/site/a", options, Samba::PASSWORD);
            survive_everything(volume, "smb-session", || server.crash_and_restart()).await
        },
    )
}

#[test]
fn vm_in_a_pool_survives_everything() -> anyhow::Result<()> {
    run(
        "vm_in_a_pool_survives_everything",
        Ceph::missing(),
        async || {
            let mut server = Ceph::start();
            let keyring = std::fs::read_to_string(server.keyring())?;
            let key = keyring.split_whitespace().find(|it| it.starts_with("AQ"));
            let options = format!("--keyring {}", server.keyring().display());
            let volume = (server.url(), options, key.context("a key")?);
            survive_everything(volume, "rbd-blocklist", || server.crash_and_restart()).await
        },
    )
}

#[test]
fn a_changed_password_suspends_sign_ins_until_it_is_entered() -> anyhow::Result<()> {
    run(
        "a_changed_password_suspends_sign_ins",
        Samba::missing(),
        async || {
            let (mut server, folder) = (Samba::start(), tempfile::tempdir()?);
            let cluster = TestCluster::start(Setup::default()).await?;
            let unc = format!(r"\\{}\vms", server.address());
            let add = |password| {
                anyhow::Ok(format!(
                    "volume add store {unc} {}",
                    password_options(folder.path(), password)?
                ))
            };
            cluster
                .refuses(&format!("volume add store {unc}"), "--user")
                .await?;
            cluster.refuses(&add("wrong")?, "password").await?;
            cluster.does(&add(Samba::PASSWORD)?).await?;
            cluster.create_on(&on_volume("db"), Some("n1")).await?;
            keeps_running(&cluster).await?;

            cluster
                .refuses("volume retain store DB.RAW", "no disk file")
                .await?;
            server.set_password("Another-one-2");
            server.crash_and_restart();
            let text = alert(&cluster, "storage-refuses").await?;
            ensure!(text.contains("volume set store"), "{text}");
            let set = |password| {
                anyhow::Ok(format!(
                    "volume set store {}",
                    password_options(folder.path(), password)?
                ))
            };
            cluster.refuses(&set("wrong")?, "password").await?;
            cluster.does(&set("Another-one-2")?).await?;
            alert_ends(&cluster, "storage-refuses").await?;
            keeps_running(&cluster).await
        },
    )
}

#[test]
fn an_existing_image_is_adopted_and_exported() -> anyhow::Result<()> {
    run(
        "an_existing_image_is_adopted",
        Ceph::missing(),
        async || {
            let (server, folder) = (Ceph::start(), tempfile::tempdir()?);
            let cluster = TestCluster::start(Setup::default()).await?;
            let raw = folder.path().join("disk").display().to_string();
            std::fs::write(&raw, vec![7; 4 << 20])?;
            server.rbd(&["import", &raw, "vms/vm-100-disk-0"]);
            let (url, keyring) = (server.url(), server.keyring());
            cluster
                .does(&format!(
                    "volume add store {url} --keyring {}",
                    keyring.display()
                ))
                .await?;
            ensure!(!cluster.does("volume files store").await?.contains("vm-100"));
            cluster
                .refuses("-y volume delete-file store vm-100-disk-0", "no disk file")
                .await?;
            cluster.does("volume retain store vm-100-disk-0").await?;
            cluster
                .does(
                    "vm create db --no-start --disk store:1MiB --disk store:existing:vm-100-disk-0",
                )
                .await?;
            let (serving, disk) = export(&cluster, &folder.path().join("nbd")).await?;
            ensure!(disk.read(4096, 4096).await? == vec![7; 4096]);
            disk.write(0, vec![9; 512].into()).await?;
            disk.flush().await?;
            drop((disk, serving));
            std::fs::remove_file(&raw)?;
            server.rbd(&["export", "vms/vm-100-disk-0", &raw]);
            ensure!(std::fs::read(&raw)?[511..513] == [9, 7]);

            server.rbd(&["create", "--size", "1M", "vms/unused"]);
            cluster.does("volume retain store unused").await?;
            cluster.does("-y volume delete-file store unused").await?;
            let is_gone =
                async || Ok((!server.rbd(&["ls", "vms"]).contains("unused")).then_some(()));
            wait_until("the deletion", is_gone).await?;
            Ok(())
        },
    )
}
