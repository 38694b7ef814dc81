//! `cargo xtask bench nbd`: compares Baton's NBD server with direct disk access and with `qemu-nbd`.
//!
//! Each server is a separate process on a Unix socket. All three use one file and alternate, so that background load
//! affects them equally. As in a disk copy, reads begin with a cold page cache and writes end with a flush.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use clap::Parser;
use cluster_model::Token;
use futures::StreamExt;
use nbd::{Export, NbdDisk};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, open_disk};
use storage_disk::volume::VolumeUrl;
use tests::figures;
use tests::storage_bench::{Process, at_once};
use tokio::net::UnixStream;

use crate::storage::{Kind, LARGE, SMALL};

const NAME: &str = "disk.raw";
const FILE_BYTES: u64 = 512 << 20;
/// The queue depth of a bulk copy.
const DEPTH: usize = 32;

const READY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Parser)]
pub struct Args {
    /// Rounds; the figures are their medians.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// 4 KiB requests in each measurement.
    #[arg(long, default_value_t = 20_000)]
    requests: u64,
    /// MiB in each sequential measurement.
    #[arg(long, default_value_t = 512)]
    mib: u64,
    /// Where the file is made; the system's temporary directory unless given.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Serves the file of this directory on `nbd.sock` in it: what this program starts.
    #[arg(long, hide = true)]
    serve: Option<PathBuf>,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    if let Some(folder) = &args.serve {
        return serve(folder).await;
    }
    // Run on the worker threads, like a monitor's tasks.
    *result = tokio::spawn(async move { measure(&args).await }).await??;
    Ok(())
}

async fn open(folder: &Path) -> anyhow::Result<Arc<dyn Disk>> {
    let volume = VolumeUrl::Dir(folder.to_owned());
    let spec = DiskSpec::new(volume, NAME.parse()?, 1000, Token(1));
    Ok(open_disk(&spec, &Dialer::default()).await?)
}

async fn serve(folder: &Path) -> anyhow::Result<()> {
    let exports: Arc<[Export]> = Arc::new([Export {
        name: NAME.into(),
        disk: open(folder).await?,
        read_only: false,
    }]);
    let mut clients = proto::unix::listen(&folder.join("nbd.sock")).await?;
    while let Some(client) = clients.next().await {
        let (client, exports) = (client?, exports.clone());
        tokio::spawn(async move { nbd::serve(client, &exports).await });
    }
    Ok(())
}

/// Starts a server and connects to it.
async fn connect(command: &mut Command, socket: &Path) -> anyhow::Result<(Process, NbdDisk)> {
    let server = Process(command.stdin(Stdio::null()).spawn()?);
    let connected = async {
        loop {
            if let Ok(stream) = UnixStream::connect(socket).await {
                return NbdDisk::connect(stream, "").await;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let disk = tokio::time::timeout(READY_TIMEOUT, connected).await;
    Ok((server, disk.context("the server does not begin")??))
}

enum AccessPath {
    Direct(Arc<dyn Disk>),
    Nbd(NbdDisk),
}

impl AccessPath {
    async fn go(&self, write: Option<&Bytes>, offset: u64, length: u64) -> anyhow::Result<()> {
        match (self, write) {
            (AccessPath::Direct(disk), None) => drop(disk.read(offset, length as u32).await?),
            (AccessPath::Nbd(disk), None) => drop(disk.read(offset, length as u32).await?),
            (AccessPath::Direct(disk), Some(data)) => disk.write(offset, data.clone()).await?,
            (AccessPath::Nbd(disk), Some(data)) => disk.write(offset, data.clone()).await?,
        }
        Ok(())
    }

    async fn flush(&self) -> anyhow::Result<()> {
        match self {
            AccessPath::Direct(disk) => disk.flush().await?,
            AccessPath::Nbd(disk) => disk.flush().await?,
        }
        Ok(())
    }

    /// Issues `count` requests, and returns requests per second.
    async fn rate(&self, file: &File, kind: Kind, count: u64) -> anyhow::Result<f64> {
        file.sync_all()?;
        posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        let data = Bytes::from(vec![7; kind.bytes as usize]);
        let write = kind.writes.then_some(&data);
        let blocks = FILE_BYTES / kind.bytes;
        let step = kind.step();
        let request = |number: u64| self.go(write, number * step % blocks * kind.bytes, kind.bytes);
        let begun = Instant::now();
        at_once(kind.depth, count, request).await?;
        if kind.writes {
            self.flush().await?;
        }
        Ok(count as f64 / begun.elapsed().as_secs_f64())
    }
}

const KINDS: [Kind; 4] = [
    Kind::new("read_1m", LARGE, DEPTH, false),
    Kind::new("write_1m", LARGE, DEPTH, true),
    Kind::new("random_read_4k", SMALL, DEPTH, false),
    Kind::new("random_write_4k", SMALL, DEPTH, true),
];

async fn measure(args: &Args) -> anyhow::Result<figures::Result> {
    let folder = crate::setup::directory(args.directory.as_deref())?;
    let folder = folder.path();
    let file = File::create(folder.join(NAME))?;
    file.set_len(FILE_BYTES)?;
    let direct = AccessPath::Direct(open(folder).await?);
    for offset in (0..FILE_BYTES).step_by(LARGE as usize) {
        direct
            .go(Some(&Bytes::from(vec![1; LARGE as usize])), offset, LARGE)
            .await?;
    }

    let mut command = Command::new(std::env::current_exe()?);
    command.args(["nbd", "--serve"]).arg(folder);
    let (_server, ours) = connect(&mut command, &folder.join("nbd.sock")).await?;
    let mut access_paths = vec![("direct", direct), ("nbd", AccessPath::Nbd(ours))];
    let socket = folder.join("qemu.sock");
    let mut command = Command::new("qemu-nbd");
    command.args([
        "--persistent",
        "--shared=4",
        "--format=raw",
        "--cache=writeback",
        "--socket",
    ]);
    command.arg(&socket).arg(folder.join(NAME));
    let qemu = connect(&mut command, &socket).await;
    let _theirs = match qemu {
        Ok((server, disk)) => {
            access_paths.push(("qemu-nbd", AccessPath::Nbd(disk)));
            Some(server)
        }
        Err(error) => {
            eprintln!("without qemu-nbd (qemu-utils): {error}");
            None
        }
    };

    let mut rates = vec![[const { Vec::new() }; KINDS.len()]; access_paths.len()];
    for round in 0..args.rounds {
        for (number, kind) in KINDS.into_iter().enumerate() {
            let count = match kind.bytes {
                LARGE => args.mib,
                _ => args.requests,
            };
            for turn in 0..access_paths.len() {
                // Rotate the order in each round.
                let path_index = (turn + round) % access_paths.len();
                rates[path_index][number]
                    .push(access_paths[path_index].1.rate(&file, kind, count).await?);
            }
        }
        eprintln!("round {} of {}", round + 1, args.rounds);
    }
    let mut result = figures::Result::new("nbd");
    for (number, kind) in KINDS.into_iter().enumerate() {
        let unit = if kind.bytes == LARGE { "MiB/s" } else { "IOPS" };
        let median = |path_index: usize| figures::median(&rates[path_index][number]);
        for (path_index, (name, _)) in access_paths.iter().enumerate().skip(1) {
            let name = format!("{name}_{}", kind.name);
            result.add_beside(&name, median(path_index), unit, "direct", median(0));
        }
    }
    Ok(result)
}
