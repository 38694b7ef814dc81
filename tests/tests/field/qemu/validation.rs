//! `cluster validate` passes on a healthy cluster, finds faults, and leaves nothing behind.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationListRequest, MigrationState, MigrationView, OperationUploadRequest};
use serde_json::Value;
use tests::cluster::{Leases, Setup, TestCluster};
use tokio::process::Child;

use super::hosts::install_qemu;
use crate::operations::json;

async fn start(test: &str, setup: Setup) -> anyhow::Result<Option<TestCluster>> {
    if !tests::all_or_skip(test) {
        return Ok(None);
    }
    TestCluster::start(setup).await.map(Some)
}

fn spawn(cluster: &TestCluster, options: &str) -> anyhow::Result<Child> {
    let line = format!("cluster validate -o json --timeout 2m --memory 32 {options}");
    cluster.ctl_open(&line.split_whitespace().collect::<Vec<_>>())
}

async fn report_of(child: Child, exit_code: i32) -> anyhow::Result<Value> {
    let output = child.wait_with_output().await?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let problems: Vec<_> = list(&report["checks"])
        .filter(|it| it["state"] != "ok")
        .collect();
    let is_guest_failure = |check: &&Value| {
        let name = check["name"].as_str().unwrap_or_default();
        name.starts_with("guest ") && check["state"] == "failed"
    };
    ensure!(
        exit_code != 0 || !problems.iter().any(is_guest_failure),
        "{problems:#?}"
    );
    ensure!(
        output.status.code() == Some(exit_code),
        "{}: {problems:#?}",
        output.status
    );
    ensure!(problems.iter().all(|it| it["fix"] != ""), "{problems:#?}");
    Ok(report)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The subjects of the checks with that name and state.
fn subjects<'r>(report: &'r Value, name: &str, state: &str) -> Vec<&'r str> {
    let checks = list(&report["checks"]).filter(|it| it["name"] == name && it["state"] == state);
    checks.filter_map(|it| it["subject"].as_str()).collect()
}

async fn active_migration(cluster: &TestCluster) -> anyhow::Result<MigrationView> {
    let find = async || {
        let reply = cluster
            .api()
            .await?
            .api
            .migration_list(MigrationListRequest::default())
            .await?;
        Ok(reply
            .into_inner()
            .migrations
            .into_iter()
            .find(|it| it.state() == MigrationState::Active))
    };
    wait_until("the test VM's migration", find).await
}

/// Waits until only this many VMs and disk files exist.
async fn cleaned_up(cluster: &TestCluster, count: usize) -> anyhow::Result<()> {
    let is_clean = async || {
        let vms = list(&json(cluster, "vm list").await?).count();
        Ok((vms == count && crate::files(cluster)?.len() == count).then_some(()))
    };
    wait_until("the cleanup", is_clean).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn concurrent_validations_spare_other_vms() -> anyhow::Result<()> {
    let Some(cluster) = start(
        "concurrent_validations_spare_other_vms",
        Setup::new(3, Leases::Short),
    )
    .await?
    else {
        return Ok(());
    };
    // A boot sector that halts forever.
    let mut sector = vec![0; 1 << 20];
    sector[..3].copy_from_slice(&[0xf4, 0xeb, 0xfd]);
    sector[510..512].copy_from_slice(&[0x55, 0xaa]);
    let folder = tempfile::tempdir()?;
    let image = folder.path().join("idle.img");
    std::fs::write(&image, sector)?;
    let users = "validate-00000000";
    cluster
        .does(&format!(
            "vm create {users} --firmware bios --memory 32 --disk vol-a:1MiB"
        ))
        .await?;
    let before = cluster.wait_running(users).await?;

    let options = format!(
        "--node n2 --node n3 --firmware bios --boot-wait 1 --image {}",
        image.display()
    );
    let (built_in, own) = (spawn(&cluster, "")?, spawn(&cluster, &options)?);
    let (report, own) = tokio::try_join!(report_of(built_in, 0), report_of(own, 0))?;
    let route = [
        "n1",
        "n1 → n2",
        "n2 → n3",
        "n3 → n1",
        "n1 → n3",
        "n3 → n2",
        "n2 → n1",
    ];
    for check in ["guest memory", "guest disk", "guest timers", "guest clock"] {
        assert_eq!(subjects(&report, check, "ok"), route);
        assert!(subjects(&own, check, "ok").is_empty());
    }
    assert_eq!(subjects(&own, "image", "warning"), ["cluster"]);
    assert_eq!(subjects(&own, "link", "ok"), ["n2 → n3", "n3 → n2"]);
    for migration in list(&report["migrations"]) {
        let figures = ["sent_bytes", "rate_bytes_s", "downtime_us"];
        ensure!(
            figures.iter().all(|it| migration[it].as_u64() > Some(0)),
            "{migration}"
        );
    }
    assert!(list(&report["volumes"][0]["fence_test"]).count() > 3);
    let model = Some(&*before.qemu_cpu).filter(|it| !it.is_empty());
    assert_eq!(report["guests"][0]["cpu_model"], model.unwrap_or("max"));
    cleaned_up(&cluster, 1).await?;
    let after = cluster.vm(users).await?;
    assert_eq!(
        (after.token, after.monitor_pid),
        (before.token, before.monitor_pid)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn interrupted_validation_is_cleaned_up() -> anyhow::Result<()> {
    let Some(mut cluster) = start(
        "interrupted_validation_is_cleaned_up",
        Setup::new(3, Leases::Short),
    )
    .await?
    else {
        return Ok(());
    };
    cluster.arm("n1", "agent.before_send=hold")?;
    let mut client = spawn(&cluster, "--cleanup-after 10")?;
    active_migration(&cluster).await?;
    client.kill().await?;
    cluster.local.kill_node(0);
    cleaned_up(&cluster, 0).await?;

    cluster.does("-y drain n3").await?;
    let report = report_of(spawn(&cluster, "")?, 1).await?;
    assert_eq!(subjects(&report, "node", "failed"), ["n1"]);
    assert_eq!(subjects(&report, "test VM", "skipped"), ["n1", "n3"]);
    assert_eq!(subjects(&report, "guest memory", "ok"), ["n2"]);
    assert_eq!(subjects(&report, "migration", "warning"), ["cluster"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validation_detects_injected_faults() -> anyhow::Result<()> {
    let Some(cluster) = start("lost_writes", Setup::nodes(2)).await? else {
        return Ok(());
    };
    cluster.arm("n1", "agent.before_send=hold")?;
    let client = spawn(&cluster, "")?;
    active_migration(&cluster).await?;
    // Repeating the upload of the test VM's disk is harmless.
    let operations = json(&cluster, "operation list").await?;
    let repeated = OperationUploadRequest {
        id: operations[0]["id"].as_str().context("an operation")?.into(),
        ..OperationUploadRequest::default()
    };
    let mut api = cluster.api().await?.operations;
    api.operation_upload(futures::stream::iter([repeated]))
        .await?;
    let disk = crate::files(&cluster)?
        .pop()
        .context("the test VM has no disk")?;
    let mut disk = std::fs::File::options().write(true).open(disk)?;
    std::io::Write::write_all(&mut disk, &[0; 64 << 10])?;
    cluster.arm("n1", "")?;
    let report = report_of(client, 1).await?;
    assert_eq!(subjects(&report, "guest disk", "failed"), ["n1 → n2"]);

    cluster.arm("n1", "source.setup=error")?;
    let report = report_of(spawn(&cluster, "")?, 1).await?;
    assert_eq!(subjects(&report, "migration", "failed"), ["n1 → n2"]);
    assert!(list(&report["nodes"]).all(|it| it["ran_guest"] == true));
    cleaned_up(&cluster, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn validation_reports_what_it_skips() -> anyhow::Result<()> {
    let Some(mut cluster) = start("a_validation_says", Setup::new(2, Leases::Short)).await? else {
        return Ok(());
    };
    let server = cluster.local.nodes[0].address.to_string();
    for rights in ["viewer", "operator --tag shop"] {
        let token = json(&cluster, &format!("token create ann --role {rights}")).await?;
        let variables = [
            ("CLUSTERCTL_SERVER", &*server),
            (
                "CLUSTERCTL_TOKEN",
                token["token"].as_str().context("a token")?,
            ),
        ];
        tests::ctl::run_with("clusterctl", &["cluster", "validate"], &variables)
            .await?
            .ended(4)?;
    }
    cluster
        .refuses("cluster validate --node n9", "no node n9")
        .await?;
    let full = cluster
        .ctl(&["cluster", "validate", "--memory", "4GiB"])
        .await?
        .ended(5)?;
    ensure!(full.out.contains("fix: free some capacity"), "{full:?}");

    cluster.does("-y volume remove vol-a").await?;
    let report = report_of(spawn(&cluster, "")?, 5).await?;
    assert_eq!(subjects(&report, "test VM", "skipped"), ["n1", "n2"]);
    let folders = [("n1", tempfile::tempdir()?), ("n2", tempfile::tempdir()?)];
    for (node, folder) in &folders {
        let url = format!("dir:{}", folder.path().display());
        cluster
            .ctl_at(
                node,
                &[
                    "volume",
                    "add",
                    &format!("local-{node}"),
                    &url,
                    "--nodes",
                    node,
                ],
            )
            .await?
            .ended(0)?;
    }
    let report = report_of(spawn(&cluster, "")?, 0).await?;
    assert_eq!(
        subjects(&report, "guest disk", "ok"),
        ["n1", "n1 → n2", "n2 → n1"]
    );

    install_qemu(&mut cluster, "n2", ("/nowhere/qemu", "auto"), "").await?;
    let report = report_of(spawn(&cluster, "--node n2")?, 1).await?;
    assert_eq!(subjects(&report, "test VM", "failed"), ["n2"]);
    Ok(())
}
