//! A test cluster of real processes. Tests can cut any link and kill any node.
//!
//! Each test guest has a *witness* file outside the cluster, in which its monitors record the blocks that it flushed
//! and the blocks that it found at each boot. Comparing the two reveals lost writes.

pub mod faults;
mod report;
mod vms;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clusterctl::client::Connection;
use clusterctl::local::relay::Relay;
use clusterctl::local::{LocalCluster, Plan};
use host_util::lock::MutexExt;
use proto::admin::{
    EventView, EventsRequest, NodeListRequest, NodeView, Settings, SettingsSetRequest,
};

use self::faults::{Links, Processes};
pub use self::report::wrong_data;
pub use self::vms::TestVm;

/// The timeout of every wait.
pub const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// If this variable is set, every cluster's directory is kept, with its logs.
const KEEP_LOGS: &str = "BATON_TEST_KEEP";

#[derive(Clone, Debug)]
pub struct Setup {
    pub nodes: u8,
    /// Use the fast lease profile.
    pub fast: bool,
    /// The memory that each node offers.
    pub memory_mib: u64,
    /// Whether every link goes through a relay and can be cut.
    pub relay: bool,
    /// A bridge name for VMs; `lan` maps to the bridge `lan-n1` on n1.
    pub bridge: Option<String>,
    /// Additional environment variables for every node.
    pub environment: BTreeMap<String, String>,
    /// Whether the NFS server requires TLS.
    pub nfs_tls: bool,
    /// Program directories by node name. Other nodes run this build.
    pub programs: BTreeMap<String, PathBuf>,
    /// Whether the file `clock` in a node's directory shifts its clocks.
    pub clocks: bool,
    /// Whether deleted disks go to the trash, as in a new cluster, instead of disappearing.
    pub trash: bool,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            fast: true,
            memory_mib: 2048,
            relay: true,
            bridge: None,
            environment: BTreeMap::new(),
            nfs_tls: false,
            programs: BTreeMap::new(),
            clocks: false,
            trash: false,
        }
    }
}

/// A running cluster. Dropping it kills every process and removes its directory.
pub struct TestCluster {
    pub local: Processes,
    pub relay: Links,
    ready_at_ms: u64,
    witnesses: PathBuf,
    folder: Option<tempfile::TempDir>,
}

/// Gives each cluster of this process its own addresses.
static NEXT: AtomicU8 = AtomicU8::new(0);

/// A process reserves the third address octet `x` by listening on this port of `127.99.x.1`.
const CLAIM_PORT: u16 = 7439;

/// Reserves a third address octet for this process's lifetime, so that tests can run clusters in parallel.
fn reserve_third_octet() -> anyhow::Result<u8> {
    static OWN: Mutex<Option<(u8, TcpListener)>> = Mutex::new(None);
    let mut own = OWN.locked();
    if let Some((third, _)) = &*own {
        return Ok(*third);
    }
    let begin = (std::process::id() % 250) as u8;
    for third in (begin..250).chain(0..begin) {
        let address = SocketAddr::from(([127, 99, third, 1], CLAIM_PORT));
        if let Ok(listener) = TcpListener::bind(address) {
            *own = Some((third, listener));
            return Ok(third);
        }
    }
    anyhow::bail!("250 processes of this host run test clusters")
}

/// Makes deletions immediate, for tests that count files. An older release ignores the request.
pub async fn turn_off_trash(local: &LocalCluster) -> anyhow::Result<()> {
    let request = SettingsSetRequest {
        change: Some(clusterctl::client::change(None, "test")),
        settings: Some(Settings {
            trash_retention_s: Some(0),
            ..Settings::default()
        }),
    };
    local.connect_any().await?.api.settings_set(request).await?;
    Ok(())
}

impl TestCluster {
    /// Starts a cluster. On failure, the error names the directory with the logs.
    pub async fn start(setup: Setup) -> anyhow::Result<TestCluster> {
        let folder = tempfile::Builder::new().prefix("baton-test-").tempdir()?;
        let third = reserve_third_octet()?;
        let second = 100 + NEXT.fetch_add(1, Ordering::Relaxed) % 64 * 2;
        let plan = Plan {
            folder: folder.path().join("cluster"),
            subnet: [127, second, third],
            memory_mib: setup.memory_mib,
            cpus: 4,
            fast: setup.fast,
            relay: setup.relay.then_some([127, second + 1, third]),
            failpoints: true,
            bridge: setup.bridge.clone(),
            environment: setup.environment.clone(),
            nfs_tls: setup.nfs_tls,
            clocks: setup.clocks,
            programs: setup.programs.clone(),
            ..Plan::default()
        };
        let pairs = if setup.relay {
            plan.relay_pairs(setup.nodes)
        } else {
            Vec::new()
        };
        let relay = Relay::start(&pairs)
            .await
            .context("cannot start the relay")?;
        let witnesses = folder.path().join("witnesses");
        std::fs::create_dir_all(&witnesses)?;
        let cluster = match LocalCluster::up(plan, setup.nodes, |_| {}).await {
            Ok(local) => TestCluster {
                local: Processes(local),
                relay: Links(relay),
                ready_at_ms: faults::now_ms(),
                witnesses,
                folder: Some(folder),
            },
            Err(error) => {
                let kept = folder.keep();
                report::DaemonLog::read(&kept.join("cluster")).print();
                bail!("{error} (kept: {})", kept.display())
            }
        };
        if !setup.trash {
            turn_off_trash(&cluster.local).await?;
        }
        Ok(cluster)
    }

    /// Wraps a running cluster without relays, and takes ownership of its directory.
    pub async fn around(
        local: LocalCluster,
        folder: tempfile::TempDir,
    ) -> anyhow::Result<TestCluster> {
        let witnesses = folder.path().join("witnesses");
        std::fs::create_dir_all(&witnesses)?;
        Ok(TestCluster {
            local: Processes(local),
            relay: Links(Relay::start(&[]).await?),
            ready_at_ms: faults::now_ms(),
            witnesses,
            folder: Some(folder),
        })
    }

    /// Returns the address by which the relay identifies a node or the NFS server (`nfs`).
    pub fn ip(&self, name: &str) -> IpAddr {
        if name == "nfs" {
            return self.local.nfs.address.ip();
        }
        self.local
            .nodes
            .iter()
            .find(|node| node.name == name)
            .map_or(IpAddr::from([127, 0, 0, 1]), |node| node.address.ip())
    }

    /// Cuts both directions between two nodes, or between a node and `nfs`.
    pub fn cut(&self, a: &str, b: &str) {
        self.relay.cut(self.ip(a), self.ip(b));
    }

    /// Cuts a node off from every other node, and from storage if asked.
    pub fn isolate(&self, name: &str, storage_too: bool) {
        for node in &self.local.nodes {
            if node.name != name {
                self.cut(name, &node.name);
            }
        }
        if storage_too {
            self.cut(name, "nfs");
        }
    }

    /// Connects to the first node that has not been killed.
    pub async fn api(&self) -> anyhow::Result<Connection> {
        self.local.connect_any().await.map_err(anyhow::Error::from)
    }

    pub async fn api_of(&self, name: &str) -> anyhow::Result<Connection> {
        self.local
            .connect(self.local.index_of(name)?)
            .await
            .map_err(anyhow::Error::from)
    }

    /// A node's direct address, for connections that do not go through the relay.
    pub fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.local
            .nodes
            .iter()
            .find(|node| node.name == name)
            .map(|node| node.address)
    }

    /// Arms the failpoints `name=action,…` in every process of a node. An empty string disarms them.
    pub fn arm(&self, node: &str, failpoints: &str) -> anyhow::Result<()> {
        faults::record();
        let at = self.local.index_of(node)?;
        Ok(std::fs::write(
            self.local.nodes[at].folder.join("failpoints"),
            failpoints,
        )?)
    }

    pub async fn nodes(&self) -> anyhow::Result<Vec<NodeView>> {
        Ok(self
            .api()
            .await?
            .api
            .node_list(NodeListRequest {})
            .await?
            .into_inner()
            .nodes)
    }

    pub async fn leader(&self) -> anyhow::Result<String> {
        self.wait("a leader", async || {
            Ok(self
                .nodes()
                .await?
                .into_iter()
                .find(|node| node.leader)
                .map(|node| node.name))
        })
        .await
    }

    pub async fn events(&self) -> anyhow::Result<Vec<EventView>> {
        let mut stream = self
            .api()
            .await?
            .api
            .events(EventsRequest::default())
            .await?
            .into_inner();
        let mut events = Vec::new();
        while let Some(event) = stream.message().await? {
            events.push(event);
        }
        Ok(events)
    }

    /// Polls until the closure returns a value. Errors are retried because tests kill nodes; the last one is returned
    /// after [`PATIENCE`].
    pub async fn wait<T>(
        &self,
        what: &str,
        mut look: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let found = look().await;
            match found {
                Ok(Some(value)) => return Ok(value),
                Ok(None) if Instant::now() > deadline => {
                    bail!("{what}: not within {} s", PATIENCE.as_secs())
                }
                Err(error) if Instant::now() > deadline => {
                    return Err(
                        error.context(format!("{what}: not within {} s", PATIENCE.as_secs()))
                    );
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Keeps the cluster's directory after the drop, and returns its path.
    pub fn keep_logs(&mut self) -> Option<PathBuf> {
        self.folder.take().map(tempfile::TempDir::keep)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.report();
        if (std::thread::panicking() || std::env::var_os(KEEP_LOGS).is_some())
            && let Some(kept) = self.keep_logs()
        {
            eprintln!("the cluster's logs: {}", kept.display());
        }
        for at in 0..self.local.nodes.len() {
            self.local.0.kill_node(at);
        }
        for pid in clusterctl::local::processes_of(&self.local.nfs.folder) {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            );
        }
    }
}
