//! Disaster recovery: quorum loss, restores from backups, and outdated data directories.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::token::Secret;
use serde_json::json;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::ctl::{self, CommandOutput};

use super::local_users::Workstation;
use super::{check_disk, followers, status};

/// Runs a `clusterd` subcommand on a node's data directory.
pub(super) async fn clusterd_on(
    cluster: &TestCluster,
    node: &str,
    words: &[&str],
) -> anyhow::Result<CommandOutput> {
    let node = &cluster.local.nodes[cluster.local.index_of(node)?];
    let folder = node.folder.display().to_string();
    let on = ["--data-dir", &folder, "--name", &node.name];
    ctl::run("clusterd", &[&on, words].concat()).await
}

/// Kills the other nodes, and recovers `left` as a single-node cluster.
async fn recover_alone(
    cluster: &mut TestCluster,
    left: &str,
    others: &[String],
) -> anyhow::Result<()> {
    let gone = others.join(",");
    let recover = ["recover-from-quorum-loss", "--gone", &gone];
    let runs = clusterd_on(cluster, left, &recover).await?.ended(1)?;
    ensure!(runs.err.contains("stop it first"), "{runs:?}");
    cluster.local.kill_clusterd(cluster.local.index_of(left)?);
    // Recovery is refused while a majority is running.
    let there = clusterd_on(cluster, left, &recover).await?.ended(1)?;
    ensure!(
        there.err.contains(&others[0]) || there.err.contains(&others[1]),
        "{there:?}"
    );
    for node in others {
        cluster.local.kill_node(cluster.local.index_of(node)?);
    }
    let asked = clusterd_on(cluster, left, &recover).await?.ended(1)?;
    let words = asked.err.split("--confirm '").nth(1);
    let words = words
        .and_then(|rest| rest.split('\'').next())
        .context("words to confirm")?;
    let confirmed = [&recover[..], &["--hosts-are-off", "--confirm", words]].concat();
    clusterd_on(cluster, left, &confirmed).await?.ended(0)?;
    cluster.local.start_node(cluster.local.index_of(left)?)?;
    wait_until("the one that is left", async || {
        let output = cluster.ctl_at(left, &["status", "-o", "json"]).await?;
        let alone = output.code == 0 && output.json()?["nodes_all"] == 1;
        Ok(alone.then_some(()))
    })
    .await
}

/// Restarts a node that recovery removed, and waits until it has left the cluster.
async fn wait_evicted(cluster: &mut TestCluster, node: &str) -> anyhow::Result<()> {
    cluster.local.start_node(cluster.local.index_of(node)?)?;
    wait_until("the one that was gone idle", async || {
        let output = cluster.ctl_at(node, &["vm", "list"]).await?;
        Ok(output.refuses_with(&["not in a cluster"]).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_survivor_keeps_the_cluster_state() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (left, others) = followers(&cluster).await?;
    for name in ["first", "second"] {
        let create = [
            "vm",
            "create",
            name,
            "--self-check",
            "--disk",
            "vol-a:1MiB",
            "--no-start",
        ];
        cluster.ctl(&create).await?.ended(0)?;
    }
    recover_alone(&mut cluster, &left, &others).await?;
    for name in ["first", "second"] {
        let show = ["vm", "show", name];
        cluster.ctl_at(&left, &show).await?.ended(0)?;
    }
    // The recovered cluster accepts changes.
    let create = ["vm", "create", "third", "--self-check", "--no-start"];
    cluster.ctl_at(&left, &create).await?.ended(0)?;
    wait_evicted(&mut cluster, &others[0]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_survivor_runs_all_vms() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (left, others) = followers(&cluster).await?;
    for (name, node) in [("here", &left), ("there", &others[0])] {
        cluster.create_on(&TestVm::small(name), Some(node)).await?;
    }
    recover_alone(&mut cluster, &left, &others).await?;
    for name in ["here", "there"] {
        cluster.wait_progress(name).await?;
        cluster.no_loss(name)?;
        ensure!(cluster.vm(name).await?.node == left);
    }
    let status = status(&cluster).await?;
    ensure!(
        status["quorum"] == true && status["nodes_all"] == 1,
        "{status}"
    );
    wait_evicted(&mut cluster, &others[0]).await
}

/// Kills and erases all nodes, and restores the backup on n1.
pub(super) async fn restore(
    cluster: &mut TestCluster,
    backup: &str,
) -> anyhow::Result<CommandOutput> {
    for at in 0..cluster.local.nodes.len() {
        cluster.local.kill_node(at);
        std::fs::remove_dir_all(&cluster.local.nodes[at].folder)?;
    }
    let key = cluster.local.recovery_key.as_ref();
    let key_file = format!("{backup}.key");
    let key = key.context("a recovery key")?.expose();
    clusterctl::private_file::write(Path::new(&key_file), key.as_bytes())?;
    cluster.local.start_node(0)?;
    cluster.local.connect_socket(0).await?;
    let restore = ["-y", "cluster", "backup", "restore", backup];
    let with = ["--hosts-are-off", "--recovery-key-file", &key_file];
    let restore = [&restore[..], &with].concat();
    let restored = cluster.ctl_at("n1", &restore).await?.ended(0)?;
    cluster.refuses("status", "E-TOKEN").await?;
    let create = ["token", "create", "admin", "--role", "admin"];
    let token = cluster.ctl_at("n1", &create).await?.ended(0)?.out;
    cluster.local.access_token = Some(proto::token::Secret::from_text(token.trim()));
    Ok(restored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_returns_to_the_backed_up_state() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(2)).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    let early = [
        "vm",
        "create",
        "early",
        "--self-check",
        "--disk",
        "vol-a:1MiB",
        "--no-start",
    ];
    cluster.ctl(&early).await?.ended(0)?;
    let ann = Workstation::of_ann(&cluster, "n1").await?;
    let create = ["cluster", "backup", "create", "--to", &backup];
    cluster.ctl(&create).await?.ended(0)?;
    cluster
        .ctl(&["cluster", "backup", "verify", &backup])
        .await?
        .ended(0)?;
    let late = ["vm", "create", "late", "--self-check", "--no-start"];
    cluster.ctl(&late).await?.ended(0)?;
    restore(&mut cluster, &backup).await?;
    cluster.ctl(&["vm", "show", "early"]).await?.ended(0)?;
    cluster.ctl(&["vm", "show", "late"]).await?.ended(3)?;
    // The user may have been removed since the backup, which also has her password.
    ensure!(std::fs::metadata(&backup)?.permissions().mode() & 0o777 == 0o600);
    for line in ["vm list", "login --password-file ~/plain"] {
        ensure!(ann.ctl(line).await?.code != 0, "{line}");
    }
    cluster.does("user set ann --enabled").await?;
    ann.ctl("login --password-file ~/plain").await?.ended(0)?;
    // New nodes can join the restored cluster.
    let status = status(&cluster).await?;
    ensure!(
        status["nodes_all"] == 1 && status["quorum"] == true,
        "{status}"
    );
    cluster.ctl(&["node", "add", "n2"]).await?.ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_runs_its_vms() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(2)).await?;
    cluster.create(&TestVm::small("early")).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    let create = ["cluster", "backup", "create", "--to", &backup];
    cluster.ctl(&create).await?.ended(0)?;
    let late = cluster.create(&TestVm::small("late")).await?.id;
    // The migration gives the disk a fencing token that is newer than the backup.
    let to = match cluster.vm("early").await?.node.as_str() {
        "n1" => "n2",
        _ => "n1",
    };
    cluster.migrate("early", to).await?;
    let output = restore(&mut cluster, &backup).await?;
    ensure!(output.out.contains("1 VM"), "{output:?}");
    wait_until("a question whose its disk is", async || {
        let held = cluster.vm("early").await?.held;
        Ok(held.contains("--accept-disks").then_some(()))
    })
    .await?;
    let accept = ["vm", "set", "early", "--accept-disks"];
    cluster.ctl(&accept).await?.ended(0)?;
    // The VM can use its disk again.
    cluster.wait_progress("early").await?;
    cluster.no_loss("early")?;
    cluster.ctl(&["vm", "show", "late"]).await?.ended(3)?;
    let orphans = ["volume", "files", "vol-a", "--unused"];
    let output = cluster.ctl(&orphans).await?.ended(0)?;
    ensure!(output.out.contains("late.raw"), "{output:?}");
    cluster
        .ctl(&["volume", "retain", "vol-a", "late.raw"])
        .await?
        .ended(0)?;
    check_disk(&cluster, "late.raw", late, "late")?;
    let again = [
        "vm",
        "create",
        "late",
        "--self-check",
        "--disk",
        "vol-a:existing:late.raw",
    ];
    cluster.ctl(&again).await?.ended(0)?;
    cluster.wait_running("late").await?;
    Ok(())
}

/// Kills and erases all nodes, and creates a cluster on n1 that takes over the volume without a backup.
async fn start_successor(cluster: &mut TestCluster) -> anyhow::Result<()> {
    let url = cluster.local.volume_url();
    start_successor_on(cluster, url).await
}

/// Like [`start_successor`], for any volume, which becomes `vol-a`.
pub(super) async fn start_successor_on(
    cluster: &mut TestCluster,
    url: String,
) -> anyhow::Result<()> {
    start_successor_with(cluster, url, "").await
}

/// Like [`start_successor_on`], for a volume that needs credentials.
pub(super) async fn start_successor_with(
    cluster: &mut TestCluster,
    url: String,
    credentials: &str,
) -> anyhow::Result<()> {
    let location = Vec::from_iter(
        [url.as_str()]
            .into_iter()
            .chain(credentials.split_whitespace()),
    );
    for at in 0..cluster.local.nodes.len() {
        cluster.local.kill_node(at);
        // A restore has already removed all nodes but the first.
        if cluster.local.nodes[at].folder.exists() {
            std::fs::remove_dir_all(&cluster.local.nodes[at].folder)?;
        }
    }
    cluster.local.start_node(0)?;
    cluster.local.connect_socket(0).await?;
    let init = ["cluster", "init", "next", "--loopback", "--takes-over"];
    let unasked = [&init[..], &[url.as_str()]].concat();
    let unasked = cluster.ctl_at("n1", &unasked).await?;
    ensure!(unasked.refuses_with(&["E-CONFIRM"]), "{unasked:?}");
    let folder = tempfile::tempdir()?;
    let strange = format!("dir:{}", folder.path().display());
    let strange = [&["-y"][..], &init[..], &[strange.as_str()]].concat();
    let strange = cluster.ctl_at("n1", &strange).await?;
    ensure!(
        strange.refuses_with(&["never belonged to a cluster"]),
        "{strange:?}"
    );
    let init = [&["-y", "-o", "json"][..], &init[..], &location].concat();
    let made = cluster.ctl_at("n1", &init).await?.ended(0)?.json()?;
    let token = made["access_token"].as_str().context("an access token")?;
    cluster.local.access_token = Some(Secret::from_text(token));
    cluster
        .ctl(&[&["volume", "add", "vol-a"][..], &location].concat())
        .await?
        .ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_takes_over_the_volume() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let before = status(&cluster).await?;
    start_successor(&mut cluster).await?;
    let after = status(&cluster).await?;
    ensure!(after["cluster_id"] == before["cluster_id"], "{after}");
    ensure!(
        after["name"] == "next" && after["nodes_all"] == 1,
        "{after}"
    );
    // The new cluster skips every token that the old one may have issued.
    let last = after["token_last"].as_u64().context("the last token")?;
    ensure!(last > 1 << 20, "{after}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_runs_the_old_vms() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let id = cluster.create(&TestVm::small("first")).await?.id;
    start_successor(&mut cluster).await?;
    let scan = [
        "-y",
        "cluster",
        "recover",
        "--scan",
        "vol-a",
        "--self-check",
    ];
    cluster.ctl(&scan).await?.ended(0)?;
    check_disk(&cluster, "first.raw", id, "first")?;
    cluster.ctl(&["vm", "start", "first"]).await?.ended(0)?;
    cluster.wait_running("first").await?;
    Ok(())
}

fn copy_folder(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status()?;
    ensure!(
        copied.success(),
        "cp -a {} {}",
        from.display(),
        to.display()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_data_directory_cannot_vote() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let (leader, others) = followers(&cluster).await?;
    let [behind, old] = &others[..] else {
        anyhow::bail!("three nodes, not {others:?}")
    };
    let at = |node: &str| cluster.local.index_of(node);
    let (leader_at, behind_at, old_at) = (at(&leader)?, at(behind)?, at(old)?);
    let folder = cluster.local.nodes[old_at].folder.clone();
    let copy = folder.with_extension("copy");
    cluster.local.kill_node(old_at);
    copy_folder(&folder, &copy)?;
    cluster.local.start_node(old_at)?;
    wait_until("the restarted node's quorum", async || {
        Ok((cluster.ctl_at(old, &["vm", "list"]).await?.code == 0).then_some(()))
    })
    .await?;
    // Two of three nodes commit entries, and then one of the two is rolled back.
    cluster.local.kill_node(behind_at);
    for number in 0..5 {
        let name = format!("vm-{number}");
        cluster
            .ctl(&["vm", "create", &name, "--self-check", "--no-start"])
            .await?
            .ended(0)?;
    }
    cluster.local.kill_node(old_at);
    std::fs::remove_dir_all(&folder)?;
    copy_folder(&copy, &folder)?;
    cluster.local.kill_node(leader_at);
    cluster.local.start_node(behind_at)?;
    cluster.local.start_node(old_at)?;
    let log = folder.join("clusterd.log");
    wait_until("the refusal", async || {
        let output = std::fs::read_to_string(&log)?;
        Ok(output.contains("may be an outdated copy").then_some(()))
    })
    .await?;
    cluster.local.nodes[old_at].pid = 0;
    cluster.local.start_node(leader_at)?;
    for number in 0..5 {
        let name = format!("vm-{number}");
        wait_until(&name, async || {
            Ok((cluster.ctl(&["vm", "show", &name]).await?.code == 0).then_some(()))
        })
        .await?;
    }
    clusterd_on(&cluster, old, &["begin-anew"])
        .await?
        .ended(0)?;
    cluster.local.start_node(old_at)?;
    cluster.local.connect_socket(old_at).await?;
    let idle = cluster.ctl_at(old, &["vm", "list"]).await?;
    ensure!(idle.refuses_with(&["not in a cluster"]), "{idle:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_on_a_volume_outlives_all_hosts() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let early = ["vm", "create", "early", "--self-check", "--no-start"];
    cluster.ctl(&early).await?.ended(0)?;
    let onto = ["cluster", "set", "backup_volume=vol-a"];
    cluster.ctl(&onto).await?.ended(0)?;
    let create = ["cluster", "backup", "create", "-o", "json"];
    let written = cluster.ctl(&create).await?.ended(0)?.json()?;
    ensure!(written["volume"] == "vol-a", "{written}");
    let name = written["name"].as_str().context("a name")?;
    let files = ["volume", "files", "vol-a", "--unused", "-o", "json"];
    let files = cluster.ctl(&files).await?.ended(0)?;
    ensure!(!files.out.contains("backup"), "it is no disk: {files:?}");

    let url = cluster.local.volume_url();
    let listed = ctl::run("storage-broker", &["backups", &url]).await?;
    ensure!(listed.ended(0)?.out.contains(name), "{url}");
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("lab.backup").display().to_string();
    let get = ["backups", &url, "--get", name, "--to", &file];
    ctl::run("storage-broker", &get).await?.ended(0)?;
    restore(&mut cluster, &file).await?;
    cluster.ctl(&["vm", "show", "early"]).await?.ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_recovers_vms_newer_than_the_backup() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    let create = ["cluster", "backup", "create", "--to", &backup];
    cluster.ctl(&create).await?.ended(0)?;
    let names = ["first", "second"];
    let mut ids = Vec::new();
    for name in names {
        ids.push(cluster.create(&TestVm::small(name)).await?.id);
    }
    restore(&mut cluster, &backup).await?;
    let scan = ["-y", "cluster", "recover", "--scan", "vol-a"];
    let scan = [&scan[..], &["--self-check", "-o", "json"]].concat();
    let made = cluster.ctl(&scan).await?.ended(0)?.json()?;
    ensure!(made["made"] == json!(names), "{made}");
    // Check the flushed blocks before a guest overwrites them.
    for (name, id) in names.into_iter().zip(ids) {
        check_disk(&cluster, &format!("{name}.raw"), id, name)?;
        cluster.ctl(&["vm", "start", name]).await?.ended(0)?;
        cluster.wait_running(name).await?;
    }
    let again = cluster.ctl(&scan).await?.ended(0)?.json()?;
    ensure!(again["made"] == json!([]), "they have owners: {again}");
    Ok(())
}

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::default()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_a_later_disk_size() -> anyhow::Result<()> {
    let mut cluster = one_node().await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    cluster
        .does("vm create db --self-check --memory 32 --disk vol-a:4MiB --disk vol-a:8MiB")
        .await?;
    cluster
        .does(&format!("cluster backup create --to {backup}"))
        .await?;
    cluster.does("vm resize db 32MiB --disk 1").await?;
    restore(&mut cluster, &backup).await?;
    ensure!(cluster.wait_running("db").await?.disks[1].size_bytes == 32 << 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_uses_the_stored_vm_definition() -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let mut cluster = one_node().await?;
    let folder = tempfile::tempdir()?;
    let path = folder.path().display();
    std::fs::create_dir(format!("{path}/v"))?;
    cluster
        .does(&format!("cluster backup create --to {path}/empty.backup"))
        .await?;
    cluster
        .does(&format!("volume add before dir:{path}/v --nodes n1"))
        .await?;
    cluster
        .does("vm create old --self-check --memory 48 --disk before:4MiB --disk vol-a:8MiB")
        .await?;
    cluster.stop("old").await?;
    cluster.does("vm set old --cpu 2 --add-tag red").await?;
    cluster.does("vm rename old db").await?;
    let mut spec = cluster.vm("db").await?.spec.context("a spec")?;
    let file = format!(".baton-vms/{}.json", spec.uuid());
    let files = [
        cluster.local.nfs_root().join(&file),
        folder.path().join("v").join(&file),
    ];
    let is_current =
        |file: &_| std::fs::read_to_string(file).is_ok_and(|json| json.contains(r#""name": "db""#));
    wait_until("the definitions", async || {
        Ok(files.iter().all(is_current).then_some(()))
    })
    .await?;
    ensure!(std::fs::metadata(&files[0])?.permissions().mode() & 0o077 == 0);

    restore(&mut cluster, &format!("{path}/empty.backup")).await?;
    let scan = "-y cluster recover --scan vol-a";
    let incomplete = cluster.ctl(&scan.split(' ').collect::<Vec<_>>()).await?;
    ensure!(
        incomplete.code != 0 && incomplete.out.contains("former volume before"),
        "{incomplete:?}"
    );
    cluster
        .does(&format!("volume add after dir:{path}/v --nodes n1"))
        .await?;
    cluster.does(scan).await?;
    spec.disks[0].volume = "after".into();
    ensure!(cluster.vm("db").await?.spec == Some(spec));

    cluster.does("-y vm delete db").await?;
    let are_gone = async || Ok(files.iter().all(|file| !file.exists()).then_some(()));
    wait_until("the definitions to be removed", are_gone).await
}
