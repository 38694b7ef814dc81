//! Changes to a site that VMs must survive: a new root certificate, and storage at a new address.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::NodeState;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::{followers, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_rotation_waits_for_a_host_that_is_off() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (leader, followers) = followers(&cluster).await?;
    let (off, at) = (&followers[0], cluster.local.index_of(&followers[0])?);
    cluster.local.kill_node(at);
    wait_state(&cluster, off, NodeState::Lost).await?;

    let key = cluster
        .local
        .recovery_key
        .as_ref()
        .context("recovery key")?;
    let file = cluster.local.plan.folder.join("recovery-key");
    clusterctl::private_file::write(&file, key.expose().as_bytes())?;
    // The access token pins the old root, so only the socket works throughout.
    let socket = cluster
        .local
        .plan
        .folder
        .join(&leader)
        .join("clusterd.sock");
    let socket = socket.to_str().context("socket path")?.to_owned();
    let ctl = async |line: &str| {
        let arguments: Vec<&str> = ["-y", "-s", &socket]
            .into_iter()
            .chain(line.split(' '))
            .collect();
        tests::ctl::run("clusterctl", &arguments).await?.ended(0)
    };
    let rotate = format!(
        "cluster ca rotate --root --recovery-key-file {}",
        file.display()
    );
    let rotated = ctl(&rotate).await?;
    ensure!(
        rotated.err.contains(&format!("waits for {off}")),
        "{rotated:?}"
    );
    // A VM's start takes longer than the rotation's next step would.
    ctl("vm create db --self-check --memory 64 --disk vol-a:8MiB").await?;

    cluster.local.start_node(at)?;
    wait_until("the end of the rotation", async || {
        let shown = ctl("cluster ca show -o json").await?.json()?;
        let roots = shown["roots"].as_array().context("roots")?;
        Ok((roots.len() == 1).then_some(()))
    })
    .await?;
    ctl(&format!("migrate db --to {off}")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_follows_its_files_to_a_new_address() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let [old, new, empty] = ["old", "new", "empty"].map(|name| folder.path().join(name));
    for directory in [&old, &empty] {
        std::fs::create_dir(directory)?;
    }
    let set = |to: &std::path::Path| format!("volume set local --url dir:{}", to.display());
    let add = format!("volume add local dir:{} --nodes n1", old.display());
    cluster.does(&add).await?;
    let vm = TestVm {
        volume: "local".into(),
        ..TestVm::small("db")
    };
    cluster.create(&vm).await?;
    cluster.wait_progress("db").await?;
    cluster.does("vm backup db --to-volume vol-a").await?;
    cluster.refuses(&set(&old), "in use by db").await?;
    cluster.stop("db").await?;

    cluster
        .does("vm create archive --self-check --memory 32 --disk local:4MiB --no-start")
        .await?;
    let kept = cluster.vm("archive").await?.disks[0].path.clone();
    cluster.does("-y vm delete archive --keep-disks").await?;

    std::fs::rename(&old, &new)?;
    std::fs::remove_file(new.join(&kept))?;
    cluster.refuses(&set(&empty), "is not volume local").await?;
    let nfs = format!("volume set local --url {}", cluster.local.volume_url());
    cluster.refuses(&nfs, "another kind of storage").await?;
    let disk = new.join(&cluster.vm("db").await?.disks[0].path);
    let aside = folder.path().join("aside");
    std::fs::rename(&disk, &aside)?;
    cluster.refuses(&set(&new), "finish the copy").await?;
    std::fs::rename(&aside, &disk)?;
    let lacks = format!("such as {kept};");
    cluster
        .refuses(&format!("-y {}", set(&new)), &lacks)
        .await?;
    let abandon = format!("{} --abandon-missing-files", set(&new));
    cluster.does(&abandon).await?;

    cluster.start_vm("db").await?;
    cluster.wait_progress("db").await?;
    let backup = cluster.does("vm backup db --to-volume vol-a").await?;
    ensure!(backup.contains("full"), "{backup}");
    cluster.no_loss("db")
}
