//! The cluster under test: its processes, its volumes, and their directories on this host.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::Ordering;

use anyhow::{Context, ensure};
use clusterctl::local::{LocalCluster, Member, processes_of};
use host_util::testing::wait_until_blocking;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use super::client::{Client, INTERRUPTED, items, text};
use super::reader::Reader;
use super::servers::{POOL_VOLUME, ServerVolumes};
use super::stored_file::Store;
use super::world::{LOCAL_VOLUME, LUN_VOLUME, NODES};

/// The NFS volume that `dev up` creates.
pub const NFS_VOLUME: &str = "vol-a";
pub(super) const LUN_BYTES: u64 = 16 << 30;

/// Variables for all processes of a cluster.
pub(super) type Environment = Vec<(&'static str, String)>;

/// A local cluster, whose processes are killed when it is dropped.
#[derive(Debug)]
pub struct Cluster {
    pub client: Client,
    /// Holds the nodes' data, the volumes and local backups.
    pub folder: PathBuf,
    /// The directory of each volume, or the file behind a LUN. A pool has neither; see `Cluster::stores`.
    pub volumes: BTreeMap<&'static str, PathBuf>,
    pub(super) servers: ServerVolumes,
    /// Runs NBD connections, and any relay.
    pub runtime: Runtime,
    pub(super) local: LocalCluster,
    /// The time by which the nodes' wall clocks are ahead.
    pub(super) clock_shift_s: i64,
}

impl Cluster {
    /// Starts a cluster of the build in `programs`, inside the empty directory `folder`.
    pub fn start(programs: &Path, folder: &Path, nodes: u8) -> anyhow::Result<Cluster> {
        Cluster::start_with(programs, folder, nodes, Vec::new())
    }

    pub(super) fn start_with(
        programs: &Path,
        folder: &Path,
        nodes: u8,
        environment: Environment,
    ) -> anyhow::Result<Cluster> {
        let mut client = Client::new(programs, folder);
        client.variables.extend(environment.iter().cloned());
        client.query(&format!("dev up --dir cluster --nodes {nodes}"))?;
        let mut local = LocalCluster::load(&folder.join("cluster"))?;
        for member in local.nodes.iter().chain([&local.nfs]) {
            let name = member.name.clone();
            local.plan.programs.insert(name, programs.into());
        }
        for (name, value) in environment {
            local.plan.environment.insert(name.into(), value);
        }
        Cluster::around(client, local, new_runtime()?)
    }

    /// Takes over a new cluster in the client's folder, and changes its settings for the tests.
    pub(super) fn around(
        mut client: Client,
        local: LocalCluster,
        runtime: Runtime,
    ) -> anyhow::Result<Cluster> {
        let folder = client.folder().to_owned();
        client.variables = vec![
            ("CLUSTERCTL_SERVER", local.endpoint_of_all()?.servers),
            ("CLUSTERCTL_TOKEN", local.token()?.line()),
        ];
        if let Some(key) = &local.recovery_key {
            let key = key.expose().to_owned();
            client.variables.push(("BATON_RECOVERY_KEY", key));
        }
        // The VMs get only the NICs that actions add.
        for pid in clusterctl::local::processes_of(&folder.join("cluster/nat")) {
            client.query("network remove nat")?;
            kill(pid);
        }
        // An automatic migration would make the next step's refusals unpredictable.
        client.query("cluster set balance_auto=false")?;
        let request = proto::admin::SettingsSetRequest {
            change: crate::bad_input::change(),
            // The checks count files. An older release ignores this setting.
            settings: Some(proto::admin::Settings {
                trash_retention_s: Some(1),
                ..Default::default()
            }),
            prune: false,
        };
        runtime.block_on(async {
            anyhow::Ok(local.connect_any().await?.api.settings_set(request).await?)
        })?;
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            runtime.spawn(async move {
                if let Ok(mut signals) = signal(kind) {
                    signals.recv().await;
                    INTERRUPTED.store(true, Ordering::Relaxed);
                }
            });
        }
        Ok(Cluster {
            client,
            folder,
            volumes: BTreeMap::from([(NFS_VOLUME, local.nfs_root())]),
            servers: ServerVolumes::default(),
            runtime,
            local,
            clock_shift_s: 0,
        })
    }

    /// Adds the subdirectory `name` as a `dir:` volume of one node, or of all.
    pub fn add_directory(&mut self, name: &'static str, node: Option<&str>) -> anyhow::Result<()> {
        let path = self.folder.join(name);
        fs::create_dir_all(&path)?;
        let url = format!("dir:{}", path.display());
        let mut args = vec!["volume", "add", name, &url];
        args.extend(node.into_iter().flat_map(|node| ["--nodes", node]));
        self.client.spawn_args(&args)?.finish()?;
        self.volumes.insert(name, path);
        Ok(())
    }

    /// Adds a sparse file as a `lun:` volume. Each file on it takes at least 32 MiB.
    pub fn add_lun(&mut self, name: &'static str) -> anyhow::Result<()> {
        let path = self.folder.join(format!("{name}.lun"));
        fs::File::create(&path)?.set_len(LUN_BYTES)?;
        let url = format!("lun:{}", path.display());
        self.client
            .spawn_args(&["volume", "add", name, &url])?
            .finish()?;
        self.volumes.insert(name, path);
        Ok(())
    }

    /// Adds one of [`Cluster::stores`] that the cluster does not have.
    pub(super) fn add_volume(&self, name: &str) -> anyhow::Result<()> {
        let add = format!("volume add {name} {}", self.location(name));
        self.client.run(&add).map(drop)
    }

    /// A volume's URL, followed by the options that it needs.
    fn location(&self, name: &str) -> String {
        self.servers.location(name).unwrap_or_else(|| {
            let path = self.volumes[name].display();
            match name {
                NFS_VOLUME => format!(
                    "{} --tls-ca cluster/nfs/tls/ca.pem",
                    self.local.volume_url()
                ),
                LUN_VOLUME => format!("lun:{path}"),
                LOCAL_VOLUME => format!("dir:{path} --nodes {}", NODES[0]),
                _ => format!("dir:{path}"),
            }
        })
    }

    /// Every volume, with the place where it keeps its files.
    pub(super) fn stores(&self) -> BTreeMap<&'static str, Store> {
        let store = |path: &PathBuf| {
            if path.is_dir() {
                Store::Directory(path.clone())
            } else {
                Store::Lun(path.clone())
            }
        };
        let paths = self.volumes.iter().map(|(name, path)| (*name, store(path)));
        let pool = self.servers.pool.clone();
        paths
            .chain(pool.map(|it| (POOL_VOLUME, Store::Pool(it))))
            .collect()
    }

    /// The program name and process ID of every process of a node.
    pub fn processes(&self, node: usize) -> Vec<(String, i32)> {
        let named = |pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
            Some((name.trim().to_owned(), pid))
        };
        let pids = processes_of(&self.local.nodes[node].folder);
        pids.into_iter().filter_map(named).collect()
    }

    /// Waits until every node is up and has a vote, and every volume is healthy.
    pub fn wait_until_healthy(&self) -> anyhow::Result<()> {
        self.client.eventually(|| {
            let nodes = self.local.nodes.len();
            for node in &self.local.nodes {
                let status = self.client.query(&format!("-s {} status", node.address))?;
                self.lift_quarantines(&status)?;
                let is_whole =
                    status["nodes_up"] == nodes && items(&status, "voters").len() == nodes;
                ensure!(is_whole, "the cluster is degraded: {status}");
            }
            for volume in self.client.list("volume list")? {
                ensure!(volume["state"] == "healthy", "unhealthy volume: {volume}");
            }
            Ok(())
        })
    }

    /// A node that is lost repeatedly takes no VMs until an operator allows it.
    fn lift_quarantines(&self, status: &serde_json::Value) -> anyhow::Result<()> {
        for alert in items(status, "alerts") {
            let is_named = |node: &&Member| text(alert, "text").contains(&node.name);
            if alert["kind"] == "node-quarantined"
                && let Some(node) = self.local.nodes.iter().find(is_named)
            {
                self.client.run(&format!("uncordon {}", node.name))?;
            }
        }
        Ok(())
    }

    /// Loses every node with its data, and rebuilds the cluster from the state backup in `file`.
    pub(super) fn rebuild_from(&mut self, file: &str) -> anyhow::Result<()> {
        self.restore_first_node(file)?;
        self.join_other_nodes()
    }

    pub(super) fn restore_first_node(&mut self, file: &str) -> anyhow::Result<()> {
        let socket = self.replace_all_nodes()?;
        let restore = ["cluster", "backup", "restore", file, "--hosts-are-off"];
        self.client
            .note(format!("clusterctl {}", restore.join(" ")));
        let args = [&["-s", &socket][..], &restore].concat();
        self.client.spawn_args(&args)?.finish()?;
        // The restore has suspended the token, and the socket needs none.
        self.client
            .variables
            .retain(|(variable, _)| *variable != "CLUSTERCTL_TOKEN");
        let create = format!("-s {socket} token create admin --role admin");
        let token = text(&self.client.run(&create)?, "token").to_owned();
        if let Some(reader) = &mut self.client.reader {
            reader.use_token(&token)?;
        }
        self.client.variables.push(("CLUSTERCTL_TOKEN", token));
        Ok(())
    }

    pub(super) fn join_other_nodes(&mut self) -> anyhow::Result<()> {
        self.client.eventually(|| self.client.query("status"))?;
        for node in 1..self.local.nodes.len() {
            self.join(node)?;
        }
        self.supply_credentials()
    }

    /// Loses every node with its data, and creates a cluster that takes over the volumes.
    pub(super) fn rebuild_from_volumes(&mut self) -> anyhow::Result<()> {
        let (socket, location) = (self.replace_all_nodes()?, self.location(NFS_VOLUME));
        let init = format!("-s {socket} cluster init local --loopback --takes-over {location}");
        let created = self.client.run(&init)?;
        for (variable, value) in &mut self.client.variables {
            match *variable {
                "CLUSTERCTL_TOKEN" => *value = text(&created, "access_token").into(),
                "BATON_RECOVERY_KEY" => *value = text(&created, "recovery_key").into(),
                _ => {}
            }
        }
        self.client.eventually(|| self.client.query("status"))?;
        self.client.run("cluster set balance_auto=false")?;
        (1..self.local.nodes.len()).try_for_each(|node| self.join(node))?;
        self.wait_until_healthy()?;
        self.stores()
            .into_keys()
            .try_for_each(|name| self.add_volume(name))?;
        self.wait_until_healthy()
    }

    /// Erases all nodes, starts the first one, and returns its socket.
    fn replace_all_nodes(&mut self) -> anyhow::Result<String> {
        self.client.note("kill and erase all nodes");
        self.kill_all_nodes();
        (0..self.local.nodes.len()).try_for_each(|node| self.erase(node))?;
        self.start_empty_node(0)
    }

    /// Loses every node but `survivor`, which is off, and rebuilds the cluster from its log.
    pub(super) fn rebuild_around(&mut self, survivor: usize) -> anyhow::Result<()> {
        let lost: Vec<usize> = (0..self.local.nodes.len())
            .filter(|node| *node != survivor)
            .collect();
        let names: Vec<&str> = lost
            .iter()
            .map(|node| self.local.nodes[*node].name.as_str())
            .collect();
        let gone = names.join(",");
        self.client.note(format!("kill and erase {gone}"));
        lost.iter().for_each(|node| self.kill_node(*node));
        lost.iter().try_for_each(|node| self.erase(*node))?;

        self.client
            .note(format!("clusterd recover-from-quorum-loss --gone {gone}"));
        let node = &self.local.nodes[survivor];
        let mut recover = self.client.command("clusterd");
        recover
            .arg("--data-dir")
            .arg(&node.folder)
            .args(["--name", &node.name]);
        recover.args(["recover-from-quorum-loss", "--gone", &gone]);
        let plan = String::from_utf8(recover.output()?.stderr)?;
        let phrase = plan
            .split("--confirm '")
            .nth(1)
            .and_then(|rest| rest.split('\'').next());
        let phrase = phrase.with_context(|| format!("the recovery is refused: {plan}"))?;
        let output = recover
            .args(["--hosts-are-off", "--confirm", phrase])
            .output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "the recovery failed: {message}");

        self.local.start_node(survivor)?;
        self.client.eventually(|| self.client.query("status"))?;
        lost.into_iter().try_for_each(|node| self.join(node))
    }

    /// Moves the data directory of a dead node aside, which keeps its logs.
    fn erase(&self, node: usize) -> anyhow::Result<()> {
        let node = &self.local.nodes[node];
        let logs = self.folder.join(format!("erased-{}", node.name));
        if logs.exists() {
            fs::remove_dir_all(&logs)?;
        }
        Ok(fs::rename(&node.folder, logs)?)
    }

    /// Starts a node that belongs to no cluster, and returns its socket once it answers.
    fn start_empty_node(&mut self, node: usize) -> anyhow::Result<String> {
        self.local.start_node(node)?;
        self.runtime.block_on(self.local.connect_socket(node))?;
        let socket = self.local.nodes[node].folder.join("clusterd.sock");
        Ok(socket.display().to_string())
    }

    fn join(&mut self, node: usize) -> anyhow::Result<()> {
        // The client must not reach the empty node.
        let invitation = self
            .client
            .run(&format!("node add {}", self.local.nodes[node].name))?;
        self.start_empty_node(node)?;
        let node = &self.local.nodes[node];
        let token = text(&invitation, "line").rsplit([' ', '<']).next();
        let mut join = self.client.command("clusterd");
        let mut join = join
            .arg("--data-dir")
            .arg(&node.folder)
            // The test host need not pass the production host check.
            .args(["join", "--skip-check"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let stdin = join.stdin.take().zip(token);
        let (mut stdin, token) = stdin.context("`node add` printed no token")?;
        stdin.write_all(token.as_bytes())?;
        drop(stdin);
        let output = join.wait_with_output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{} cannot join: {message}",
            node.name
        );
        Ok(())
    }

    pub(super) fn kill_all_nodes(&mut self) {
        (0..self.local.nodes.len()).for_each(|node| self.kill_node(node));
    }

    /// Kills all processes of a node.
    pub(super) fn kill_node(&mut self, node: usize) {
        self.client.reader.iter().for_each(Reader::disconnect);
        self.local.kill_node(node);
    }

    /// Kills a node's processes of one program, and waits until they are gone.
    pub(super) fn kill_program(&self, node: usize, program: &str) {
        self.client.reader.iter().for_each(Reader::disconnect);
        let processes = self.processes(node).into_iter();
        processes
            .filter(|(name, _)| name == program)
            .for_each(|(_, pid)| kill(pid));
    }

    /// Kills the NFS server and waits until it is gone.
    pub(super) fn kill_nfs_server(&self) {
        processes_of(&self.local.nfs.folder)
            .into_iter()
            .for_each(kill);
    }
}

pub(super) fn new_runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in 0..self.local.nodes.len() {
            self.local.kill_node(node);
        }
        self.kill_nfs_server();
    }
}

/// Sends SIGKILL to a process of the cluster, and waits until it has released its ports and locks.
///
/// A dying process loses its command line earlier than those, so its absence from a listing proves nothing.
pub(super) fn kill(pid: i32) {
    // An error means that it has exited already.
    let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL);
    // A listing of the threads can end early while they exit, so this reads their count.
    let has_exited =
        |status: String| status.contains("State:\tZ") && status.contains("Threads:\t1\n");
    // This also runs in `drop`, and a survivor shows in the next step.
    let _ = wait_until_blocking("the process's exit", || {
        let status = fs::read_to_string(format!("/proc/{pid}/status"));
        Ok(status.ok().is_none_or(has_exited).then_some(()))
    });
}
