//! `cargo xtask bench backup`: the speed and memory use of backup and restore, and the cost of snapshots for writes.
//!
//! The disk, the backups and `qemu-img`'s files share one file system. Every copy begins with none of them in the
//! page cache, and ends when its result is on stable storage.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Parser;
use rand::Rng;
use serde_json::Value;
use tests::figures;
use tests::lifecycle::client::text;
use tests::lifecycle::cluster::Cluster;
use tests::lifecycle::export::Export;
use tests::measure::{Samples, evict, run_watched};
use tests::storage_bench::{at_once, first_writes};

const MIB: u64 = 1 << 20;
/// The unit of snapshots and incremental backups.
const BLOCK: u64 = 64 << 10;
/// Concurrent writes.
const DEPTH: usize = 16;
/// A prime, so that multiples of it visit every position of a smaller disk once, in a scattered order.
const SCATTER: u64 = 2_654_435_761;

const DISKS: &str = "disks";
const BACKUPS: &str = "backups";

#[derive(Parser)]
pub struct Args {
    /// Measure only the write rates with change tracking and snapshots.
    #[arg(long)]
    only_writes: bool,
    /// Measure only the speed of restores.
    #[arg(long, conflicts_with = "only_writes")]
    only_restores: bool,
    /// Repeat each measurement this often, and report the median.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Use a disk of this many MiB, full of random data.
    #[arg(long, default_value_t = 2048)]
    mib: u64,
    /// Measure memory with a sparse disk of this many GiB.
    #[arg(long, default_value_t = 4096)]
    sparse_gib: u64,
    /// Create all files in this directory [default: the system's temporary directory].
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Measure the programs in this directory.
    #[arg(long, env = "BATON_PROGRAMS")]
    programs: PathBuf,
}

/// A backup destination.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Volume,
    Local,
}

impl Target {
    /// The start of its figures' names.
    fn prefix(self) -> &'static str {
        match self {
            Target::Volume => "",
            Target::Local => "local_",
        }
    }

    fn backup(self, vm: &str) -> String {
        match self {
            Target::Volume => format!("vm backup {vm} --to-volume {BACKUPS}"),
            Target::Local => format!("vm backup {vm} --to-dir local"),
        }
    }

    fn restore(self, manifest: &Value) -> String {
        let name = first_file(manifest).trim_end_matches("-disk0.qcow2");
        match self {
            Target::Volume => {
                format!("vm restore {name} --from-volume {BACKUPS} --name copy --no-start")
            }
            Target::Local => format!("vm restore local/{name}.json --name copy --no-start"),
        }
    }
}

fn first_file(manifest: &Value) -> &str {
    text(&manifest["disks"][0], "file")
}

/// A cluster of one node.
struct Bench {
    cluster: Cluster,
    targets: Vec<Target>,
    /// Random data, from which every write takes its bytes.
    data: Bytes,
    _folder: tempfile::TempDir,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    ensure!(
        args.rounds > 0 && args.mib >= 16,
        "use at least one round and 16 MiB"
    );
    if !args.only_writes {
        measure_backups(&args, result)?;
    }
    if !args.only_restores {
        measure_writes(&args, result)?;
    }
    Ok(())
}

fn measure_backups(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let bench = Bench::start(args)?;
    if !args.only_restores {
        bench.measure_memory(args, result)?;
    }
    for &target in &bench.targets {
        let disk = bench.create("db", args.mib * MIB)?;
        bench.write("db", MIB, args.mib, 1)?;
        bench.measure_restores(args, (target, &disk), result)?;
        if !args.only_restores {
            bench.measure_backups(args, (target, &disk), result)?;
        }
        bench.delete("db")?;
    }
    Ok(())
}

fn measure_writes(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let folder = crate::setup::directory(args.directory.as_deref())?;
    let writes = first_writes::measure(folder.path(), args.mib.try_into()?, args.rounds, result);
    tokio::runtime::Runtime::new()?.block_on(writes)
}

impl Bench {
    fn start(args: &Args) -> anyhow::Result<Bench> {
        let folder = crate::setup::directory(args.directory.as_deref())?;
        let mut cluster = Cluster::start(&args.programs.canonicalize()?, folder.path(), 1)?;
        cluster.client.patience = Duration::from_secs(600);
        cluster.add_directory(DISKS, None)?;
        cluster.add_directory(BACKUPS, None)?;
        let mut targets = vec![Target::Volume, Target::Local];
        if !cluster.client.supports("vm backup", "--to-volume")? {
            eprintln!("leaving out backups to a volume, which this build lacks");
            targets.remove(0);
        }
        let mut data = vec![0; MIB as usize];
        rand::rng().fill_bytes(&mut data);
        Ok(Bench {
            cluster,
            targets,
            data: data.into(),
            _folder: folder,
        })
    }

    /// Creates a stopped VM and returns its disk's file.
    fn create(&self, vm: &str, size_bytes: u64) -> anyhow::Result<PathBuf> {
        let line = format!(
            "vm create {vm} --self-check --memory 32MiB --disk {DISKS}:{}MiB --no-start",
            size_bytes / MIB
        );
        let view = self.cluster.client.run(&line)?;
        Ok(self.cluster.volumes[DISKS].join(text(&view["disks"][0], "path")))
    }

    /// Makes `count` writes of `length` bytes, `stride` positions apart, and flushes.
    fn write(&self, vm: &str, length: u64, count: u64, stride: u64) -> anyhow::Result<()> {
        let export = Export::open(&self.cluster, vm, 1)?;
        let disk = &export.disks[0];
        let positions = disk.size_bytes() / length;
        let write = |number: u64| async move {
            let offset = number * stride % positions * length;
            Ok(disk
                .write(offset, self.data.slice(..length as usize))
                .await?)
        };
        self.cluster
            .runtime
            .block_on(at_once(DEPTH, count, write))?;
        self.cluster.runtime.block_on(disk.flush())?;
        export.close()
    }

    /// Runs `work` with a cold page cache, and returns its result and its seconds.
    fn timed<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
        for folder in [DISKS, BACKUPS, "local"] {
            evict(&self.cluster.folder.join(folder))?;
        }
        let began = Instant::now();
        Ok((work()?, began.elapsed().as_secs_f64()))
    }

    /// Restores of a full backup, alternating with `qemu-img convert`.
    fn measure_restores(
        &self,
        args: &Args,
        (target, disk): (Target, &Path),
        result: &mut figures::Result,
    ) -> anyhow::Result<()> {
        let (client, local) = (&self.cluster.client, self.cluster.folder.join("local"));
        let (qcow2, raw) = (local.join("peer.qcow2"), local.join("peer.raw"));
        fs::create_dir_all(&local)?;
        let manifest = client.run(&format!("{} --full", target.backup("db")))?;
        convert((disk, "raw"), (&qcow2, "qcow2"))?;
        let (mut ours, mut peer) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            let (_, seconds) = self.timed(|| client.run(&target.restore(&manifest)))?;
            ours.push(args.mib as f64 / seconds);
            self.delete("copy")?;
            let ((), seconds) = self.timed(|| convert((&qcow2, "qcow2"), (&raw, "raw")))?;
            peer.push(args.mib as f64 / seconds);
            fs::remove_file(&raw)?;
        }
        let name = format!("{}restore_over_qemu_img", target.prefix());
        result.add_paired(&name, &ours, "MiB/s", "qemu-img convert", &peer);
        Ok(fs::remove_dir_all(&local)?)
    }

    /// Full and incremental backups, alternating with `qemu-img convert`.
    fn measure_backups(
        &self,
        args: &Args,
        (target, disk): (Target, &Path),
        result: &mut figures::Result,
    ) -> anyhow::Result<()> {
        let (client, local) = (&self.cluster.client, self.cluster.folder.join("local"));
        let (qcow2, mib) = (local.join("peer.qcow2"), args.mib as f64);
        let mut samples = Samples::default();
        for _ in 0..args.rounds {
            fs::create_dir_all(&local)?;
            let (_, seconds) =
                self.timed(|| client.run(&format!("{} --full", target.backup("db"))))?;
            samples.add("backup", seconds);
            samples.add("speed", mib / seconds);
            let ((), seconds) = self.timed(|| convert((disk, "raw"), (&qcow2, "qcow2")))?;
            samples.add("peer speed", mib / seconds);
            for percent in [1, 10] {
                self.write("db", BLOCK, args.mib * MIB / BLOCK * percent / 100, SCATTER)?;
                let (manifest, seconds) = self.timed(|| client.run(&target.backup("db")))?;
                let copied = manifest["disks"][0]["copied_bytes"].as_f64();
                samples.add(&format!("{percent} seconds"), seconds);
                samples.add(
                    &format!("{percent} MiB"),
                    copied.context("no copied_bytes")? / MIB as f64,
                );
            }
            fs::remove_dir_all(&local)?;
            if target == Target::Volume {
                client.run(&format!("backup prune db --volume {BACKUPS} --keep-last 1"))?;
            }
        }
        let prefix = target.prefix();
        let (ours, peer) = (samples.all("speed"), samples.all("peer speed"));
        let name = format!("{prefix}backup_over_qemu_img");
        result.add_paired(&name, ours, "MiB/s", "qemu-img convert", peer);
        for percent in [1, 10] {
            for (what, sample, unit, full) in [
                ("time", "seconds", "s", samples.median("backup")),
                ("bytes", "MiB", "MiB", mib),
            ] {
                let name = format!("{prefix}incremental_{percent}_{what}_over_full");
                result.add_beside(
                    &name,
                    samples.median(&format!("{percent} {sample}")),
                    unit,
                    "full backup",
                    full,
                );
            }
        }
        Ok(())
    }

    /// Deletes a VM, and waits until the deletion of its files cannot disturb a measurement.
    fn delete(&self, vm: &str) -> anyhow::Result<()> {
        self.cluster.client.run(&format!("vm delete {vm}"))?;
        self.wait_for_deletions()
    }

    fn wait_for_deletions(&self) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        client.eventually(|| {
            let files = client.list(&format!("volume files {DISKS}"))?;
            ensure!(
                files.iter().all(|file| file["state"] == "disk"),
                "files are left: {files:?}"
            );
            Ok(())
        })
    }

    /// The peak resident memory of each program during full and incremental backups and restores of a sparse disk.
    fn measure_memory(&self, args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
        self.create("sparse", args.sparse_gib << 30)?;
        let mut peaks = BTreeMap::new();
        for &target in &self.targets {
            let mut manifest = Value::Null;
            for _full_then_incremental in 0..2 {
                self.write("sparse", BLOCK, 1024, SCATTER)?;
                manifest = run_watched(&self.cluster, &target.backup("sparse"), &mut peaks)?;
            }
            run_watched(&self.cluster, &target.restore(&manifest), &mut peaks)?;
            self.delete("copy")?;
        }
        for (program, mib) in peaks {
            result.add(
                &format!("sparse_peak_{}", program.replace('-', "_")),
                mib,
                "MiB",
            );
        }
        Ok(())
    }
}

/// Converts a file with `qemu-img`, which does not sync the result by itself.
fn convert((source, from): (&Path, &str), (result, to): (&Path, &str)) -> anyhow::Result<()> {
    let mut command = Command::new("qemu-img");
    command
        .args(["convert", "-f", from, "-O", to])
        .args([source, result]);
    let status = command
        .status()
        .context("cannot start qemu-img; install qemu-utils")?;
    ensure!(status.success(), "qemu-img convert failed: {status}");
    Ok(File::open(result)?.sync_all()?)
}
