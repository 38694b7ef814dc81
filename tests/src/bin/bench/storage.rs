//! `cargo xtask bench storage`: compares the NFS client with libnfs, and disk copies with `cp` and `nfs-cp`.
//!
//! Both clients use one file on the embedded server, over plaintext loopback, with UNSTABLE writes and a final COMMIT.
//! They alternate, so that background load affects them equally. `fio` in the exported directory shows the speed
//! without NFS.

mod peers;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::Parser;
use cluster_model::Token;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, open_disk};
use storage_disk::store::{NewDisk, Source, Store, VolumeRef};
use storage_disk::volume::{NfsUrl, VolumeUrl};
use tests::figures::{self, median};
use tests::storage_bench::{self, NfsServer};

const NAME: &str = "disk.raw";
const BROKER_UID: u32 = 50_000;
const NODE_UID: u32 = 60_001;
const TOKEN: Token = Token(1);
const FILE_BYTES: u64 = 256 << 20;
pub const SMALL: u64 = 4 << 10;
pub const LARGE: u64 = 1 << 20;
/// One in this many MiB of the copied disk is a hole.
const EMPTY_EVERY: u64 = 4;

#[derive(Parser)]
pub struct Args {
    /// Rounds; the figures are their medians.
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// 4 KiB requests in each measurement at depth 32; an eighth of them one by one.
    #[arg(long, default_value_t = 40_000)]
    requests: u64,
    /// MiB in each sequential measurement, and in a copied disk.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Where the served directory is made; the system's temporary directory unless given.
    #[arg(long)]
    directory: Option<PathBuf>,
}

/// A request pattern.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    pub bytes: u64,
    pub depth: usize,
    pub writes: bool,
}

impl Kind {
    pub const fn new(name: &'static str, bytes: u64, depth: usize, writes: bool) -> Kind {
        Kind {
            name,
            bytes,
            depth,
            writes,
        }
    }

    fn blocks(self) -> u64 {
        FILE_BYTES / self.bytes
    }

    /// Returns the stride in blocks. A prime visits every block, and never two neighbors in a row.
    pub fn step(self) -> u64 {
        if self.bytes == SMALL { 7919 } else { 1 }
    }

    fn count(self, args: &Args) -> u64 {
        match (self.bytes, self.depth) {
            (LARGE, _) => args.mib,
            (_, 1) => args.requests / 8,
            _ => args.requests,
        }
    }
}

const KINDS: [Kind; 6] = [
    Kind::new("randread_qd1", SMALL, 1, false),
    Kind::new("randwrite_qd1", SMALL, 1, true),
    Kind::new("randread_qd32", SMALL, 32, false),
    Kind::new("randwrite_qd32", SMALL, 32, true),
    Kind::new("seqread", LARGE, 8, false),
    Kind::new("seqwrite", LARGE, 8, true),
];

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    // Run on the worker threads, like a monitor's tasks.
    *result = tokio::spawn(async move { measure(&args).await }).await??;
    Ok(())
}

/// Returns requests per second, rotating over the disk's connections.
async fn rate(disk: &[Arc<dyn Disk>], kind: Kind, count: u64) -> anyhow::Result<f64> {
    let data = Bytes::from(vec![7; kind.bytes as usize]);
    let begun = Instant::now();
    let request = |number: u64| {
        let offset = number * kind.step() % kind.blocks() * kind.bytes;
        let data = data.clone();
        let disk = &disk[number as usize % disk.len()];
        async move {
            if kind.writes {
                return Ok(disk.write(offset, data).await?);
            }
            let read = disk.read(offset, kind.bytes as u32).await?;
            ensure!(read.len() as u64 == kind.bytes, "a short read");
            Ok(())
        }
    };
    storage_bench::at_once(kind.depth, count, request).await?;
    for disk in disk.iter().filter(|_| kind.writes) {
        disk.flush().await?;
    }
    Ok(count as f64 / begun.elapsed().as_secs_f64())
}

async fn measure(args: &Args) -> anyhow::Result<figures::Result> {
    let folder = crate::setup::directory(args.directory.as_deref())?;
    let folder = folder.path();
    let server = NfsServer::start(folder)?;
    let mut result = figures::Result::new("storage");
    requests(args, folder, &server, &mut result).await?;
    copies(args, folder, &server, &mut result).await?;
    Ok(result)
}

/// Adopts a volume for this benchmark.
async fn adopted(store: &Store, url: &str) -> anyhow::Result<VolumeRef> {
    let volume = VolumeRef::parse(url, "", "bench", BROKER_UID)?;
    store.adopt(&volume, "bench").await?;
    Ok(volume)
}

fn new_disk(name: &str, size_bytes: u64, source: Option<Source>) -> anyhow::Result<NewDisk> {
    Ok(NewDisk {
        path: name.parse()?,
        size_bytes,
        token: TOKEN,
        since: TOKEN,
        source,
    })
}

fn nfs_url(volume: &VolumeRef) -> anyhow::Result<&NfsUrl> {
    match &volume.url {
        VolumeUrl::Nfs(url) => Ok(url),
        other => bail!("not an NFS volume: {other}"),
    }
}

async fn requests(
    args: &Args,
    folder: &Path,
    server: &NfsServer,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let store = Store::new(Dialer::default());
    let volume = adopted(&store, &server.url).await?;
    let disk = new_disk(NAME, FILE_BYTES, None)?;
    store.create_disk(&volume, &disk).await?;
    let spec = DiskSpec::new(volume.url.clone(), disk.path, NODE_UID, TOKEN);
    let ours = open_disk(&spec, &Dialer::default()).await?;
    let twice = [ours.clone(), open_disk(&spec, &Dialer::default()).await?];
    let ours = &twice[..1];
    // Fill the file, so that no read hits a hole.
    let fill = Kind::new("fill", LARGE, 8, true);
    rate(ours, fill, fill.blocks()).await?;
    let mut libnfs = peers::Libnfs::start(folder, nfs_url(&volume)?, TOKEN)
        .context("libnfs is what this compares with: apt-get install libnfs-dev gcc")?;
    let (mut mine, mut theirs, mut bare, mut two) = (
        [const { Vec::new() }; KINDS.len()],
        [const { Vec::new() }; KINDS.len()],
        [const { Vec::new() }; KINDS.len()],
        [const { Vec::new() }; KINDS.len()],
    );
    for round in 0..args.rounds {
        for (number, kind) in KINDS.into_iter().enumerate() {
            let count = kind.count(args);
            // Alternate the order in each round.
            for turn in [round, round + 1] {
                if turn % 2 == 0 {
                    mine[number].push(rate(ours, kind, count).await?);
                } else {
                    theirs[number].push(libnfs.rate(kind, count)?);
                }
            }
            if kind.depth > 1 {
                two[number].push(rate(&twice, kind, count).await?);
            }
            match peers::fio(&server.root.join(NAME), kind, count) {
                Ok(rate) => bare[number].push(rate),
                Err(error) if round + number == 0 => eprintln!("without fio: {error}"),
                Err(_) => {}
            }
        }
        eprintln!("round {} of {}", round + 1, args.rounds);
    }
    result.add("lease_check_ns", lease_check_ns(&twice[0]), "ns");
    for (number, kind) in KINDS.into_iter().enumerate() {
        let unit = if kind.bytes == LARGE { "MiB/s" } else { "IOPS" };
        let value = median(&mine[number]);
        let libnfs = median(&theirs[number]);
        let name = format!("{}_over_libnfs", kind.name);
        result.add_beside(&name, value, unit, "libnfs", libnfs);
        if !two[number].is_empty() {
            let two = median(&two[number]);
            let name = format!("{}_two_connections", kind.name);
            result.add_beside(&name, two, unit, "one connection", value);
        }
        if !bare[number].is_empty() {
            let fio = median(&bare[number]);
            let name = format!("{}_over_fio", kind.name);
            result.add_beside(&name, value, unit, "fio in the directory", fio);
        }
    }
    Ok(())
}

/// Measures the lease check that every request makes.
fn lease_check_ns(disk: &Arc<dyn Disk>) -> f64 {
    const LOOKS: u32 = 1_000_000;
    let begun = Instant::now();
    for _ in 0..LOOKS {
        std::hint::black_box(disk.is_held());
    }
    begun.elapsed().as_nanos() as f64 / f64::from(LOOKS)
}

/// Runs a command that copies `mib`, and returns MiB/s.
fn copying(mib: u64, command: &mut Command) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let done = command.output();
    let done = done.with_context(|| format!("{} does not run", command.get_program().display()))?;
    let response = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "a copy failed: {response}");
    Ok(mib as f64 / begun.elapsed().as_secs_f64())
}

/// Measures copies of a sparse disk to a local directory and over NFS.
async fn copies(
    args: &Args,
    folder: &Path,
    server: &NfsServer,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let store = Store::new(Dialer::default());
    let local = folder.join("local");
    std::fs::create_dir_all(&local)?;
    let directory = adopted(&store, &format!("dir:{}", local.display())).await?;
    let served = adopted(&store, &server.url).await?;
    let size_bytes = args.mib << 20;
    let source = new_disk("source.raw", size_bytes, None)?;
    store.create_disk(&directory, &source).await?;
    let spec = DiskSpec::new(directory.url.clone(), source.path, NODE_UID, TOKEN);
    let source = open_disk(&spec, &Dialer::default()).await?;
    let data = Bytes::from((0..LARGE).map(|at| (at * 31) as u8).collect::<Vec<_>>());
    for mib in (0..args.mib).filter(|mib| mib % EMPTY_EVERY != 0) {
        source.write(mib << 20, data.clone()).await?;
    }
    source.flush().await?;

    let from = local.join("source.raw");
    let url = nfs_url(&served)?;
    let mut rates = [const { Vec::new() }; 4];
    for round in 0..args.rounds {
        let source = Source::Disk(source.clone(), "source.raw".into());
        let names = [format!("mine-{round}.raw"), format!("theirs-{round}.raw")];
        let disk = new_disk(&names[0], size_bytes, Some(source))?;
        for turn in [round, round + 1] {
            if turn % 2 == 0 {
                for (to, volume) in [&directory, &served].into_iter().enumerate() {
                    let begun = Instant::now();
                    store.create_disk(volume, &disk).await?;
                    rates[to].push(args.mib as f64 / begun.elapsed().as_secs_f64());
                }
            } else {
                let to = local.join(&names[1]);
                // Sync, as Baton's copy does.
                let script = "cp --sparse=always \"$0\" \"$1\" && sync \"$1\"";
                let mut cp = Command::new("sh");
                cp.args(["-c", script]).args([&from, &to]);
                rates[2].push(copying(args.mib, &mut cp)?);
                let path = format!("/{}", names[1]);
                let to = peers::libnfs_url(url, &path, BROKER_UID, TOKEN.gid())?;
                let mut nfs_cp = Command::new("nfs-cp");
                nfs_cp.arg(&from).arg(to);
                rates[3].push(copying(args.mib, &mut nfs_cp)?);
            }
        }
        for name in &names {
            for folder in [&local, &server.root] {
                std::fs::remove_file(folder.join(name))?;
            }
        }
    }
    let [local, nfs, cp, nfs_cp] = rates.map(|it| median(&it));
    result.add_beside("copy_over_cp", local, "MiB/s", "cp", cp);
    result.add_beside("copy_over_nfs_cp", nfs, "MiB/s", "nfs-cp", nfs_cp);
    Ok(())
}
