//! Runs `qemu-img bench` on one nfs-ganesha file, through Baton's NBD server and through QEMU's NFS driver.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::Context;
use cluster_model::Token;
use nbd::Export;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DiskSpec, open_disk};
use tests::chaos::server::Ganesha;
use tests::figures::{self, percentile};
use tests::storage_bench::qemu_img::{BY_NBD, LOADS, connect, exports, rate};

const NAME: &str = "disk.raw";
const FILE_BYTES: usize = 256 << 20;
/// The NFS user of both clients.
const UID: u32 = 5000;
const TOKEN: Token = Token(1);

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
    Ok(exports(disk))
}
