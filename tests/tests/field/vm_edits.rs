//! Changes to existing VMs: notes, cloud-init data, and commands for several VMs.

use anyhow::{Context, ensure};
use proto::admin::vm_spec::Boot;
use proto::admin::{CloudInit, VmSpec, VmState};
use tests::cluster::{Setup, TestCluster};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

async fn spec(cluster: &TestCluster, vm: &str) -> anyhow::Result<VmSpec> {
    cluster.vm(vm).await?.spec.context("a spec")
}

async fn cloud_init(cluster: &TestCluster) -> anyhow::Result<CloudInit> {
    match spec(cluster, "web").await?.boot {
        Some(Boot::Disk(pc)) => pc.cloud_init.context("cloud-init data"),
        other => anyhow::bail!("web boots {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_are_edited() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    notes_change_while_the_vm_runs_and_return_from_a_backup(&cluster).await?;
    a_cloud_init_edit_keeps_the_rest_and_runs_once_more(&cluster).await?;
    a_command_for_several_vms_continues_after_a_failure(&cluster).await
}

async fn notes_change_while_the_vm_runs_and_return_from_a_backup(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    const NOTES: &str = "- Owner: Zoë\n\tsee: clusterctl vm show db\n";
    let create = "vm create db --self-check --memory 64 --disk vol-a:1MiB --notes first";
    cluster.does(create).await?;
    let set = async |notes: &str| cluster.ctl(&["vm", "set", "db", "--notes", notes]).await;
    set(NOTES).await?.ended(0)?;
    let vm = cluster.vm("db").await?;
    ensure!(vm.state() == VmState::Running && vm.next.is_none());
    let shown = cluster.does("vm show db").await?;
    ensure!(shown.contains("notes        - Owner: Zoë\n"), "{shown}");
    let records = cluster.does("events").await? + &cluster.does("audit --details").await?;
    ensure!(
        records.contains("db: notes") && !records.contains("Zoë"),
        "{records}"
    );
    ensure!(set("\x1b[2J").await?.refuses_with(&["control characters"]));
    ensure!(set(&"x".repeat(8_193)).await?.refuses_with(&["8192"]));

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("db.json");
    let without_notes = VmSpec {
        notes: None,
        priority: Some(7),
        ..spec(cluster, "db").await?
    };
    let document = serde_json::json!({"name": "db", "spec": without_notes});
    std::fs::write(&file, document.to_string())?;
    let apply = format!("-y vm apply -f {}", file.display());
    cluster.does(&apply).await?;
    let applied = spec(cluster, "db").await?;
    ensure!((applied.notes(), applied.priority()) == (NOTES, 7));

    cluster.does("vm backup db --to-volume vol-a").await?;
    set("").await?.ended(0)?;
    ensure!(spec(cluster, "db").await?.notes.is_none());
    let backups = cluster.does("-o json backup list --volume vol-a").await?;
    let backups: serde_json::Value = serde_json::from_str(&backups)?;
    let backup = backups[0]["name"].as_str().context("a backup")?;
    let restore = format!("vm restore {backup} --from-volume vol-a --name old --no-start");
    cluster.does(&restore).await?;
    ensure!(spec(cluster, "old").await?.notes() == NOTES);
    Ok(())
}

async fn a_cloud_init_edit_keeps_the_rest_and_runs_once_more(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    let create = "vm create web --disk vol-a:1MiB --nic x --address 10.0.0.5/24 --no-start";
    let create: Vec<&str> = create.split(' ').chain(["--ssh-key", KEY]).collect();
    cluster.ctl(&create).await?.ended(0)?;
    let created = cloud_init(cluster).await?;
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path().display();
    std::fs::write(&file, "correct horse\n")?;
    let set_password = format!("vm set web --password-file {path}");
    for _ in 0..2 {
        cluster.does(&set_password).await?;
        let edited = cloud_init(cluster).await?;
        let data = &edited.user_data;
        ensure!(data.contains(KEY) && data.contains("$6$") && !data.contains("horse"));
        ensure!(edited.generation() == 1 && edited.network_config == created.network_config);
    }
    cluster.does("vm set web --rerun-cloud-init").await?;
    std::fs::write(&file, "#!/bin/sh\ntrue\n")?;
    let set_script = format!("vm set web --user-data {path}");
    cluster.does(&set_script).await?;
    ensure!(cloud_init(cluster).await?.generation() == 3);
    cluster
        .refuses("vm set web --user ann", "custom user data")
        .await?;
    cluster.does("vm set web --clear-cloud-init").await?;
    ensure!(cloud_init(cluster).await.is_err());
    Ok(())
}

async fn a_command_for_several_vms_continues_after_a_failure(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    for vm in ["a --tag web --protected", "b --tag web", "c"] {
        let create =
            format!("vm create {vm} --self-check --memory 64 --disk vol-a:1MiB --no-start");
        cluster.does(&create).await?;
    }
    let run = async |line: &str| cluster.ctl(&line.split(' ').collect::<Vec<_>>()).await;
    run("vm each --tag web -- delete").await?.ended(2)?;
    run("-y vm each --tag web -- console").await?.ended(2)?;
    run("-y vm each --vm b,typo -- delete").await?.ended(3)?;
    let snapshot = "-y --request-id once vm each --vm a,c --parallel 2 -- snapshot create old";
    cluster.does(snapshot).await?;
    for (vm, count) in [("a", 1), ("b", 0), ("c", 1)] {
        ensure!(cluster.vm(vm).await?.snapshots.len() == count, "{vm}");
    }
    let deleted = run("-y vm each --tag web -- delete").await?.ended(5)?;
    ensure!(deleted.err.contains("1 of 2 VMs failed: a"), "{deleted:?}");
    run("vm show b").await?.ended(3)?;
    cluster.does("vm each --vm a,c -- show").await.map(drop)
}
