//! Compares I/O on a pool with QEMU's rbd driver, whose cache is off.
//!
//! Each side has its own fully written image in the same pool. By default, `qemu-img bench` reaches both over NBD: one
//! through a monitor's server and the broker, the other through `qemu-nbd`.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use test_servers::ceph::{self, Ceph};
use test_servers::host;
use tests::figures;
use tests::storage_bench::Process;
use tests::storage_bench::qemu_img::{BY_NBD, LOADS, rate};

use super::broker::BrokeredDisk;
use super::server::IO_PLACE;
use crate::rounds::{Pairs, Side, add_loads};

pub const DISK_MIB: u32 = 256;
const FILL: &str = "-s 1M -d 8 -w";

pub async fn measure(
    result: &mut figures::Result,
    ceph: &Ceph,
    ours: &BrokeredDisk,
    rounds: u32,
    is_native: bool,
) -> anyhow::Result<()> {
    let image = format!("{}/{IO_PLACE}/qemu.raw", ceph::POOL);
    ceph.rbd(&["create", "--size", &DISK_MIB.to_string(), &image]);
    let (user, config) = (ceph::USER, ceph.config());
    let image = format!("rbd:{image}:id={user}:conf={}", config.display());
    let filled = rate(&image, Stdio::null(), DISK_MIB, FILL).await;
    filled.context("QEMU's rbd driver (Debian: qemu-block-extra) fails")?;
    ours.rate(DISK_MIB, FILL).await?;

    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("qemu.sock");
    let _server = (!is_native).then(|| serve(&image, &socket)).transpose()?;
    let mut loads = Vec::new();
    for (name, count, how) in LOADS {
        let run = async |side| match (side, is_native) {
            (Side::Ours, true) => ours.rate(count, how).await,
            (Side::Baseline, true) => rate(&image, Stdio::null(), count, how).await,
            // A monitor enlarges its sockets' buffers. `qemu-nbd` cannot, so here both sides keep the default.
            (Side::Ours, false) => {
                let input = ours.served.connect_over(UnixStream::pair()?)?;
                rate(BY_NBD, input, count, how).await
            }
            (Side::Baseline, false) => {
                let input = UnixStream::connect(&socket).context("cannot reach qemu-nbd")?;
                rate(BY_NBD, OwnedFd::from(input).into(), count, how).await
            }
        };
        loads.push((name, Pairs::measure(name, rounds, run).await?));
    }
    let (name, peer) = if is_native {
        ("rbd_over_native_qemu_rbd", "QEMU's rbd")
    } else {
        ("rbd_over_qemu_rbd", "QEMU's rbd behind NBD")
    };
    add_loads(result, name, &loads, ("IOPS", peer));
    Ok(())
}

/// With `--cache=none`, QEMU turns off librbd's cache.
fn serve(image: &str, socket: &Path) -> anyhow::Result<Process> {
    let mut command = Command::new("qemu-nbd");
    command.args(["--persistent", "--format=raw", "--cache=none", "--socket"]);
    let server = command.arg(socket).arg(image).stdin(Stdio::null()).spawn();
    let mut server = Process(server.context("cannot start qemu-nbd (Debian: qemu-utils)")?);
    host::wait_until("qemu-nbd's socket", || {
        socket.exists() || !matches!(server.0.try_wait(), Ok(None))
    });
    Ok(server)
}
