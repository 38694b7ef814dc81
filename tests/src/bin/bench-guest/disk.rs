//! Runs `qemu-img bench` on one nfs-ganesha file, through Baton's NBD server and through QEMU's NFS driver.

use std::fs::{self, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, ensure};
use cluster_model::Token;
use nbd::Export;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DiskSpec, open_disk};
use storage_disk::watched::WatchedDisk;
use tests::chaos::server::Ganesha;
use tests::figures::{self, percentile};
use tokio::process::Command;
use vmm::disk_server::{RequestGate, for_qemu};

const NAME: &str = "disk.raw";
/// The NBD server on standard input.
const BY_NBD: &str = r#"json:{"file":{"driver":"nbd","server":{"type":"fd","str":"0"}}}"#;
const FILE_BYTES: usize = 256 << 20;
/// The NFS user of both clients.
const UID: u32 = 5000;
const TOKEN: Token = Token(1);

/// Each load's name, request count and options. Writes end with a flush, and small requests use a prime stride.
const LOADS: [(&str, u32, &str); 5] = [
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

/// QEMU's driver knows only the standard ports, so this needs its own network namespace.
pub async fn measure(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    // The server makes its directory and two ancestors world-writable.
    let home = folder.path().join("storage/ganesha");
    let mut server = Ganesha::prepare(&home, vec!["env".into()], ([127, 0, 0, 1], 2049).into())?;
    let file = home.join("export").join(NAME);
    fs::write(&file, vec![1; FILE_BYTES])?;
    fs::set_permissions(&file, Permissions::from_mode(0o060))?;
    std::os::unix::fs::chown(&file, None, Some(TOKEN.gid()))?;
    fs::File::open(&file)?.sync_all()?;
    server.start()?;
    let exports = open(&server.url()).await?;
    let (file, gid) = (file.display(), TOKEN.gid());
    let native = format!("nfs://127.0.0.1{file}?uid={UID}&gid={gid}");

    let mut worst = f64::INFINITY;
    for (name, count, how) in LOADS {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(rate(BY_NBD, connect(&exports)?, count, how).await?);
            let rate = rate(&native, Stdio::null(), count, how).await;
            theirs.push(rate.context("QEMU's NFS driver (Debian: qemu-block-extra) fails")?);
        }
        let [ours, theirs] = [ours, theirs].map(|all| percentile(&all, 0.5));
        result.add_beside(&format!("nbd_{name}"), ours, "IOPS", "QEMU's nfs", theirs);
        worst = worst.min(ours / theirs);
    }
    result.add("nbd_over_native", worst, "× (the worst load)");
    Ok(())
}

async fn open(volume: &str) -> anyhow::Result<Arc<[Export]>> {
    let spec = DiskSpec::new(volume.parse()?, NAME.parse()?, UID, TOKEN);
    let disk = open_disk(&spec, &Dialer::default()).await?;
    let disk = Arc::new(WatchedDisk::new(disk, Vec::new()));
    let gate = Arc::<RequestGate>::default();
    gate.allow();
    Ok(Arc::new([Export {
        name: String::new(),
        disk: for_qemu(&disk, &gate, None),
        read_only: false,
    }]))
}

/// Serves one connection as a monitor does, and returns QEMU's end.
fn connect(exports: &Arc<[Export]>) -> anyhow::Result<Stdio> {
    let ((near, far), exports) = (vmm::disk_server::socket_pair()?, exports.clone());
    near.set_nonblocking(true)?;
    let near = tokio::net::UnixStream::from_std(near)?;
    tokio::spawn(async move {
        if let Err(error) = nbd::serve_child(near, &exports).await {
            eprintln!("NBD: {error}");
        }
    });
    Ok(OwnedFd::from(far).into())
}

/// Returns requests per second.
async fn rate(disk: &str, input: Stdio, count: u32, how: &str) -> anyhow::Result<f64> {
    let mut command = Command::new("qemu-img");
    command.args(["bench", "-f", "raw", "-t", "none", "--pattern", "7"]);
    command
        .args(["-c", &count.to_string()])
        .args(how.split(' '));
    let run = command.arg(disk).stdin(input).kill_on_drop(true).output();
    let output = tokio::time::timeout(tests::cluster::PATIENCE, run).await??;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{disk}: {complaint}");
    // "Run completed in 0.123 seconds."
    let response = String::from_utf8(output.stdout)?;
    let seconds = response.split_whitespace().nth_back(1).context("no time")?;
    Ok(f64::from(count) / seconds.parse::<f64>()?)
}
