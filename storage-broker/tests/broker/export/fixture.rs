//! Storage to export from, the exporting process, and the programs that use it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use host_util::testing::PATIENCE;
use nbd::NbdDisk;
use nfs_server::{Config, Server, start};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::broker as wire;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};

use crate::common::{Daemon, volume};

pub const MIB: u64 = 1 << 20;

/// Reports the test as skipped and returns `true` if a required program is missing.
pub fn without(test: &str) -> bool {
    let programs = ["qemu-img", "qemu-io", "nbdinfo", "nbdcopy"];
    let installed = |program: &&str| {
        let places = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&places).any(|place| place.join(program).exists())
    };
    let absent = programs.into_iter().find(|program| !installed(program));
    if let Some(program) = absent {
        host_util::skip!(
            test,
            "`{program}` is not installed (qemu-utils, libnbd-bin)"
        );
    }
    absent.is_some()
}

/// Runs a program, and returns its output or its error messages.
pub async fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program)
        .args(arguments)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(PATIENCE, output).await;
    let output = output
        .map_err(|_| format!("{program} does not end"))?
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(text(&output.stderr) + &text(&output.stdout))
}

/// Runs a program that must succeed.
pub async fn succeed(program: &str, arguments: &[&str]) -> String {
    let result = run(program, arguments).await;
    result.unwrap_or_else(|said| panic!("{program} {arguments:?}: {said}"))
}

/// A volume with its cluster's broker; an embedded NFS server, unless it is a directory.
pub struct Storage {
    server: Option<Server>,
    address: SocketAddr,
    pub root: tempfile::TempDir,
    pub url: String,
    daemon: Daemon,
}

impl Storage {
    pub async fn start() -> Storage {
        let root = tempfile::tempdir().unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let server = start(Config::new(any, root.path())).await.unwrap();
        let mut storage = Storage::of(server.url()).await;
        storage.address = server.addr;
        storage.root = root;
        storage.server = Some(server);
        storage
    }

    pub async fn of(url: String) -> Storage {
        let mut daemon = Daemon::start().await;
        daemon.adopt(&url).await.unwrap();
        Storage {
            server: None,
            address: "127.0.0.1:0".parse().unwrap(),
            root: tempfile::tempdir().unwrap(),
            url,
            daemon,
        }
    }

    pub async fn create(&mut self, path: &str, size_bytes: u64, token: u32) {
        let created = self.daemon.create(&self.url, path, size_bytes, token);
        created.await.unwrap();
    }

    /// Creates a disk from an image.
    pub async fn create_from(
        &mut self,
        path: &str,
        size_bytes: u64,
        image: &Path,
    ) -> Result<(), String> {
        let request = wire::CreateDiskRequest {
            volume: Some(volume(&self.url)),
            path: path.into(),
            size_bytes,
            token: 1,
            image: image.display().to_string(),
            ..Default::default()
        };
        let created = self.daemon.client.create_disk(request).await;
        created
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }

    pub async fn claim(&mut self, path: &str, token: u32) {
        let claim = self.daemon.claim(&self.url, path, token).await;
        assert!(claim.acknowledged, "{claim:?}");
    }

    pub async fn go_away(&mut self) {
        self.server.take().unwrap().shutdown().await;
    }

    pub async fn come_back(&mut self) {
        let config = Config::new(self.address, self.root.path());
        self.server = Some(start(config).await.unwrap());
    }
}

/// `storage-broker export` as a process; killed when dropped.
#[derive(Debug)]
pub struct Exporter {
    child: Child,
    stderr: ChildStderr,
    /// The address for NBD clients.
    pub uri: String,
    _directory: tempfile::TempDir,
}

impl Exporter {
    /// Exports a disk on a socket of its own.
    pub async fn start(volume: &str, disk: &str, token: u32, more: &[&str]) -> Exporter {
        let started = Exporter::try_start(volume, disk, token, more).await;
        started.unwrap_or_else(|said| panic!("{said}"))
    }

    pub async fn try_start(
        volume: &str,
        disk: &str,
        token: u32,
        more: &[&str],
    ) -> Result<Exporter, String> {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("nbd").display().to_string();
        let arguments = [&["--socket", &socket][..], more].concat();
        let mut exporter = Exporter::try_start_at(volume, disk, token, &arguments).await?;
        exporter._directory = directory;
        Ok(exporter)
    }

    /// Starts an export whose `arguments` specify the socket or address.
    pub async fn try_start_at(
        volume: &str,
        disk: &str,
        token: u32,
        arguments: &[&str],
    ) -> Result<Exporter, String> {
        let token = format!("t{token}");
        let mut child = Command::new(env!("CARGO_BIN_EXE_storage-broker"))
            .args(["export", "--volume", volume, "--disk", disk])
            .args(["--token", &token])
            .args(arguments)
            .env("RUST_LOG", "warn")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut uri = String::new();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        stdout.read_line(&mut uri).await.unwrap();
        let mut exporter = Exporter {
            stderr: child.stderr.take().unwrap(),
            child,
            uri: uri.trim().to_owned(),
            _directory: tempfile::tempdir().unwrap(),
        };
        if exporter.uri.is_empty() {
            return Err(exporter.wait().await.unwrap_err());
        }
        Ok(exporter)
    }

    /// Connects with Baton's own client.
    pub async fn connect(&self) -> NbdDisk {
        let (_, socket) = self.uri.split_once("socket=").unwrap();
        let stream = tokio::net::UnixStream::connect(Path::new(socket)).await;
        NbdDisk::connect(stream.unwrap(), "").await.unwrap()
    }

    /// Waits for the process to exit.
    pub async fn ended(mut self) -> Result<(), String> {
        self.wait().await
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn stop(mut self) -> Result<(), String> {
        let pid = Pid::from_raw(self.child.id().unwrap() as i32);
        kill(pid, Signal::SIGTERM).unwrap();
        self.wait().await
    }

    async fn wait(&mut self) -> Result<(), String> {
        let mut said = String::new();
        let ended = async {
            self.stderr.read_to_string(&mut said).await.unwrap();
            self.child.wait().await.unwrap()
        };
        let status = tokio::time::timeout(PATIENCE, ended).await;
        if status.expect("the export does not end").success() {
            return Ok(());
        }
        Err(said)
    }
}
