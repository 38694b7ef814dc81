//! Helpers for storage benchmarks: an NFS server process, and requests at a fixed queue depth.

pub mod first_writes;
pub mod qemu_img;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::stream::{FuturesUnordered, StreamExt};

/// A process; killed when dropped.
#[derive(Debug)]
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A `storage-broker serve-nfs` process that accepts plaintext and TLS.
#[derive(Debug)]
pub struct NfsServer {
    _process: Process,
    /// The exported directory.
    pub root: PathBuf,
    pub url: String,
    /// The CA certificate, as PEM.
    pub authority: String,
}

/// Returns the path of a program in `BATON_PROGRAMS`, which `cargo xtask` sets.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    let programs = std::env::var("BATON_PROGRAMS")
        .with_context(|| format!("BATON_PROGRAMS does not say where {name} is; use cargo xtask"))?;
    Ok(Path::new(&programs).join(name))
}

impl NfsServer {
    /// Serves a new directory in `folder`.
    pub fn start(folder: &Path) -> anyhow::Result<NfsServer> {
        let root = folder.join("root");
        std::fs::create_dir_all(&root)?;
        let mut child = Command::new(program("storage-broker")?)
            .args(["serve-nfs", "--listen", "127.0.0.1:0", "--root"])
            .arg(&root)
            .arg("--tls-self-signed")
            .arg(folder.join("tls"))
            .env("RUST_LOG", "warn")
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start storage-broker")?;
        let stdout = child.stdout.take();
        let process = Process(child);
        let mut url = String::new();
        BufReader::new(stdout.context("the server has no stdout")?).read_line(&mut url)?;
        let authority = std::fs::read_to_string(folder.join("tls/ca.pem"));
        Ok(NfsServer {
            _process: process,
            root,
            url: url.trim().to_owned(),
            authority: authority.context("the server did not start")?,
        })
    }
}

/// Times `count` calls with `depth` in flight. Each call receives its index.
pub async fn at_once<C>(
    depth: usize,
    count: u64,
    call: impl Fn(u64) -> C,
) -> anyhow::Result<Duration>
where
    C: Future<Output = anyhow::Result<()>>,
{
    let mut numbers = 0..count;
    let begun = Instant::now();
    let mut flight: FuturesUnordered<_> = numbers.by_ref().take(depth).map(&call).collect();
    while let Some(done) = flight.next().await {
        done?;
        flight.extend(numbers.next().map(&call));
    }
    Ok(begun.elapsed())
}
