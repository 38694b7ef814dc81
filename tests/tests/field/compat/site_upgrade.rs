//! Upgrades a site that uses every kind of volume and a paired cluster, and then uses this build on its VMs.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::Value;
use tests::availability::{MixedSite, isolated};
use tests::cluster::TestCluster;
use tests::ctl;

use super::command_line::Programs;

/// Each volume has a full disk and a linked one: g1 to g4, and g5 to g8.
const GUESTS: usize = 8;
const PASSWORD: &str = "correct-horse-battery";

#[test]
#[ignore = "needs QEMU, Samba, Ceph and the programs of a release: cargo xtask upgrade"]
fn a_site_keeps_its_guests_teams_and_replicas() -> anyhow::Result<()> {
    if let Some(why) = MixedSite::missing() {
        host_util::skip!("site_upgrade", "{why}");
        return Ok(());
    }
    let old = std::env::var_os("BATON_OLD_PROGRAMS").context("BATON_OLD_PROGRAMS is not set")?;
    let (old, new) = (PathBuf::from(old), Programs::current()?.0);
    isolated(async || {
        let mut site = MixedSite::start(&old).await?;
        let ended = scenario(&mut site, &old, &new).await;
        site.explain(ended).await
    })
}

async fn scenario(site: &mut MixedSite, old: &Path, new: &Path) -> anyhow::Result<()> {
    let backups = populate(site).await?;
    upgrade(site, old, new).await?;

    println!("the old client, with the old monitors");
    site.use_client(old);
    sign_in(site.cluster(), old).await?;
    each_guest(site, "vm snapshot create {vm} upgraded").await?;
    each_guest(site, "vm backup {vm} --to-volume vol-a").await?;
    run(
        site,
        &[
            "status",
            "vm list",
            "volume list",
            "node list",
            "user list",
            "remote list",
        ],
    )
    .await?;

    site.use_client(new);
    use_stored_data(site, &backups).await?;
    each_guest(site, "-y vm snapshot delete {vm} old").await?;

    println!("the old client, with new monitors");
    site.use_client(old);
    run(
        site,
        &["-y drain n1", "uncordon n1", "-y drain n2", "uncordon n2"],
    )
    .await?;
    site.use_client(new);
    use_features_that_restart_guests(site).await
}

/// Uses the old release's features, and returns the name of each guest's backup.
///
/// At shorter intervals, the schedules and replicas alone saturate two cores, and cutovers time out.
async fn populate(site: &mut MixedSite) -> anyhow::Result<Vec<String>> {
    site.import_images().await?;
    for options in ["--tag prod", "--linked --tag shop"] {
        for volume in MixedSite::VOLUMES {
            site.add_guest(volume, options).await?;
        }
    }
    site.wait_writes().await?;
    each_guest(site, "vm snapshot create {vm} old").await?;
    let mut backups = Vec::new();
    for output in each_guest(site, "-o json vm backup {vm} --to-volume vol-a").await? {
        let backup: Value = serde_json::from_str(&output)?;
        backups.push(backup["name"].as_str().context("no name")?.to_owned());
    }
    let password = site.cluster().local.plan.folder.join("user-password");
    std::fs::write(&password, PASSWORD)?;
    let password = format!("--password-file {}", password.display());
    run(
        site,
        &[
            "backup schedule set often --tag prod --to-volume vol-a --every 3m --keep-last 2",
            "vm snapshot schedule set often --tag shop --every 3m --keep-last 2",
            &format!("user add bob --role operator --tag shop {password}"),
            "quota set shop --max-vcpus 8",
            "cluster set balance_auto=false",
            "team set shop --network prod --volume nfs,smb,rbd,lun",
            "network update prod --guards mac",
            "backup schedule update often --all-vms --compress --time-zone Europe/Berlin",
            "replica create --tag prod --tag shop --to-cluster west --to-volume vol-a --every 90s",
        ],
    )
    .await?;
    Ok(backups)
}

/// Follows docs/how-to/upgrade.md, with a rollback of the first host.
async fn upgrade(site: &mut MixedSite, old: &Path, new: &Path) -> anyhow::Result<()> {
    install(site, MixedSite::PEER, new).await?;
    // Until then, a deletion could not keep the points.
    let has_point = |view: &proto::admin::ReplicaView| !view.points.is_empty();
    site.peer.replica_when("g1", "a point", has_point).await?;
    site.peer
        .refuses("-y replica delete g1", "upgrade finalize")
        .await?;
    site.peer.does("-y cluster upgrade finalize").await?;
    install(site, "n2", new).await?;
    // The new monitors take disks and snapshots over from old ones. The old daemon then adopts them.
    for vm in ["g1", "g6", "g3", "g8"] {
        migrate(site, vm, "n1").await?;
        migrate(site, vm, "n2").await?;
    }
    install(site, "n2", old).await?;
    for vm in ["g1", "g6", "g3", "g8"] {
        migrate(site, vm, "n3").await?;
    }
    for node in ["n1", "n2", "n3"] {
        install(site, node, new).await?;
    }
    site.use_client(new);
    run(site, &["-y cluster upgrade finalize"]).await
}

/// Uses this build on what the old release has stored, without a restart of a guest.
async fn use_stored_data(site: &mut MixedSite, backups: &[String]) -> anyhow::Result<()> {
    run(
        site,
        &[
            "volume set nfs --served-by n3",
            "volume set nfs --external",
            "node cordon n3",
            "uncordon n3",
            "cluster silence --for 1h",
            "cluster silence --end",
        ],
    )
    .await?;
    for (number, backup) in (1..).zip(backups) {
        let vm = format!("g{number}");
        let is_current = |view: &proto::admin::ReplicaView| view.state == "current";
        site.peer.replica_when(&vm, "a point", is_current).await?;
        let volume = MixedSite::VOLUMES[number % MixedSite::VOLUMES.len()];
        let restore = format!("--name copy --to-volume {volume} --no-start");
        for line in [
            format!("-y backup delete {backup} --volume vol-a"),
            format!("backup trash restore {backup} --volume vol-a"),
            format!("vm restore {backup} --from-volume vol-a {restore}"),
            "-y vm delete copy --purge".to_owned(),
        ] {
            once_accepted(site.cluster(), &line).await?;
        }
    }
    site.peer.does("replica test g4").await?;
    site.peer.does("-y replica test --end").await?;
    guests_have_booted(site, 1).await
}

/// Each boot must find all writes that the guest has flushed since before the upgrade.
async fn use_features_that_restart_guests(site: &mut MixedSite) -> anyhow::Result<()> {
    let switch = "-y replica switch --tag prod --tag shop";
    site.cluster().does(switch).await?;
    guests_have_booted(site, 2).await?;
    once_accepted(&site.peer, switch).await?;
    guests_have_booted(site, 3).await?;
    for line in [
        "-y cluster shutdown",
        "image move os-nfs --volume smb",
        "cluster resume",
    ] {
        once_accepted(site.cluster(), line).await?;
    }
    guests_have_booted(site, 4).await?;
    wait_until("the end of all alerts", async || {
        let status = site
            .cluster()
            .ctl(&["-o", "json", "status"])
            .await?
            .json()?;
        // The old release could not declare a protected cache, so this alert depends on the host's drive.
        let is_expected = |alert: &Value| alert["kind"] == "volume-ignores-flushes";
        let alerts = status["alerts"].as_array();
        ensure!(
            alerts.is_some_and(|it| it.iter().all(is_expected)),
            "{status}"
        );
        Ok(Some(()))
    })
    .await
}

async fn install(site: &mut MixedSite, host: &str, programs: &Path) -> anyhow::Result<()> {
    println!("{host}: installing {}", programs.display());
    site.install(host, programs).await?;
    guests_have_booted(site, 1).await
}

async fn migrate(site: &mut MixedSite, vm: &str, to: &str) -> anyhow::Result<()> {
    if site.cluster().vm(vm).await?.node != to {
        once_accepted(site.cluster(), &format!("migrate {vm} --to {to}")).await?;
    }
    guests_have_booted(site, 1).await
}

/// Signs in as the team's operator, who sees only the team's VMs.
async fn sign_in(cluster: &TestCluster, programs: &Path) -> anyhow::Result<()> {
    let roots = cluster
        .ctl(&["-o", "json", "cluster", "ca", "show"])
        .await?;
    let root = roots.json()?["roots"][0]["sha256"].take();
    let (home, local) = (tempfile::tempdir()?, &cluster.local);
    let login = format!(
        "login {} --user bob --ca-sha256 {} --password-file {}",
        local.nodes[0].address,
        root.as_str().context("no root")?,
        local.plan.folder.join("user-password").display()
    );
    let (client, home) = (programs.join("clusterctl"), home.path().to_string_lossy());
    let as_bob = async |line: &str| {
        let (words, variables) = (
            Vec::from_iter(line.split(' ')),
            [("XDG_CONFIG_HOME", &*home)],
        );
        let output = ctl::run_with(&client.to_string_lossy(), &words, &variables).await?;
        output.ended(0)
    };
    as_bob(&login).await?;
    let listed = as_bob("vm list").await?.out;
    ensure!(listed.contains("g5") && !listed.contains("g1"), "{listed}");
    Ok(())
}

/// Runs a command for each guest, whose name replaces `{vm}`, and returns the outputs.
async fn each_guest(site: &mut MixedSite, line: &str) -> anyhow::Result<Vec<String>> {
    let mut outputs = Vec::new();
    for number in 1..=GUESTS {
        let line = line.replace("{vm}", &format!("g{number}"));
        outputs.push(once_accepted(site.cluster(), &line).await?);
    }
    guests_have_booted(site, 1).await?;
    Ok(outputs)
}

async fn run(site: &mut MixedSite, lines: &[&str]) -> anyhow::Result<()> {
    for line in lines {
        println!("{line}");
        site.cluster().does(line).await?;
    }
    guests_have_booted(site, 1).await
}

/// Runs a command that must succeed. Only a refusal because a schedule or a replica is using the VM is repeated.
async fn once_accepted(cluster: &TestCluster, line: &str) -> anyhow::Result<String> {
    println!("{line}");
    let words = Vec::from_iter(line.split(' '));
    let output = wait_until(line, async || {
        let output = cluster.ctl(&words).await?;
        let is_busy = ["E-BUSY", "is still working on"].map(|it| output.refuses_with(&[it]));
        ensure!(!is_busy.contains(&true), "{output:?}");
        Ok(Some(output))
    });
    Ok(output.await?.ended(0).context(line.to_owned())?.out)
}

async fn guests_have_booted(site: &mut MixedSite, times: usize) -> anyhow::Result<()> {
    let boots = site.wait_writes().await?;
    ensure!(boots == [times; GUESTS], "boots: {boots:?}");
    Ok(())
}
