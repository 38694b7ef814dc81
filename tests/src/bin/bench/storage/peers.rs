//! The baselines: libnfs against the same server, and fio in the exported directory.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, ensure};
use cluster_model::Token;
use storage_disk::volume::NfsUrl;
use tests::storage_bench::Process;

use super::{Kind, NAME, NODE_UID};

/// A connected helper process that uses libnfs.
pub struct Libnfs {
    _process: Process,
    asks: ChildStdin,
    says: BufReader<ChildStdout>,
}

/// Formats a URL for libnfs, with a user and group.
pub fn libnfs_url(url: &NfsUrl, path: &str, uid: u32, gid: u32) -> anyhow::Result<String> {
    let mount = url.mount_port().context("a server with one port")?;
    let export = url.export.trim_matches('/');
    Ok(format!(
        "nfs://{}/{export}{path}?nfsport={}&mountport={mount}&uid={uid}&gid={gid}",
        url.host,
        url.nfs_port(),
    ))
}

impl Libnfs {
    /// Compiles and starts the helper, which opens the disk.
    pub fn start(folder: &Path, url: &NfsUrl, token: Token) -> anyhow::Result<Libnfs> {
        let source = folder.join("libnfs.c");
        std::fs::write(&source, include_str!("libnfs.c"))?;
        let program = folder.join("libnfs");
        let compiled = Command::new("cc")
            .args(["-O2", "-Wall", "-o"])
            .args([&program, &source])
            .arg("-lnfs")
            .status()?;
        ensure!(compiled.success(), "its program does not compile");
        let child = Command::new(program)
            .arg(libnfs_url(url, "", NODE_UID, token.gid())?)
            .arg(format!("/{NAME}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut process = Process(child);
        let asks = process.0.stdin.take().context("no stdin")?;
        let says = process.0.stdout.take().context("no stdout")?;
        Ok(Libnfs {
            _process: process,
            asks,
            says: BufReader::new(says),
        })
    }

    /// Returns requests per second.
    pub fn rate(&mut self, kind: Kind, count: u64) -> anyhow::Result<f64> {
        let letter = if kind.writes { 'w' } else { 'r' };
        let Kind { bytes, depth, .. } = kind;
        let (step, blocks) = (kind.step(), kind.blocks());
        let asked = format!("{letter} {bytes} {depth} {count} {step} {blocks}\n");
        self.asks.write_all(asked.as_bytes())?;
        let mut seconds = String::new();
        self.says.read_line(&mut seconds)?;
        let seconds: f64 = seconds.trim().parse().context("libnfs ended")?;
        Ok(count as f64 / seconds)
    }
}

/// Returns fio's requests per second on the local file. Writes end with an fsync.
pub fn fio(file: &Path, kind: Kind, count: u64) -> anyhow::Result<f64> {
    let access = match (kind.step(), kind.writes) {
        (1, false) => "read",
        (1, true) => "write",
        (_, false) => "randread",
        (_, true) => "randwrite",
    };
    // The file is in the page cache, so queue depth does not apply.
    let done = Command::new("fio")
        .args(["--name=peer", "--ioengine=psync", "--output-format=json"])
        .args(["--end_fsync=1", "--allow_file_create=0", "--norandommap"])
        .args(["--invalidate=0", &format!("--rw={access}")])
        .arg(format!("--filename={}", file.display()))
        .arg(format!("--bs={}", kind.bytes))
        .arg(format!("--size={}", kind.blocks() * kind.bytes))
        .arg(format!("--io_size={}", count * kind.bytes))
        .output()?;
    ensure!(
        done.status.success(),
        "{}",
        String::from_utf8_lossy(&done.stderr)
    );
    let response: serde_json::Value = serde_json::from_slice(&done.stdout)?;
    let job = &response["jobs"][0];
    let took = &job[if kind.writes { "write" } else { "read" }]["runtime"];
    let took_ms = took.as_f64().context("fio says no runtime")?;
    Ok(count as f64 / took_ms.max(1.0) * 1e3)
}
