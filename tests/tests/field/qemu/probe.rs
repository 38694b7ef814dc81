//! Runs the boot sector of `probe.s`, and sends it commands.

use std::time::Duration;

use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};
use tests::counter;
use tests::linux::Terminal;

use super::VM;

/// The firmware discards input, so a greeting is repeated this often.
const GREET_AGAIN: Duration = Duration::from_millis(500);

/// Starts a cluster with the probe on n1. Returns `None` if the test must be skipped.
pub(super) async fn start(test: &str, accelerator: &str) -> anyhow::Result<Option<TestCluster>> {
    if !counter::has_qemu() {
        host_util::skip!(test, "no QEMU; .ci/packages installs it");
        return Ok(None);
    }
    let cluster = TestCluster::start(Setup {
        environment: [("BATON_QEMU_ACCEL".into(), accelerator.into())].into(),
        ..Setup::nodes(2)
    })
    .await?;
    let folder = tempfile::tempdir()?;
    let image = counter::boot_disk(folder.path(), include_str!("probe.s"))?;
    for command in [
        "cluster set balance_auto=false",
        &format!("image import {} --name probe", image.display()),
        "vm create pc --firmware bios --memory 64 --disk vol-a:1MiB:probe --no-start",
        "vm start pc --on n1",
    ] {
        cluster.does(command).await?;
    }
    Ok(Some(cluster))
}

/// Waits until the probe reads its console, and types `command`. Returns the console, positioned after all earlier output.
pub(super) async fn send(cluster: &TestCluster, command: &str) -> anyhow::Result<Terminal> {
    let greeting = rand::random::<u32>().to_string();
    let greet = async || {
        let mut terminal = Terminal::open(cluster, VM).await?;
        terminal.type_line(&greeting).await?;
        tokio::time::timeout(GREET_AGAIN, terminal.wait_for(&greeting)).await??;
        Ok(Some(terminal))
    };
    let terminal = wait_until("the probe's echo", greet).await?;
    terminal.type_line(command).await?;
    Ok(terminal)
}
