//! The storage server: the embedded one, or nfs-ganesha under root_squash.

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use clusterctl::local::LocalCluster;
use host_util::testing::wait_until_blocking;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

/// Which server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ServerKind {
    /// `storage-broker serve-nfs`.
    Embedded,
    /// nfs-ganesha with its portmapper.
    Ganesha,
}

/// Ganesha's exported subdirectories. `LocalCluster` knows only the first.
const EXPORTS: [&str; 2] = ["export", "second"];
/// The volume on the second export.
pub const SECOND_VOLUME: &str = "vol-b";
const NFS_PORT: u16 = 2049;
const MOUNT_PORT: u16 = 20048;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// An nfs-ganesha process in the storage network namespace and its own mount namespace.
pub struct Ganesha {
    folder: PathBuf,
    enter: Vec<String>,
    address: SocketAddr,
    running: Option<Child>,
    /// The latest Unix second in which the current process may have started.
    began_in: u64,
}

impl Drop for Ganesha {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Ganesha {
    /// Writes the configuration and creates the exports in `folder`.
    pub fn prepare(
        folder: &Path,
        enter: Vec<String>,
        address: SocketAddr,
    ) -> anyhow::Result<Ganesha> {
        // The server accesses the exports with each caller's credentials.
        let open = std::fs::Permissions::from_mode(0o777);
        let mut exports = String::new();
        for (id, name) in (1..).zip(EXPORTS) {
            let export = folder.join(name);
            std::fs::create_dir_all(&export)?;
            for path in export.ancestors().take(4) {
                std::fs::set_permissions(path, open.clone())?;
            }
            exports.push_str(&format!(
                "EXPORT {{ Export_Id = {id}; Path = {}; Pseudo = /{name}; Access_Type = RW;
                    Squash = Root_Squash; SecType = sys; Protocols = 3; Transports = TCP;
                    FSAL {{ Name = VFS; }} }}\n",
                export.display()
            ));
        }
        // A local cluster in the same namespace needs the NFS port on other loopback addresses.
        let bind = match address.ip() {
            ip if ip.is_loopback() => format!("Bind_addr = {ip};"),
            _ => String::new(),
        };
        let configuration = format!(
            "NFS_CORE_PARAM {{ {bind} NFS_Port = {NFS_PORT}; MNT_Port = {MOUNT_PORT}; Protocols = 3;
                Enable_NLM = false; Enable_RQUOTA = false; mount_path_pseudo = false; }}
             NFSV4 {{ Graceless = true; }}
             {exports}"
        );
        std::fs::write(folder.join("ganesha.conf"), configuration)?;
        Ok(Ganesha {
            folder: folder.to_owned(),
            enter,
            address,
            running: None,
            began_in: 0,
        })
    }

    /// The address of the cluster's first volume.
    pub fn url(&self) -> String {
        self.url_of(EXPORTS[0])
    }

    fn url_of(&self, export: &str) -> String {
        let export = self.folder.join(export);
        format!(
            "nfs://{}{}?mountport={MOUNT_PORT}",
            self.address,
            export.display()
        )
    }

    /// Starts the server and waits until it accepts connections.
    ///
    /// Ganesha's write verifier is its start time in seconds, so no client could detect a restart within the same
    /// second. This function therefore waits for the next second.
    pub fn start(&mut self) -> anyhow::Result<()> {
        wait_until_blocking("the next second", || {
            Ok((second()? != self.began_in).then_some(()))
        })?;
        let folder = self.folder.display();
        // The portmapper and ganesha keep sockets, locks and state at fixed places.
        let script = format!(
            "set -e; mount --make-rprivate /; mount -t tmpfs tmpfs /run; mkdir -p /run/ganesha /var/lib/nfs; \
             mount -t tmpfs tmpfs /var/lib/nfs; mkdir -p /var/lib/nfs/ganesha; rpcbind -f -w & \
             until rpcinfo >/dev/null 2>&1; do :; done; \
             exec ganesha.nfsd -F -f {folder}/ganesha.conf -L {folder}/ganesha.log -p {folder}/ganesha.pid"
        );
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.folder.join("ganesha.out"))?;
        let (first, rest) = self.enter.split_first().context("no namespace")?;
        let child = Command::new(first)
            .args(rest)
            .args([
                "setpriv",
                "--pdeathsig",
                "KILL",
                "unshare",
                "--mount",
                "sh",
                "-c",
                &script,
            ])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .context("cannot start nfs-ganesha")?;
        self.running = Some(child);
        for port in [NFS_PORT, MOUNT_PORT] {
            let address = SocketAddr::new(self.address.ip(), port);
            let connect = || {
                Ok(Some(std::net::TcpStream::connect_timeout(
                    &address,
                    CONNECT_TIMEOUT,
                )?))
            };
            wait_until_blocking(&format!("nfs-ganesha at {address} (see {folder})"), connect)?;
        }
        self.began_in = second()?;
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.running.take() {
            if let Ok(pid) = i32::try_from(child.id()) {
                // The process may have exited already.
                let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            }
            let _ = child.wait();
        }
    }
}

fn second() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())
}

/// The cluster's storage server.
pub enum Server {
    /// Run by the local cluster.
    Embedded,
    /// Run by the harness.
    Ganesha(Ganesha),
}

impl Server {
    pub fn kill(&mut self, local: &LocalCluster) {
        match self {
            Server::Embedded => {
                for pid in self.processes(local) {
                    // The process may have exited already.
                    let _ = kill(pid, Signal::SIGKILL);
                    let _ = nix::sys::wait::waitpid(pid, None);
                }
            }
            Server::Ganesha(ganesha) => ganesha.kill(),
        }
    }

    pub fn start(&mut self, local: &mut LocalCluster) -> anyhow::Result<()> {
        match self {
            Server::Embedded => Ok(local.start_nfs()?),
            Server::Ganesha(ganesha) => ganesha.start(),
        }
    }

    pub fn processes(&self, local: &LocalCluster) -> Vec<Pid> {
        clusterctl::local::processes_of(&local.nfs.folder)
            .into_iter()
            .map(Pid::from_raw)
            .collect()
    }

    /// Returns the second volume's URL, if the server has one.
    pub fn second(&self) -> Option<String> {
        match self {
            Server::Embedded => None,
            Server::Ganesha(ganesha) => Some(ganesha.url_of(EXPORTS[1])),
        }
    }

    /// Returns a volume's directory.
    pub fn root(&self, local: &LocalCluster, volume: &str) -> PathBuf {
        let first = local.nfs_root();
        match volume {
            SECOND_VOLUME => first.with_file_name(EXPORTS[1]),
            _ => first,
        }
    }

    /// Returns the export path, the NFS port and the MOUNT port.
    pub fn mount_point(&self, local: &LocalCluster, volume: &str) -> (String, u16, u16) {
        let root = self.root(local, volume).display().to_string();
        match self {
            Server::Embedded => ("/baton".into(), NFS_PORT, NFS_PORT),
            Server::Ganesha(_) => (root, NFS_PORT, MOUNT_PORT),
        }
    }
}
