//! Measures writes directly after a backup or a snapshot, when they cost the most, beside those to a plain disk.
//!
//! QEMU's block layer writes to a directory volume through a guest's connection, thread and write queue. Each run includes
//! the start of `qemu-img` and the last flush.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use rand::Rng;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DiskSpec, open_disk};
use storage_disk::snapshot::SnapshotWriter;
use storage_disk::volume::VolumeAddress;

use super::qemu_img::{BY_NBD, ServedDisk, rate};
use crate::figures;
use crate::measure::evict;

const DISK: &str = "disk.raw";
const SNAPSHOT: &str = "disk.snap";

/// Each load's name, its writes per MiB of the disk, and its options. The small writes hit one block in four, a prime number
/// of blocks apart, so each is the first to its block.
const LOADS: [(&str, u32, &str); 3] = [
    ("sequential", 1, "-w -s 1M -d 16"),
    ("random", 4, "-w -s 4k -S 506816k -d 16"),
    ("flushed", 4, "-w -s 4k -S 506816k -d 1 --flush-interval 1"),
];

/// Adds the figures for a disk of `mib` that is full of data, in an empty directory.
pub async fn measure(
    folder: &Path,
    mib: u32,
    rounds: usize,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let (mut disk, mut data) = (File::create(folder.join(DISK))?, vec![0; 1 << 20]);
    rand::rng().fill_bytes(&mut data);
    (0..mib).try_for_each(|_| disk.write_all(&data))?;
    let (tracker, snapshot) = (SnapshotKind::Changes, SnapshotKind::Contents);
    let modes = [None, Some(tracker), Some(snapshot)];
    for (load, writes_per_mib, options) in LOADS {
        let mut rates = [Vec::new(), Vec::new(), Vec::new()];
        for round in 0..rounds {
            // The first two modes take turns to follow the snapshot, whose many writes can slow down the next run.
            for mode in [[0, 1, 2], [1, 0, 2]][round % 2] {
                rates[mode].push(run(folder, modes[mode], mib * writes_per_mib, options).await?);
            }
        }
        let [plain, tracked, with_snapshot] = rates;
        for (name, rates) in [("tracked", tracked), ("snapshot", with_snapshot)] {
            let name = format!("{name}_{load}_over_plain");
            result.add_paired(&name, &rates, "writes/s", "plain", &plain);
        }
    }
    Ok(())
}

/// Returns the writes per second with a new snapshot of this kind.
async fn run(
    folder: &Path,
    kind: Option<SnapshotKind>,
    count: u32,
    options: &str,
) -> anyhow::Result<f64> {
    let volume = VolumeAddress::Directory(folder.into());
    let spec = DiskSpec::new(volume, DISK.parse()?, 1, Token(1));
    let disk_bytes = fs::metadata(folder.join(DISK))?.len();
    let file_bytes = kind.map_or(0, |kind| kind.file_bytes(disk_bytes));
    File::create(folder.join(SNAPSHOT))?.set_len(file_bytes)?;
    let mut writers = Vec::new();
    if let Some(kind) = kind {
        let spec = spec.snapshot(SNAPSHOT.parse()?, spec.token);
        let file = open_disk(&spec, &Dialer::default()).await?;
        writers.push(SnapshotWriter::new(SnapshotId(1), kind, file, disk_bytes));
    }
    let served = ServedDisk::open_with_snapshots(&spec, writers).await?;
    evict(folder)?;
    let began = Instant::now();
    rate(BY_NBD, served.connect()?, count, options).await?;
    served.flush().await?;
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}
