//! Volumes whose storage ignores flushes, as memory does on every host.

use std::process::Stdio;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};

use super::{alert, alert_ends, alerts};

const ALERT: &str = "volume-ignores-flushes";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_flushes_need_a_protected_cache() -> anyhow::Result<()> {
    let Ok(memory) = tempfile::tempdir_in("/dev/shm") else {
        host_util::skip!("fast_flushes_need_a_protected_cache", "needs /dev/shm");
        return Ok(());
    };
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    let [directory, export, lun] = ["directory", "export", "lun"].map(|it| memory.path().join(it));
    std::fs::create_dir(&directory)?;
    std::fs::create_dir(&export)?;
    std::fs::File::create(&lun)?.set_len(1 << 30)?;
    let address = format!("{}:2049", cluster.local.plan.ip(102));
    let _server = tokio::process::Command::new(clusterctl::local::program("storage-broker")?)
        .args([
            "serve-nfs",
            "--listen",
            &address,
            "--export",
            "/nas",
            "--root",
        ])
        .arg(&export)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;

    for (name, url, advice) in [
        ("local", format!("dir:{}", directory.display()), "drives"),
        (
            "nas",
            format!("nfs://{address}/nas?mountport=2049&tls=off"),
            "Synology",
        ),
        ("san", format!("lun:{}", lun.display()), "drives"),
    ] {
        // A busy host can delay every flush of one test, which then passes.
        let add = ["volume", "add", name, &url, "--protected-cache=false"];
        wait_until(&format!("the refusal of {name}"), async || {
            let output = cluster.ctl(&add).await?;
            if output.code == 0 {
                cluster.does(&format!("-y volume remove {name}")).await?;
            }
            Ok(output
                .refuses_with(&[advice, "--protected-cache"])
                .then_some(()))
        })
        .await?;

        let check = format!("volume check {name}");
        cluster
            .does(&format!("volume add {name} {url} --protected-cache"))
            .await?;
        cluster.does(&check).await?;
        ensure!(alerts(&cluster, ALERT).await?.is_empty());

        // The volume now resembles one that an earlier release added.
        let declare = format!("volume set {name} --protected-cache");
        cluster.does(&format!("{declare}=false")).await?;
        wait_until("a failed test", async || {
            Ok(cluster
                .does(&check)
                .await?
                .contains("too fast")
                .then_some(()))
        })
        .await?;
        let text = alert(&cluster, ALERT).await?;
        ensure!(text.contains(&declare), "{text}");
        cluster.does(&declare).await?;
        alert_ends(&cluster, ALERT).await?;
    }
    for folder in [directory, export] {
        let mut files = std::fs::read_dir(folder)?.flatten();
        ensure!(!files.any(|it| it.file_name().to_string_lossy().contains("flush-test")));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_host_declares_its_cache() -> anyhow::Result<()> {
    let Ok(memory) = tempfile::tempdir_in("/dev/shm") else {
        host_util::skip!("a_standalone_host_declares_its_cache", "needs /dev/shm");
        return Ok(());
    };
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.local.kill_node(0);
    std::fs::remove_dir_all(&cluster.local.nodes[0].folder)?;
    cluster.local.start_node(0)?;
    cluster.local.connect_socket(0).await?;

    let directory = memory.path().display();
    let init = format!("cluster init host --loopback --standalone {directory} --protected-cache");
    let init: Vec<&str> = init.split(' ').collect();
    cluster.ctl_at("n1", &init).await?.ended(0)?;
    let check = cluster.ctl_at("n1", &["volume", "check", "local"]).await?;
    let report = check.ended(0)?.out;
    ensure!(!report.contains("too fast"), "{report}");
    Ok(())
}
