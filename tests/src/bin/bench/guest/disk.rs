//! Runs `qemu-img bench` on one nfs-ganesha file, through Baton's NBD server and through QEMU's NFS driver.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use anyhow::Context;
use cluster_model::Token;
use storage_disk::disk::DiskSpec;
use tests::figures::{self, median};
use tests::storage_bench::qemu_img::{BY_NBD, LOADS, ServedDisk, rate};

use crate::rounds::{Pairs, Side};

const NAME: &str = "disk.raw";
const FILE_BYTES: usize = 256 << 20;
/// The NFS user of both clients.
const UID: u32 = 5000;
const TOKEN: Token = Token(1);
const NO_DRIVER: &str = "QEMU's NFS driver (Debian: qemu-block-extra) fails";

/// QEMU's driver knows only the standard ports, so this needs its own network namespace.
pub async fn measure(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut server, export) = crate::setup::ganesha(folder.path())?;
    let file = export.join(NAME);
    fs::write(&file, vec![1; FILE_BYTES])?;
    fs::set_permissions(&file, Permissions::from_mode(0o060))?;
    std::os::unix::fs::chown(&file, None, Some(TOKEN.gid()))?;
    fs::File::open(&file)?.sync_all()?;
    server.start()?;
    let spec = DiskSpec::new(server.url().parse()?, NAME.parse()?, UID, TOKEN);
    let disk = ServedDisk::open(&spec).await?;
    let (file, gid) = (file.display(), TOKEN.gid());
    let native = format!("nfs://127.0.0.1{file}?uid={UID}&gid={gid}");

    let mut loads = Vec::new();
    for (name, count, how) in LOADS {
        let run = async |side| match side {
            Side::Ours => rate(BY_NBD, disk.connect()?, count, how).await,
            Side::Baseline => rate(&native, Stdio::null(), count, how)
                .await
                .context(NO_DRIVER),
        };
        let pairs = Pairs::measure(name, rounds, run).await?;
        let Pairs { ours, baseline } = &pairs;
        result.add_paired(&format!("nbd_{name}"), ours, "IOPS", "QEMU's nfs", baseline);
        loads.push((median(ours) / median(baseline), pairs.ratios()));
    }
    let worst = loads.into_iter().min_by(|a, b| a.0.total_cmp(&b.0));
    let (ratio, rounds) = worst.context("no load")?;
    result.add("nbd_over_native", ratio, "× (the worst load)");
    result.set_spread(rounds);
    Ok(())
}
