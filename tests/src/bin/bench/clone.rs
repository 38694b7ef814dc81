//! `cargo xtask bench clone`: the start of a VM from an image, the space of linked clones, and the accuracy of limits.
//!
//! The images hold a guest of one boot sector, which writes to its disk, and evenly spread random data.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Instant;

use anyhow::ensure;
use clap::Parser;
use host_util::testing::wait_until;
use rand::Rng;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::{counter, figures, limit_bench};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const HARDWARE: &str = "--firmware bios --memory 64";

#[derive(Parser)]
pub struct Args {
    /// Start a VM from each image this often, and report the median.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The amount of data in each image. The rest of an image is holes.
    #[arg(long, default_value_t = 1024)]
    data_mib: u64,
    /// The number of linked clones.
    #[arg(long, default_value_t = 50)]
    clones: u32,
    /// Do not measure the limits, which needs root.
    #[arg(long)]
    no_limits: bool,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    ensure!(
        args.rounds > 0 && args.clones > 0 && (1..=10_240).contains(&args.data_mib),
        "use at least one round and one clone, and 1 to 10240 MiB of data"
    );
    if !args.no_limits {
        tests::lab::enter()?;
    }
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(measure_clones(&args, result))?;
    if !args.no_limits {
        for (name, share) in runtime.block_on(limit_bench::measure())? {
            result.add(name, share, "of the limit");
        }
    }
    Ok(())
}

async fn measure_clones(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(1, Leases::Standard)).await?;

    for (image, gib) in [("small", 20), ("large", 200)] {
        import(&cluster, image, gib * GIB, args.data_mib).await?;
    }
    for (figure, image) in [
        ("clone_start_s", "small"),
        ("clone_start_200_gib_s", "large"),
    ] {
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let began = Instant::now();
            start(&cluster, "timed", &format!("--image {image}")).await?;
            rounds.push(began.elapsed().as_secs_f64());
            cluster.does("vm stop timed --force").await?;
            cluster.does("-y vm delete timed").await?;
        }
        result.add_rounds(figure, &rounds, "s");
    }

    // All copies of an image are alike, so one is measured.
    start(&cluster, "copy", "--image small --linked").await?;
    let began = Instant::now();
    cluster.does("--timeout 30m vm unlink copy").await?;
    let rate = args.data_mib as f64 / began.elapsed().as_secs_f64();
    result.add("fill_rate", rate, "MiB/s");
    let copies_mib = used_mib(&cluster, "copy").await? * f64::from(args.clones);
    let mut linked_mib = 0.0;
    for number in 0..args.clones {
        let name = format!("linked-{number}");
        start(&cluster, &name, "--image small --linked").await?;
        linked_mib += used_mib(&cluster, &name).await?;
    }
    result.add_beside("linked_space", linked_mib, "MiB", "copies", copies_mib);
    Ok(())
}

async fn import(
    cluster: &TestCluster,
    name: &str,
    size_bytes: u64,
    data_mib: u64,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = counter::boot_disk(folder.path(), include_str!("../../counter.s"))?;
    let (file, mut data) = (
        File::options().write(true).open(&path)?,
        vec![0; MIB as usize],
    );
    file.set_len(size_bytes)?;
    let stride_mib = (size_bytes / MIB - 1) / data_mib;
    for number in 0..data_mib {
        rand::rng().fill_bytes(&mut data);
        file.write_all_at(&data, (1 + number * stride_mib) * MIB)?;
    }
    let import = format!(
        "--timeout 30m image import {} --name {name}",
        path.display()
    );
    cluster.does(&import).await.map(drop)
}

/// Creates a VM, and returns when it runs.
async fn start(cluster: &TestCluster, name: &str, source: &str) -> anyhow::Result<()> {
    let create = format!("vm create {name} {HARDWARE} {source}");
    cluster.does(&create).await.map(drop)
}

/// Stops a VM after its guest has booted and written, and returns the space of its disk and block map.
async fn used_mib(cluster: &TestCluster, name: &str) -> anyhow::Result<f64> {
    let disk = cluster.vm(name).await?.disks[0].path.clone();
    let root = cluster.local.nfs_root();
    let has_written = async || {
        let mut number = [0; 4];
        File::open(root.join(&disk))?.read_exact_at(&mut number, 512)?;
        Ok((number != [0; 4]).then_some(()))
    };
    wait_until("the guest to write", has_written).await?;
    cluster.does(&format!("vm stop {name} --force")).await?;
    let mut bytes = 0;
    for entry in fs::read_dir(&root)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(&disk) {
            // The map of a filled disk may be deleted at any moment.
            bytes += entry.metadata().map_or(0, |it| it.blocks() * 512);
        }
    }
    Ok(bytes as f64 / MIB as f64)
}
