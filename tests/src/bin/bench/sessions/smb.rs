//! Compares sequential I/O on a share with `smbclient`, and measures 4 KiB rates, for which it has no equivalent.
//!
//! Both clients sign, write into unallocated space, and read from the server's page cache. A write counts until its
//! data is durable. `smbclient` cannot send a flush, so this program syncs the server's file, as a flush would.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use tempfile::TempDir;
use test_servers::samba::Samba;
use tests::figures;
use tests::storage_bench::qemu_img::LOADS;
use tokio::process::Command;

use super::broker::BrokeredDisk;
use crate::rounds::{Pairs, Side, add_loads};

pub const DISK_MIB: u32 = 512;
/// The file that `smbclient` copies.
const NAME: &str = "smbclient.raw";

pub async fn measure(
    result: &mut figures::Result,
    samba: &Samba,
    ours: &BrokeredDisk,
    rounds: u32,
) -> anyhow::Result<()> {
    let smbclient = Smbclient::new(samba)?;
    let write = async |side| match side {
        Side::Ours => write_mib_s(ours).await,
        Side::Baseline => smbclient.write_mib_s().await,
    };
    let read = async |side| match side {
        Side::Ours => ours.rate(DISK_MIB, "-s 1M -d 8").await,
        Side::Baseline => smbclient.run(&format!("get {NAME} /dev/null")).await,
    };
    let loads = [
        ("write_1m", Pairs::measure("write_1m", rounds, write).await?),
        ("read_1m", Pairs::measure("read_1m", rounds, read).await?),
    ];
    add_loads(result, "smb_over_smbclient", &loads, ("MiB/s", "smbclient"));
    fs::remove_file(samba.path().join(NAME))?;

    for (name, count, how) in LOADS.into_iter().filter(|it| it.0.ends_with("_4k")) {
        let mut rates = Vec::new();
        for _ in 0..rounds {
            rates.push(ours.rate(count, how).await?);
        }
        result.add_range(name, &rates, "IOPS");
    }
    Ok(())
}

/// The time that `qemu-img` reports omits the last flush, so this uses its own clock, which includes the program's start.
async fn write_mib_s(ours: &BrokeredDisk) -> anyhow::Result<f64> {
    let disk = &ours.served.disk;
    disk.discard(0, u64::from(DISK_MIB) << 20).await?;
    disk.flush().await?;
    let began = Instant::now();
    ours.rate(DISK_MIB, "-s 1M -d 8 -w").await?;
    disk.flush().await?;
    Ok(f64::from(DISK_MIB) / began.elapsed().as_secs_f64())
}

struct Smbclient<'s> {
    samba: &'s Samba,
    /// Holds the source file and the client's state.
    directory: TempDir,
}

impl Smbclient<'_> {
    fn new(samba: &Samba) -> anyhow::Result<Smbclient<'_>> {
        let directory = tempfile::tempdir()?;
        let source = directory.path().join(NAME);
        fs::write(&source, vec![7; (DISK_MIB as usize) << 20])?;
        // Otherwise its writeback would compete with a measurement.
        File::open(source)?.sync_all()?;
        Ok(Smbclient { samba, directory })
    }

    async fn write_mib_s(&self) -> anyhow::Result<f64> {
        let target = self.samba.path().join(NAME);
        if target.exists() {
            fs::remove_file(&target)?;
            File::open(self.samba.path())?.sync_all()?;
        }
        let mib = f64::from(DISK_MIB);
        let transfer_s = mib / self.run(&format!("put {NAME}")).await?;
        let began = Instant::now();
        File::open(target)?.sync_all()?;
        Ok(mib / (transfer_s + began.elapsed().as_secs_f64()))
    }

    /// Runs a transfer, and returns the MiB/s that `smbclient` reports, which exclude its start and its sign-in.
    async fn run(&self, transfer: &str) -> anyhow::Result<f64> {
        let directory = self.directory.path();
        let mut command = Command::new("smbclient");
        command
            .args(["//127.0.0.1/vms", "--port", &self.samba.port().to_string()])
            .args(["--configfile=/dev/null", "--client-protection=sign"])
            .arg(format!("--option=lock directory={}", directory.display()))
            .args(["--use-kerberos=off", "--user", Samba::USER])
            .args(["--command", transfer])
            .env("PASSWD", Samba::PASSWORD)
            .current_dir(directory);
        let run = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(PATIENCE, run).await?;
        let output = output.context("cannot run smbclient (Debian: smbclient)")?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "smbclient: {text}");
        // "… (average 123456.7 KiloBytes/sec)"
        let average = text.split_once("(average ").map(|(_, rest)| rest);
        let kib_s = average.and_then(|it| it.split(' ').next()?.parse::<f64>().ok());
        Ok(kib_s.with_context(|| format!("smbclient reports no rate: {text}"))? / 1024.0)
    }
}
