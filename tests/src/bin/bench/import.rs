//! `cargo xtask bench import`: the speed and memory use of `image import`.
//!
//! Baton and `qemu-img convert` write the same qcow2 image, as a raw file, to one export of nfs-ganesha. Every copy begins
//! with a cold page cache, and ends when its result is on stable storage. QEMU's NFS driver knows only the standard ports,
//! so the benchmark runs in its own network namespace, which needs root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use rand::Rng;
use tests::chaos::server::Ganesha;
use tests::figures;
use tests::lifecycle::cluster::Cluster;
use tests::measure::{Samples, evict, run_watched};

const MIB: u64 = 1 << 20;
const VOLUME: &str = "bench";
/// A disk's data is evenly spread, in runs of this many MiB.
const RUN_MIB: u64 = 16;
/// The size of the thin disk: 1 TiB.
const THIN_MIB: u64 = 1 << 20;

#[derive(Parser)]
pub struct Args {
    /// Repeat each copy this often, and report the median.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Do not measure memory use.
    #[arg(long)]
    only_speed: bool,
    /// Copy a disk of this many MiB, half of it random data. Memory is measured with a quarter of it, and ten times that.
    #[arg(long, default_value_t = 2048)]
    mib: u64,
    /// Create all files in this directory [default: the system's temporary directory].
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Measure the programs in this directory.
    #[arg(long, env = "BATON_PROGRAMS")]
    programs: PathBuf,
}

/// A cluster of one node, and its NFS server.
struct Bench {
    cluster: Cluster,
    /// The server's exported directory.
    export: PathBuf,
    /// Holds the source image and local copies.
    local: PathBuf,
    _server: Ganesha,
    _folder: tempfile::TempDir,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    ensure!(
        args.rounds > 0 && args.mib >= 64,
        "use at least one round and 64 MiB"
    );
    tests::lab::enter()?;
    let bench = Bench::start(&args)?;
    bench.measure_speed(&args, result)?;
    if !args.only_speed {
        bench.measure_memory(&args, result)?;
    }
    Ok(())
}

impl Bench {
    fn start(args: &Args) -> anyhow::Result<Bench> {
        let folder = crate::setup::directory(args.directory.as_deref())?;
        let local = folder.path().join("local");
        let (mut server, export) = crate::setup::ganesha(folder.path())?;
        server.start()?;
        fs::create_dir(&local)?;
        let mut cluster = Cluster::start(&args.programs.canonicalize()?, &local, 1)?;
        cluster.client.patience = Duration::from_secs(600);
        cluster
            .client
            .run(&format!("volume add {VOLUME} {}", server.url()))?;
        // Deleted images must disappear. A release without a trash refuses the setting.
        let _ = cluster.client.run("cluster set trash_retention_s=1");
        cluster.wait_until_healthy()?;
        Ok(Bench {
            cluster,
            export,
            local,
            _server: server,
            _folder: folder,
        })
    }

    /// Writes `IMAGE.qcow2`, a disk of `mib` with `data_mib` of random data.
    fn create_source(&self, image: &str, mib: u64, data_mib: u64) -> anyhow::Result<()> {
        let path = self.local.join("source.raw");
        let (file, mut data) = (File::create(&path)?, vec![0; MIB as usize]);
        rand::rng().fill_bytes(&mut data);
        file.set_len(mib * MIB)?;
        let stride_mib = mib / data_mib.div_ceil(RUN_MIB);
        for at in (0..data_mib).map(|it| it / RUN_MIB * stride_mib + it % RUN_MIB) {
            file.write_all_at(&data, at * MIB)?;
        }
        let result = format!("{image}.qcow2");
        self.convert(&["-f", "raw", "-O", "qcow2", "source.raw", &result])?;
        Ok(fs::remove_file(path)?)
    }

    /// With this cache mode, unlike its default, `qemu-img` flushes the result before it exits.
    fn convert(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new("qemu-img");
        command
            .args(["convert", "-t", "writeback"])
            .args(arguments)
            .current_dir(&self.local);
        let status = command
            .status()
            .context("cannot start qemu-img; install qemu-utils")?;
        ensure!(
            status.success(),
            "qemu-img convert failed; NFS needs qemu-block-extra"
        );
        Ok(())
    }

    fn import_line(image: &str) -> String {
        format!("image import {image}.qcow2 --volume {VOLUME}")
    }

    /// Deletes the image, and waits until the deletion of its file cannot disturb a measurement.
    fn delete_image(&self, image: &str) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        client.run(&format!("image delete {image}"))?;
        client.eventually(|| {
            let files = client.list(&format!("volume files {VOLUME}"))?;
            ensure!(files.is_empty(), "files are left: {files:?}");
            Ok(())
        })
    }

    /// The seconds that `copy` takes with a cold page cache.
    fn timed<T>(&self, copy: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<f64> {
        for image in ["source.qcow2", "thin.qcow2"] {
            evict(&self.local.join(image))?;
        }
        evict(&self.export)?;
        let began = Instant::now();
        copy()?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Speeds in MiB of the disk, allocated or not, per second. Also the times for a thin disk with the same data.
    fn measure_speed(&self, args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
        self.create_source("source", args.mib, args.mib / 2)?;
        self.create_source("thin", THIN_MIB, args.mib / 2)?;
        let (served, local) = (self.export.join("peer.raw"), self.local.join("peer.raw"));
        let peers = [
            (
                "import_over_qemu_img",
                format!("nfs://127.0.0.1{}", served.display()),
                &served,
            ),
            (
                "import_over_local_qemu_img",
                local.display().to_string(),
                &local,
            ),
        ];
        let (client, mut samples) = (&self.cluster.client, Samples::default());
        for _ in 0..args.rounds {
            for image in ["source", "thin"] {
                let seconds = self.timed(|| client.run(&Self::import_line(image)))?;
                samples.add(&format!("import {image}"), seconds);
                let seconds = self.timed(|| client.run(&format!("image verify {image}")))?;
                samples.add(&format!("verify {image}"), seconds);
                self.delete_image(image)?;
            }
            for (name, target, file) in &peers {
                let arguments = ["-f", "qcow2", "-O", "raw", "source.qcow2", target];
                samples.add(name, self.timed(|| self.convert(&arguments))?);
                fs::remove_file(file)?;
            }
        }
        let speeds = |name| Vec::from_iter(samples.all(name).iter().map(|s| args.mib as f64 / s));
        let ours = speeds("import source");
        for (name, ..) in peers {
            result.add_paired(name, &ours, "MiB/s", "qemu-img convert", &speeds(name));
        }
        for step in ["import", "verify"] {
            let [thin, small] = ["thin", "source"].map(|it| samples.all(&format!("{step} {it}")));
            let name = format!("{step}_1_tib_time_over_small");
            result.add_paired(&name, thin, "s", "the small disk", small);
        }
        Ok(fs::remove_file(self.local.join("thin.qcow2"))?)
    }

    /// Each program's peak resident memory with the large disk, beside that with the small one.
    fn measure_memory(&self, args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
        let peaks_with = |mib: u64| {
            let mut peaks = BTreeMap::new();
            self.create_source("source", mib, mib / 2)?;
            run_watched(&self.cluster, &Self::import_line("source"), &mut peaks)?;
            self.delete_image("source").map(|()| peaks)
        };
        let (small, large) = (peaks_with(args.mib / 4)?, peaks_with(args.mib / 4 * 10)?);
        for (program, small_mib) in small {
            let name = format!("{}_peak_tenfold_over_small", program.replace('-', "_"));
            if let Some(&large_mib) = large.get(&program) {
                result.add_beside(&name, large_mib, "MiB", "the small disk", small_mib);
            }
        }
        Ok(())
    }
}
