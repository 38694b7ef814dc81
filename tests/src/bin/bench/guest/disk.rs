//! Runs `qemu-img bench` on one nfs-ganesha file, through Baton's NBD server and through QEMU's NFS driver.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use anyhow::Context;
use cluster_model::Token;
use storage_disk::disk::DiskSpec;
use tests::chaos::server::Ganesha;
use tests::figures::{self, percentile};
use tests::storage_bench::qemu_img::{BY_NBD, LOADS, ServedDisk, rate};

const NAME: &str = "disk.raw";
const FILE_BYTES: usize = 256 << 20;
/// The NFS user of both clients.
const UID: u32 = 5000;
const TOKEN: Token = Token(1);
const NO_DRIVER: &str = "QEMU's NFS driver (Debian: qemu-block-extra) fails";

/// The order of the sides changes in each round, so that a drift of the host affects both equally.
#[derive(Clone, Copy)]
enum Side {
    Baton,
    Qemu,
}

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
    let spec = DiskSpec::new(server.url().parse()?, NAME.parse()?, UID, TOKEN);
    let disk = ServedDisk::open(&spec).await?;
    let (file, gid) = (file.display(), TOKEN.gid());
    let native = format!("nfs://127.0.0.1{file}?uid={UID}&gid={gid}");

    let mut loads = Vec::new();
    for (name, count, how) in LOADS {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        let mut order = [Side::Baton, Side::Qemu];
        for _ in 0..rounds {
            for side in order {
                match side {
                    Side::Baton => ours.push(rate(BY_NBD, disk.connect()?, count, how).await?),
                    Side::Qemu => {
                        let rate = rate(&native, Stdio::null(), count, how).await;
                        theirs.push(rate.context(NO_DRIVER)?);
                    }
                }
            }
            order.reverse();
        }
        result.add_paired(&format!("nbd_{name}"), &ours, "IOPS", "QEMU's nfs", &theirs);
        let rounds: Vec<f64> = ours.iter().zip(&theirs).map(|(a, b)| a / b).collect();
        loads.push((percentile(&ours, 0.5) / percentile(&theirs, 0.5), rounds));
    }
    let worst = loads.into_iter().min_by(|a, b| a.0.total_cmp(&b.0));
    let (ratio, rounds) = worst.context("no load")?;
    result.add("nbd_over_native", ratio, "× (the worst load)");
    result.set_spread(rounds);
    Ok(())
}
