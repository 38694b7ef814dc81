//! Runs a whole cluster on this host: several `clusterd` and an embedded NFS server, on loopback addresses.
//!
//! `cluster.json` in the cluster's directory records the processes, so that later commands find them. Programs are looked
//! up beside this one, then in `PATH`.

mod bootstrap;
mod folder;
mod nat;
mod process;
pub mod relay;

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proto::token::{AccessToken, Secret};
use serde::{Deserialize, Serialize};

use crate::client::{self, CliError, Connection, Endpoint};
use crate::private_file;
use folder::RECORD;
use process::{STOP_TIMEOUT, kill_all, kill_started, programs_of, spawn};

pub use process::{processes_of, program};

/// The port of every node's API.
pub const API_PORT: u16 = 7440;
/// The port of every node's metrics.
pub const METRICS_PORT: u16 = 7441;
/// Ports for memory streams.
pub const MIGRATION_PORTS: (u16, u16) = (7450, 7481);
/// The embedded NFS server's port.
pub const NFS_PORT: u16 = 2049;
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit of `cluster.json`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
pub const NODES_MAX: u8 = 9;

/// The configuration of a local cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    pub folder: PathBuf,
    /// Whether the directory was created for this cluster.
    #[serde(default)]
    pub owns_folder: bool,
    /// The files and directories that were created in it, besides those of the members and the network.
    #[serde(default)]
    pub entries: Vec<PathBuf>,
    /// The first three octets of the loopback addresses, such as `127.42.7`.
    pub subnet: [u8; 3],
    /// Whether to use addresses under `fd00::/16` instead. The caller must have assigned them (tests).
    #[serde(default)]
    pub ipv6: bool,
    /// Memory that each node offers, MiB.
    pub memory_mib: u64,
    /// CPUs that each node offers.
    pub cpus: u32,
    /// The fast lease profile.
    pub fast: bool,
    /// The first three octets of the relay's addresses, which the members advertise. With `None`, they connect
    /// directly.
    #[serde(default)]
    pub relay: Option<[u8; 3]>,
    /// Whether only the storage server is behind the relay.
    #[serde(default)]
    pub relays_storage_only: bool,
    /// Whether each node reads failpoints from the file `failpoints` in its directory (tests).
    #[serde(default)]
    pub failpoints: bool,
    /// Whether each node shifts its clocks by the file `clock` in its directory (tests).
    #[serde(default)]
    pub clocks: bool,
    /// A bridge for VMs. Node `n1` maps it to the host's bridge `NAME-n1` (tests).
    #[serde(default)]
    pub bridge: Option<String>,
    /// Additional environment variables for every node (tests).
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// A command prefix for each named member, which enters its namespace (tests).
    #[serde(default)]
    pub enter: BTreeMap<String, Vec<String>>,
    /// An alternative program directory for each named member (tests).
    #[serde(default)]
    pub programs: BTreeMap<String, PathBuf>,
    /// Whether the NFS server requires TLS.
    #[serde(default)]
    pub nfs_tls: bool,
    /// The URL of an external volume, which replaces the embedded NFS server (tests).
    #[serde(default)]
    pub volume: Option<String>,
    /// Settings that are changed before the other nodes join (tests).
    #[serde(skip)]
    pub settings: Option<proto::admin::Settings>,
}

/// A process of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    /// `n1`, or `nfs`.
    pub name: String,
    pub address: SocketAddr,
    pub folder: PathBuf,
    /// The process ID, or 0 while the member is down.
    pub pid: i32,
}

/// A running local cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalCluster {
    pub plan: Plan,
    pub nodes: Vec<Member>,
    pub nfs: Member,
    /// The first administrator's token, once the cluster is initialized.
    #[serde(default)]
    pub access_token: Option<Secret>,
    /// Decrypts the root CA's key.
    #[serde(default)]
    pub recovery_key: Option<Secret>,
}

impl Plan {
    /// The address of node `number` (from 1) or, for 0, of the NFS server.
    pub fn ip(&self, number: u8) -> IpAddr {
        self.ip_in(self.subnet, number)
    }

    /// Returns the address that other members connect to, which may be the relay's.
    pub(crate) fn advertised_ip(&self, number: u8) -> IpAddr {
        let relay = self.relay.filter(|_| self.is_relayed(number));
        self.ip_in(relay.unwrap_or(self.subnet), number)
    }

    fn is_relayed(&self, number: u8) -> bool {
        self.relay.is_some() && (number == 0 || !self.relays_storage_only)
    }

    fn ip_in(&self, [a, b, c]: [u8; 3], number: u8) -> IpAddr {
        let last = if number == 0 { 100 } else { 10 + number };
        if self.ipv6 {
            IpAddr::from([0xfd00, a.into(), b.into(), c.into(), 0, 0, 0, last.into()])
        } else {
            IpAddr::from([a, b, c, last])
        }
    }

    /// Returns a node's migration addresses. On loopback it gets two, to simulate two networks.
    fn migration_addresses(&self, ip: IpAddr) -> String {
        match ip {
            IpAddr::V4(ip) if ip.is_loopback() => {
                let [a, b, c, last] = ip.octets();
                format!("{ip},{a}.{b}.{c}.1{last}")
            }
            _ => ip.to_string(),
        }
    }

    /// Locates one of Baton's programs for a member.
    fn program_of(&self, member: &str, name: &str) -> Result<PathBuf, CliError> {
        match self.programs.get(member) {
            Some(folder) => Ok(folder.join(name)),
            None => program(name),
        }
    }

    /// Builds the command for a member's program, with the member's prefix.
    fn command_of(&self, member: &str, name: &str) -> Result<Command, CliError> {
        let path = self.program_of(member, name)?;
        let Some((first, rest)) = self.enter.get(member).and_then(|enter| enter.split_first())
        else {
            return Ok(Command::new(path));
        };
        let mut command = Command::new(first);
        command.args(rest).arg(path);
        Ok(command)
    }

    /// Returns the advertised and the real address of every relayed port.
    pub fn relay_pairs(&self, nodes: u8) -> Vec<(SocketAddr, SocketAddr)> {
        let pair = |number: u8, port: u16| {
            (
                SocketAddr::from((self.advertised_ip(number), port)),
                SocketAddr::from((self.ip(number), port)),
            )
        };
        let mut pairs = vec![pair(0, NFS_PORT)];
        for number in (1..=nodes).filter(|number| self.is_relayed(*number)) {
            pairs.push(pair(number, API_PORT));
            pairs.extend((MIGRATION_PORTS.0..=MIGRATION_PORTS.1).map(|port| pair(number, port)));
        }
        pairs
    }
}

impl LocalCluster {
    /// The URL of the shared volume.
    pub fn volume_url(&self) -> String {
        if let Some(volume) = &self.plan.volume {
            return volume.clone();
        }
        let server = SocketAddr::new(self.plan.advertised_ip(0), self.nfs.address.port());
        format!("nfs://{server}/baton")
    }

    /// The directory that the NFS server exports.
    pub fn nfs_root(&self) -> PathBuf {
        self.nfs.folder.join("export")
    }

    /// The directory of the NFS server's self-signed certificates.
    fn nfs_tls_directory(&self) -> PathBuf {
        self.nfs.folder.join("tls")
    }

    /// Returns the administrator's token. Fails before the cluster is initialized.
    pub fn token(&self) -> Result<AccessToken, CliError> {
        let line = self.access_token.as_ref().ok_or_else(|| {
            CliError::Local(
                "this local cluster has no token; start another: clusterctl dev up".into(),
            )
        })?;
        client::token(line.expose())
    }

    /// Returns the network endpoint of node `at`.
    pub fn endpoint(&self, at: usize) -> Result<Endpoint, CliError> {
        Ok(Endpoint {
            servers: self.nodes[at].address.to_string(),
            token: Some(self.token()?),
        })
    }

    /// Returns an endpoint that lists all nodes.
    pub fn endpoint_of_all(&self) -> Result<Endpoint, CliError> {
        let addresses: Vec<String> = self
            .nodes
            .iter()
            .map(|node| node.address.to_string())
            .collect();
        Ok(Endpoint {
            servers: addresses.join(","),
            token: Some(self.token()?),
        })
    }

    /// Connects to node `at` over the network, waiting until it answers.
    pub async fn connect(&self, at: usize) -> Result<Connection, CliError> {
        open_within(START_TIMEOUT, &self.endpoint(at)?).await
    }

    /// Connects to node `at` on its own socket, waiting until it answers.
    pub async fn connect_socket(&self, at: usize) -> Result<Connection, CliError> {
        let path = self.nodes[at].folder.join("clusterd.sock");
        open_within(START_TIMEOUT, &Endpoint::socket(path.display().to_string())).await
    }

    /// Connects to any node that is not down.
    pub async fn connect_any(&self) -> Result<Connection, CliError> {
        let living = self.nodes.iter().position(|node| node.pid != 0);
        self.connect(living.unwrap_or(0)).await
    }

    pub fn start_nfs(&mut self) -> Result<(), CliError> {
        let root = self.nfs_root();
        fs::create_dir_all(&root)?;
        let mut command = self.plan.command_of(&self.nfs.name, "storage-broker")?;
        command
            .arg("serve-nfs")
            .args(["--listen", &self.nfs.address.to_string()])
            .arg("--root")
            .arg(&root)
            .args(["--export", "/baton"]);
        if self.plan.nfs_tls {
            command
                .arg("--tls-self-signed")
                .arg(self.nfs_tls_directory());
            if self.plan.relay.is_some() {
                command.args(["--tls-name", &self.plan.advertised_ip(0).to_string()]);
            }
        }
        self.nfs.pid = spawn(&mut command, &self.nfs.folder.join("log"))?;
        Ok(())
    }

    /// Starts the clusterd of node `at`.
    pub fn start_node(&mut self, at: usize) -> Result<(), CliError> {
        let plan = &self.plan;
        let node = &mut self.nodes[at];
        fs::create_dir_all(&node.folder)?;
        let ip = node.address.ip();
        let number = u8::try_from(at + 1).map_err(CliError::local)?;
        let advertised = plan.advertised_ip(number);
        let at_port = |ip, port| SocketAddr::new(ip, port).to_string();
        let mut command = plan.command_of(&node.name, "clusterd")?;
        // An installed configuration belongs to this host's real node, with its watchdog and fence agents.
        if std::env::var_os("BATON_CONFIG").is_none() {
            command.env("BATON_CONFIG", "/dev/null");
        }
        command
            .arg("--data-dir")
            .arg(&node.folder)
            .args(["--name", &node.name])
            .args(["--listen", &node.address.to_string()])
            .args(["--advertise", &at_port(advertised, API_PORT)])
            .args(["--metrics-listen", &at_port(ip, METRICS_PORT)])
            .args([
                "--migration-ports",
                &format!("{}-{}", MIGRATION_PORTS.0, MIGRATION_PORTS.1),
            ])
            .args(["--memory-mib", &plan.memory_mib.to_string()])
            .args(["--cpus", &plan.cpus.to_string()])
            .arg("--vmm")
            .arg(plan.program_of(&node.name, "vmm")?)
            .arg("--broker")
            .arg(plan.program_of(&node.name, "storage-broker")?);
        match plan.is_relayed(number) {
            true => command
                .args(["--migration-listen", &ip.to_string()])
                .args(["--migration-advertise", &advertised.to_string()]),
            // These programs may be from an older release, which accepts only one address.
            false if plan.programs.contains_key(&node.name) => {
                command.args(["--migration-listen", &ip.to_string()])
            }
            false => command.args(["--migration-listen", &plan.migration_addresses(ip)]),
        };
        command.args(["--bridge", &plan.nat_mapping()]);
        if let Some(bridge) = &plan.bridge {
            command.args(["--bridge", &format!("{bridge}={bridge}-{}", node.name)]);
        }
        if host_util::guests::kvm().is_err() {
            command.env(host_util::guests::USER_MODE, "1");
        }
        command.envs(&plan.environment);
        if plan.clocks {
            let path = node.folder.join("clock");
            if !path.exists() {
                host_util::clock::write_shifts(&path, 0, 0)?;
            }
            command.env(host_util::clock::VARIABLE, path);
        }
        if plan.failpoints {
            let path = node.folder.join("failpoints");
            // Create the file in advance, because monitors open it only once.
            if !path.exists() {
                std::fs::write(&path, "")?;
            }
            command.env(
                host_util::failpoint::VARIABLE,
                format!("@{}", path.display()),
            );
        }
        node.pid = spawn(&mut command, &node.folder.join("clusterd.log"))?;
        Ok(())
    }

    /// Returns the index of the named node.
    pub fn index_of(&self, name: &str) -> Result<usize, CliError> {
        self.nodes
            .iter()
            .position(|node| node.name == name)
            .ok_or_else(|| {
                let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
                CliError::Local(format!(
                    "there is no node {name}; the nodes are: {}",
                    names.join(", ")
                ))
            })
    }

    /// Simulates a power failure by killing the node's clusterd, broker and monitors.
    pub fn kill_node(&mut self, at: usize) {
        // Kill clusterd first, because it starts the others. Use its PID, because a process in the middle of `exec` has
        // no command line to match.
        self.kill_clusterd(at);
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            let left = programs_of(&self.nodes[at].folder);
            if left.is_empty() || Instant::now() > deadline {
                return;
            }
            kill_all(&left, &self.nodes[at].folder);
        }
    }

    /// Kills only the clusterd of a node.
    pub fn kill_clusterd(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        kill_started(std::mem::take(&mut node.pid), &node.folder);
    }

    /// Kills every process of the cluster and removes its files.
    pub fn down(mut self) -> Result<(), CliError> {
        self.kill_everything();
        self.remove_files()
    }

    /// Kills every process of the cluster, and keeps its files.
    pub(crate) fn kill_everything(&mut self) {
        for at in 0..self.nodes.len() {
            self.kill_node(at);
        }
        for folder in self.plan.entries.iter().chain([&self.plan.nat_folder()]) {
            for pid in programs_of(folder) {
                kill_started(pid, folder);
            }
        }
        kill_all(&programs_of(&self.nfs.folder), &self.nfs.folder);
        kill_started(self.nfs.pid, &self.nfs.folder);
    }

    /// Writes `cluster.json` for later commands.
    pub fn save(&self) -> Result<(), CliError> {
        let path = self.plan.folder.join(RECORD);
        private_file::write(&path, &serde_json::to_vec_pretty(self)?)?;
        Ok(())
    }

    /// Reads `cluster.json`.
    pub fn load(folder: &Path) -> Result<LocalCluster, CliError> {
        let path = folder.join(RECORD);
        let text = private_file::read(&path, FILE_BYTES_MAX)
            .map_err(CliError::local)?
            .ok_or_else(|| {
                CliError::Local(format!(
                    "there is no local cluster in {}; start one: clusterctl dev up",
                    folder.display()
                ))
            })?;
        // The parser's message may quote the token.
        serde_json::from_str(&text).map_err(|_| {
            CliError::Local(format!(
                "{} is damaged, or was written by another version of clusterctl",
                path.display()
            ))
        })
    }
}

/// Retries connection errors until the timeout.
async fn open_within(timeout: Duration, endpoint: &Endpoint) -> Result<Connection, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        match Connection::open(endpoint).await {
            Ok(connection) => return Ok(connection),
            Err(error) if Instant::now() > deadline || !error.is_connection_error() => {
                return Err(error);
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_file_and_debug_protect_secrets() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let member = |name: &str| Member {
            name: name.into(),
            address: SocketAddr::from(([127, 0, 0, 1], API_PORT)),
            folder: folder.path().join(name),
            pid: 0,
        };
        let token = AccessToken {
            ca_sha256: "ab".repeat(32),
            id: "t1".into(),
            secret: Secret::new(&[7; 32]),
        };
        let cluster = LocalCluster {
            plan: Plan {
                folder: folder.path().to_owned(),
                ..Plan::default()
            },
            nodes: vec![member("n1"), member("n2")],
            nfs: member("nfs"),
            access_token: Some(Secret::from_text(&token.line())),
            recovery_key: Some(Secret::from_text("RECOVER-ME")),
        };
        cluster.save().expect("written");
        let path = folder.path().join("cluster.json");
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
        let read = LocalCluster::load(folder.path()).expect("read");
        assert_eq!(read.token().expect("a token"), token);
        assert_eq!(
            read.endpoint_of_all().expect("an endpoint").servers,
            "127.0.0.1:7440,127.0.0.1:7440"
        );
        let shown = format!("{read:?}");
        assert!(
            !shown.contains("RECOVER-ME") && !shown.contains("BT1."),
            "{shown}"
        );
    }
}
