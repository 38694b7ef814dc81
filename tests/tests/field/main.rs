//! Operator scenarios, drawn from problems that users of other cluster managers have had. docs/runbooks.md
//! describes the remedies.
//!
//! The tests use `clusterctl` as an administrator does, and check its exit codes and messages.

mod advice;
mod audit;
mod backed_disks;
mod backup_encryption;
mod backup_files;
mod backup_repositories;
mod backup_teams;
mod backups;
mod bridges;
mod clocks;
mod cloud_image;
mod compat;
mod contexts;
mod copy_costs;
mod damaged_bases;
mod data_safety;
mod devices;
mod directory;
mod drain_waits;
mod exports;
mod fenced_luns;
mod fences;
mod full_state;
mod generated_requests;
mod guests;
mod host_changes;
mod host_shutdown;
mod identity;
mod images;
mod imports;
mod isolated_copies;
mod knfsd;
mod local_users;
mod lun_maps;
mod luns;
mod mail;
mod main_job;
mod members;
mod migrations;
mod named_paths;
mod network_faults;
mod nfs_exports;
mod operations;
mod outside_writes;
mod oversized_files;
mod owners;
mod post_copy;
mod prepared_disks;
mod private_disks;
mod qemu;
mod readme;
mod recovery;
mod redirection;
mod remotes;
mod replicas;
mod requests;
mod restores_in_place;
mod scheduling;
mod sessions;
mod sick_hosts;
mod site_changes;
mod snapshot_merges;
mod snapshots;
mod stale_records;
mod start_queue;
mod storage;
mod storage_moves;
mod system_disk;
mod teams;
mod templates;
mod test_guest;
mod thin_images;
mod trash;
mod typed_input;
mod updates;
mod uplinks;
mod usage_history;
mod vm_edits;
mod vm_ids;
mod volume_records;
mod volume_risks;
mod watchdogs;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::NodeState;
use serde_json::Value;
use tests::chaos::checker::check_blocks;
use tests::cluster::TestCluster;

async fn status(cluster: &TestCluster) -> anyhow::Result<Value> {
    cluster.ctl(&["status", "-o", "json"]).await?.json()
}

/// The texts of the alerts of that kind.
async fn alerts(cluster: &TestCluster, kind: &str) -> anyhow::Result<Vec<String>> {
    let status = status(cluster).await?;
    let alerts = status["alerts"].as_array().context("alerts")?;
    let of_kind = alerts.iter().filter(|alert| alert["kind"] == kind);
    let texts = of_kind.filter_map(|alert| alert["text"].as_str().map(str::to_owned));
    Ok(texts.collect())
}

/// Waits for an alert of that kind.
async fn alert(cluster: &TestCluster, kind: &str) -> anyhow::Result<String> {
    wait_until(&format!("the alert {kind}"), async || {
        Ok(alerts(cluster, kind).await?.into_iter().next())
    })
    .await
}

/// Waits until there is no alert of that kind.
async fn alert_ends(cluster: &TestCluster, kind: &str) -> anyhow::Result<()> {
    wait_until(&format!("the end of the alert {kind}"), async || {
        Ok(alerts(cluster, kind).await?.is_empty().then_some(()))
    })
    .await
}

/// Returns the leader and the followers.
async fn followers(cluster: &TestCluster) -> anyhow::Result<(String, Vec<String>)> {
    let leader = cluster.leader().await?;
    let names = cluster.local.nodes.iter().map(|node| node.name.clone());
    Ok((
        leader.clone(),
        names.filter(|name| *name != leader).collect(),
    ))
}

async fn wait_state(cluster: &TestCluster, node: &str, state: NodeState) -> anyhow::Result<()> {
    wait_until(&format!("{node} {state}"), async || {
        let nodes = cluster.nodes().await?;
        let there = nodes
            .iter()
            .any(|one| one.name == node && one.state() == state);
        Ok(there.then_some(()))
    })
    .await
}

/// Checks that a disk file holds every block that the VM flushed. Call this before another VM's guest overwrites it.
fn check_disk(cluster: &TestCluster, file: &str, machine: u64, name: &str) -> anyhow::Result<()> {
    let promised = cluster.witness(name)?;
    ensure!(promised > 0, "{name} flushed nothing");
    let content = std::fs::read(cluster.local.nfs_root().join(file))?;
    check_blocks(&content, machine, promised)
}

/// Lists the disk files on the NFS server.
fn files(cluster: &TestCluster) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![cluster.local.nfs_root()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            match path.is_dir() {
                true => folders.push(path),
                false if path.extension().is_some_and(|end| end == "raw") => found.push(path),
                false => {}
            }
        }
    }
    Ok(found)
}

fn signal_nfs(cluster: &TestCluster, signal: Signal) -> anyhow::Result<()> {
    Ok(kill(Pid::from_raw(cluster.local.nfs.pid), signal)?)
}

fn run<S: AsRef<std::ffi::OsStr> + std::fmt::Debug>(
    program: &str,
    arguments: &[S],
) -> anyhow::Result<()> {
    let status = std::process::Command::new(program)
        .args(arguments)
        .status()?;
    ensure!(status.success(), "{program} {arguments:?}: {status}");
    Ok(())
}

/// Limits traffic to and from a loopback address to 1 Gbit/s in each direction.
struct Gigabit;

impl Gigabit {
    fn to(server: IpAddr) -> anyhow::Result<Gigabit> {
        let tc = |arguments: String| run("tc", &arguments.split(' ').collect::<Vec<_>>());
        // A killed test may have left its qdisc behind.
        tc("qdisc replace dev lo root handle 1: htb".into())?;
        let link = Gigabit;
        for (class, end) in [("1:1", "dst"), ("1:2", "src")] {
            tc(format!(
                "class replace dev lo parent 1: classid {class} htb rate 1gbit quantum 65536"
            ))?;
            tc(format!(
                "filter add dev lo parent 1: protocol ip u32 match ip {end} {server} flowid {class}"
            ))?;
        }
        Ok(link)
    }
}

impl Drop for Gigabit {
    fn drop(&mut self) {
        // The statistics show that the traffic used the limited link.
        for show in ["-s class show dev lo", "qdisc del dev lo root"] {
            let _ = run("tc", &show.split(' ').collect::<Vec<_>>());
        }
    }
}

/// A small tmpfs that replaces a directory and keeps its contents.
struct SmallTmpfs(PathBuf);

impl SmallTmpfs {
    fn mount(folder: &Path, mib: u32) -> anyhow::Result<SmallTmpfs> {
        let aside = folder.with_extension("aside");
        std::fs::rename(folder, &aside)?;
        std::fs::create_dir(folder)?;
        let size = format!("size={mib}m,mode=0700");
        let options = ["-t", "tmpfs", "-o", &size, "baton-test"].map(Path::new);
        run("mount", &[&options, &[folder][..]].concat())?;
        let small = SmallTmpfs(folder.to_owned());
        run("cp", &[Path::new("-aT"), &aside, folder])?;
        std::fs::remove_dir_all(&aside)?;
        Ok(small)
    }
}

impl Drop for SmallTmpfs {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount")
            .arg("-l")
            .arg(&self.0)
            .status();
    }
}
