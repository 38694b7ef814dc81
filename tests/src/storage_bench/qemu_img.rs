//! Loads a disk with `qemu-img bench`, and serves it a disk over NBD as a monitor does.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, ensure};
use nbd::Export;
use storage_disk::disk::Disk;
use storage_disk::watched::WatchedDisk;
use tokio::process::Command;
use vmm::disk_server::{RequestGate, for_qemu};

use crate::cluster::PATIENCE;

/// The NBD server on standard input.
pub const BY_NBD: &str = r#"json:{"file":{"driver":"nbd","server":{"type":"fd","str":"0"}}}"#;

/// Each load's name, request count and options. Writes end with a flush, and small requests use a prime stride.
pub const LOADS: [(&str, u32, &str); 5] = [
    ("read_1m", 512, "-s 1M -d 8"),
    ("write_1m", 256, "-s 1M -d 8 -w --flush-interval 128"),
    ("read_4k", 10_000, "-s 4k -S 31676k -d 16"),
    (
        "write_4k",
        10_000,
        "-s 4k -S 31676k -d 16 -w --flush-interval 5000",
    ),
    ("flushed_4k", 500, "-s 4k -d 1 -w --flush-interval 1"),
];

/// Wraps a disk in the layers that a monitor puts between it and QEMU.
pub fn exports(disk: Arc<dyn Disk>) -> Arc<[Export]> {
    let disk = Arc::new(WatchedDisk::new(disk, Vec::new()));
    let gate = Arc::<RequestGate>::default();
    gate.allow();
    Arc::new([Export {
        name: String::new(),
        disk: for_qemu(&disk, &gate, None),
        read_only: false,
    }])
}

/// Serves one connection as a monitor does, and returns QEMU's end.
pub fn connect(exports: &Arc<[Export]>) -> anyhow::Result<Stdio> {
    connect_over(vmm::disk_server::socket_pair()?, exports)
}

/// Like [`connect`], over the caller's sockets.
pub fn connect_over(
    (near, far): (UnixStream, UnixStream),
    exports: &Arc<[Export]>,
) -> anyhow::Result<Stdio> {
    near.set_nonblocking(true)?;
    let (near, exports) = (tokio::net::UnixStream::from_std(near)?, exports.clone());
    tokio::spawn(async move {
        if let Err(error) = nbd::serve_child(near, &exports).await {
            eprintln!("NBD: {error}");
        }
    });
    Ok(OwnedFd::from(far).into())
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
