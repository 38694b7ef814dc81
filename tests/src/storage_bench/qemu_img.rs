//! Loads a disk with `qemu-img bench`, and serves it a disk over NBD as a monitor does.

use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec};
use storage_disk::snapshot::SnapshotWriter;
use storage_disk::watched::WatchedDisk;
use tokio::process::Command;
use vmm::disk_server::{DiskThread, RequestGate, for_qemu, socket_pair};

/// The NBD server on standard input.
pub const BY_NBD: &str = r#"json:{"file":{"driver":"nbd","server":{"type":"fd","str":"0"}}}"#;

/// A disk with the thread and the layers that a monitor puts between it and QEMU.
pub struct ServedDisk {
    served: Arc<dyn Disk>,
    thread: DiskThread,
}

impl ServedDisk {
    pub(super) async fn open_with_snapshots(
        spec: &DiskSpec,
        snapshots: Vec<SnapshotWriter>,
    ) -> anyhow::Result<ServedDisk> {
        let thread = DiskThread::start().await?;
        let disk = thread.open(spec, &Dialer::default()).await?;
        let watched = Arc::new(WatchedDisk::new(disk, snapshots));
        let gate = Arc::<RequestGate>::default();
        gate.allow();
        Ok(ServedDisk {
            served: for_qemu(&watched, &gate, None),
            thread,
        })
    }

    /// Waits for the queued writes, and flushes them.
    pub(super) async fn flush(&self) -> anyhow::Result<()> {
        Ok(self.served.flush().await?)
    }

    /// Serves one connection, and returns QEMU's end.
    pub fn connect(&self) -> anyhow::Result<Stdio> {
        let (near, far) = socket_pair()?;
        let served = self.served.clone();
        self.thread.serve(Default::default(), near, served, false)?;
        Ok(OwnedFd::from(far).into())
    }
}

/// Returns requests per second. `qemu-img` stops its clock before the last flush.
pub async fn rate(disk: &str, input: Stdio, count: u32, how: &str) -> anyhow::Result<f64> {
    let mut command = Command::new("qemu-img");
    command.args(["bench", "-f", "raw", "-t", "none", "--pattern", "7"]);
    command
        .args(["-c", &count.to_string()])
        .args(how.split(' '));
    let run = command.arg(disk).stdin(input).kill_on_drop(true).output();
    let output = tokio::time::timeout(PATIENCE, run).await??;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{disk}: {complaint}");
    // "Run completed in 0.123 seconds."
    let response = String::from_utf8(output.stdout)?;
    let seconds = response.split_whitespace().nth_back(1).context("no time")?;
    Ok(f64::from(count) / seconds.parse::<f64>()?)
}
