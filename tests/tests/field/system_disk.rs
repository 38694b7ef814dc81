//! A node's system disk fills up or stalls, first while the node leads and then while it follows.
//!
//! Each node's data directory and logs are on a loop device, in a private mount namespace. The tests use a
//! single-threaded runtime, because the namespace belongs to one thread.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use clusterctl::client::{Connection, change};
use host_util::testing::wait_until;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use proto::admin::{MigrationState, Settings, SettingsSetRequest};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::scrape;

use super::recovery::clusterd_on;
use super::{followers, run};

/// Too small for the node's reserve, which would hide that the disk is full.
const DISK_BYTES: u64 = 96 << 20;
/// A journal for 256 commits. Filling one of the normal size would take minutes.
const JOURNAL_BYTES: u64 = 1 << 20;
const COMMITS_TO_FILL_JOURNAL: u32 = 256;
/// These take longer than a lease.
const RENEWALS: f64 = 17.0;

const RENEWED: &str = "clusterd_lease_renew_duration_seconds_count";
const EXPIRED: &str = "clusterd_lease_expirations_total";
const LEASE_LEFT: &str = "clusterd_lease_left_seconds";
const IS_LEADER: &str = "clusterd_raft_is_leader";
const TERM: &str = "clusterd_raft_term";

#[tokio::test]
async fn full_disk_pauses_no_other_node() -> anyhow::Result<()> {
    survive(Disk::fill, COMMITS_TO_FILL_JOURNAL).await
}

#[tokio::test]
async fn stalled_disk_pauses_no_other_node() -> anyhow::Result<()> {
    survive(Disk::freeze, 1).await
}

#[tokio::test]
async fn guests_return_after_a_reboot_with_a_full_disk() -> anyhow::Result<()> {
    if !enter_namespace()? {
        return Ok(());
    }
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    let disks = move_to_own_disks(&mut cluster).await?;
    cluster.create(&TestVm::small("db")).await?;
    fs::write(
        cluster.local.nodes[0].folder.join("reserve"),
        vec![1; 4 << 20],
    )?;
    let fault = disks[0].fill()?;
    let stopped = clusterd_on(&cluster, "n1", &["host-stops", "--by", "reboot"]).await?;
    drop(fault);
    let started = clusterd_on(&cluster, "n1", &["host-started"]).await?;
    ensure!(
        started.out.contains("VMs started: 1"),
        "{stopped:?} {started:?}"
    );
    cluster.wait_flush("db").await?;
    cluster.no_loss("db")
}

/// Returns false if the test is skipped.
fn enter_namespace() -> anyhow::Result<bool> {
    if !tests::all_or_skip("system_disk") {
        return Ok(false);
    }
    if !Path::new("/dev/loop-control").exists() || unshare(CloneFlags::CLONE_NEWNS).is_err() {
        host_util::skip!("system_disk", "needs loop devices and a mount namespace");
        return Ok(false);
    }
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    Ok(true)
}

/// Injects the fault twice into one node. Its log stalls within `commits`.
async fn survive(inject: fn(&Disk) -> anyhow::Result<Fault>, commits: u32) -> anyhow::Result<()> {
    if !enter_namespace()? {
        return Ok(());
    }
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let disks = move_to_own_disks(&mut cluster).await?;
    let (victim, others) = followers(&cluster).await?;
    let disk = &disks[cluster.local.index_of(&victim)?];
    let vm = TestVm::small("db");
    cluster.create_on(&vm, Some(&others[0])).await?;
    let mut writer = Writer {
        api: cluster.api_of(&others[0]).await?,
        count: 0,
    };
    let expired = figure_of_each(&cluster, &others, EXPIRED).await?;

    let fault = inject(disk)?;
    writer.commit(commits).await?;
    let leader = wait_until("another leader", async || {
        writer.commit(1).await?;
        let leads = figure_of_each(&cluster, &others, IS_LEADER).await?;
        Ok(leads.iter().position(|leads| *leads > 0.0))
    })
    .await?;
    let leader = &others[leader];
    outlast_a_lease(&cluster, &others, &mut writer).await?;
    drop(fault);
    wait_recovered(&cluster, &victim, leader, &mut writer).await?;

    let moved = cluster.migrate("db", &victim).await?;
    ensure!(moved.state() == MigrationState::CutOver, "{}", moved.reason);
    cluster.wait_progress("db").await?;
    let token = cluster.vm("db").await?.token;
    let terms = figure_of_each(&cluster, &others, TERM).await?;
    let fault = inject(disk)?;
    writer.commit(commits).await?;
    outlast_a_lease(&cluster, &others, &mut writer).await?;
    drop(fault);
    wait_recovered(&cluster, &victim, leader, &mut writer).await?;

    let now = figure_of_each(&cluster, &others, TERM).await?;
    ensure!(now == terms, "a follower caused an election: {now:?}");
    let now = figure_of_each(&cluster, &others, EXPIRED).await?;
    ensure!(now == expired, "leases of {others:?} expired: {now:?}");
    let now = cluster.vm("db").await?;
    ensure!(
        now.node == victim && now.token == token,
        "the follower lost its VM: {}",
        now.cause
    );
    cluster.wait_progress("db").await?;
    cluster.no_loss("db")
}

/// Restarts every node on its own file system, because any of them may become the leader.
async fn move_to_own_disks(cluster: &mut TestCluster) -> anyhow::Result<Vec<Disk>> {
    let nodes = 0..cluster.local.nodes.len();
    nodes.clone().for_each(|at| cluster.local.kill_node(at));
    let folders = cluster.local.nodes.iter().map(|node| &node.folder);
    let disks = folders.map(|folder| Disk::replace(folder));
    let disks = disks.collect::<anyhow::Result<_>>()?;
    for at in nodes {
        cluster.local.start_node(at)?;
    }
    for node in &cluster.local.nodes {
        wait_lease(cluster, &node.name).await?;
    }
    Ok(disks)
}

async fn figure(cluster: &TestCluster, node: &str, series: &str) -> anyhow::Result<f64> {
    Ok(scrape::at(&scrape::figures(cluster, node).await?, series))
}

async fn figure_of_each(
    cluster: &TestCluster,
    nodes: &[String],
    series: &str,
) -> anyhow::Result<Vec<f64>> {
    let mut figures = Vec::new();
    for node in nodes {
        figures.push(figure(cluster, node, series).await?);
    }
    Ok(figures)
}

async fn wait_lease(cluster: &TestCluster, node: &str) -> anyhow::Result<()> {
    wait_until(&format!("a lease for {node}"), async || {
        Ok((figure(cluster, node, LEASE_LEFT).await? > 0.0).then_some(()))
    })
    .await
}

/// Keeps committing until each of the nodes has renewed its lease for longer than one lease lasts.
async fn outlast_a_lease(
    cluster: &TestCluster,
    nodes: &[String],
    writer: &mut Writer,
) -> anyhow::Result<()> {
    let before = figure_of_each(cluster, nodes, RENEWED).await?;
    wait_until("lease renewals", async || {
        writer.commit(1).await?;
        let now = figure_of_each(cluster, nodes, RENEWED).await?;
        let mut counts = now.iter().zip(&before);
        let enough = counts.all(|(now, before)| now - before >= RENEWALS);
        Ok(enough.then_some(()))
    })
    .await?;
    for node in nodes {
        let left = figure(cluster, node, LEASE_LEFT).await?;
        ensure!(left > 0.0, "{node} has no lease");
    }
    Ok(())
}

/// Waits until the node stores entries again and has a lease. Nothing restarts its daemon.
async fn wait_recovered(
    cluster: &TestCluster,
    node: &str,
    leader: &str,
    writer: &mut Writer,
) -> anyhow::Result<()> {
    writer.commit(1).await?;
    let lag = format!("clusterd_raft_follower_lag_entries{{peer=\"{node}\"}}");
    wait_until(&format!("{node} to catch up"), async || {
        let figures = scrape::figures(cluster, leader).await?;
        Ok((*figures.get(&lag).context("no lag")? < 1.0).then_some(()))
    })
    .await?;
    wait_lease(cluster, node).await
}

/// Appends entries to the Raft log, each of which the leader also writes to its daemon log.
struct Writer {
    api: Connection,
    count: u32,
}

impl Writer {
    async fn commit(&mut self, entries: u32) -> anyhow::Result<()> {
        for _ in 0..entries {
            self.count += 1;
            let request = SettingsSetRequest {
                change: Some(change(None, "test")),
                settings: Some(Settings {
                    balance_interval_s: Some(2_000 + self.count % 1_000),
                    ..Settings::default()
                }),
                prune: false,
            };
            self.api.api.settings_set(request).await?;
        }
        Ok(())
    }
}

/// An ext4 file system on a loop device, mounted at a node's data directory.
struct Disk(PathBuf);

impl Disk {
    /// Moves a stopped node's directory to a new file system.
    fn replace(folder: &Path) -> anyhow::Result<Disk> {
        let (aside, image) = (folder.with_extension("aside"), folder.with_extension("img"));
        let _ = fs::remove_file(folder.join("reserve"));
        let journal = File::options()
            .write(true)
            .open(folder.join("raft/journal"))?;
        journal.set_len(JOURNAL_BYTES)?;
        fs::rename(folder, &aside)?;
        fs::create_dir(folder)?;
        File::create(&image)?.set_len(DISK_BYTES)?;
        let options = ["-q", "-m0", "-b4096"].map(Path::new);
        run("mkfs.ext4", &[&options, &[&*image][..]].concat())?;
        run("mount", &[Path::new("-oloop"), &image, folder])?;
        let is_mounted = folder.metadata()?.dev() != aside.metadata()?.dev();
        ensure!(is_mounted, "{} is not a mount point", folder.display());
        let disk = Disk(folder.to_owned());
        run("cp", &[Path::new("-aT"), &aside, folder])?;
        fs::remove_dir_all(&aside)?;
        clusterd::node::accept_folder(folder)?;
        Ok(disk)
    }

    fn fill(&self) -> anyhow::Result<Fault> {
        let path = self.0.join("fill");
        let file = File::create(&path)?;
        let mut length = 0;
        for part in [1 << 20, 1 << 12] {
            while nix::fcntl::posix_fallocate(&file, length, part).is_ok() {
                length += part;
            }
        }
        let free = nix::sys::statvfs::statvfs(&self.0)?.blocks_available();
        ensure!(free < 256, "{free} blocks are still free");
        Ok(Fault::Full(path))
    }

    /// Blocks every write. A separate process thaws the file system when its input closes, even if the test is killed.
    fn freeze(&self) -> anyhow::Result<Fault> {
        let script =
            r#"fsfreeze -f "$0" || exit; trap '' PIPE; echo frozen; read -r _; fsfreeze -u "$0""#;
        let mut holder = Command::new("sh")
            .args(["-c", script])
            .arg(&self.0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let output = holder.stdout.take().context("no output")?;
        let fault = Fault::Frozen(holder);
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        ensure!(line == "frozen\n", "cannot freeze {}", self.0.display());
        Ok(fault)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The cluster's report reads the log afterwards.
        let path = self.0.join("clusterd.log");
        let log = fs::read(&path).unwrap_or_default();
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
        let _ = fs::write(path, log);
    }
}

/// A disk fault, which ends when it is dropped.
enum Fault {
    Full(PathBuf),
    Frozen(Child),
}

impl Drop for Fault {
    fn drop(&mut self) {
        match self {
            Fault::Full(file) => drop(fs::remove_file(file)),
            // Waiting closes the input.
            Fault::Frozen(holder) => drop(holder.wait()),
        }
    }
}
