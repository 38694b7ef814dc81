//! A test cluster of real processes. Tests can cut any link and kill any node.
//!
//! Each test guest has a *witness* file outside the cluster, in which its monitors record the blocks that it flushed
//! and the blocks that it found at each boot. Comparing the two reveals lost writes.

mod reaper;
mod report;
mod setup;
mod vms;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context, bail};
use clusterctl::client::Connection;
use clusterctl::local::relay::Relay;
use clusterctl::local::{LocalCluster, Plan};
use host_util::lock::MutexExt;
use host_util::testing::{PATIENCE, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use proto::admin::{EventView, EventsRequest, NodeListRequest, NodeView, Settings};
use proto::monitor::monitor_client::MonitorClient;
use proto::monitor::{DescribeRequest, MonitorStatus};

use self::reaper::Reaper;
pub use self::setup::{Leases, Setup};
pub use self::vms::TestVm;

/// If this variable is set, every cluster's directory is kept, with its logs.
const KEEP_LOGS: &str = "BATON_TEST_KEEP";

/// A running cluster. Dropping it kills every process and removes its directory.
pub struct TestCluster {
    pub local: LocalCluster,
    pub relay: Relay,
    /// The name or path of the `clusterctl` that runs commands.
    pub client: String,
    witnesses: PathBuf,
    _reaper: Reaper,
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

/// Returns the first three address octets of a new cluster, and those of its relay.
pub(crate) fn reserve_subnets() -> anyhow::Result<[[u8; 3]; 2]> {
    let third = reserve_third_octet()?;
    let second = 100 + NEXT.fetch_add(1, Ordering::Relaxed) % 64 * 2;
    Ok([[127, second, third], [127, second + 1, third]])
}

/// Shifts the wall clock of the processes that read `clock_file`.
pub fn shift_wall_clock(clock_file: &Path, shift_ns: i64) -> anyhow::Result<()> {
    Ok(host_util::clock::write_shifts(clock_file, 0, shift_ns)?)
}

impl TestCluster {
    /// Starts a cluster. On failure, the error names the directory with the logs.
    pub async fn start(setup: Setup) -> anyhow::Result<TestCluster> {
        Ok(TestCluster::start_with(setup, |_| Ok(())).await?.0)
    }

    /// Like [`TestCluster::start`], after `prepare` has adapted the plan, for example to network namespaces.
    pub async fn start_with<T>(
        setup: Setup,
        prepare: impl FnOnce(&mut Plan) -> anyhow::Result<T>,
    ) -> anyhow::Result<(TestCluster, T)> {
        let folder = tempfile::Builder::new().prefix("baton-test-").tempdir()?;
        let _during_start = Reaper::start(folder.path())?;
        let [subnet, relay_subnet] = reserve_subnets()?;
        let timing = setup.leases.settings();
        let mut plan = Plan {
            folder: folder.path().join("cluster"),
            subnet,
            memory_mib: setup.memory_mib,
            cpus: 4,
            fast: setup.leases != Leases::Standard,
            settings: Some(Settings {
                freeze_ms: Some(timing.freeze_ms),
                lost_ms: Some(timing.lost_ms),
                downtime_max_ms: Some(timing.downtime_max_ms),
                trash_retention_s: (!setup.trash).then_some(1),
                ..Settings::default()
            }),
            relay: setup.relay.then_some(relay_subnet),
            failpoints: true,
            bridge: setup.bridge.clone(),
            environment: setup.environment.clone(),
            nfs_tls: setup.nfs_tls,
            clocks: setup.clocks,
            programs: setup.programs.clone(),
            ..Plan::default()
        };
        let prepared = prepare(&mut plan)?;
        let pairs = if setup.relay {
            plan.relay_pairs(setup.nodes)
        } else {
            Vec::new()
        };
        let relay = Relay::start(&pairs)
            .await
            .context("cannot start the relay")?;
        match LocalCluster::up(plan, setup.nodes, |_| {}).await {
            Ok(local) => {
                let mut cluster = TestCluster::around(local, folder).await?;
                cluster.relay = relay;
                Ok((cluster, prepared))
            }
            Err(error) => {
                let kept = folder.keep();
                report::DaemonLog::read(&kept.join("cluster")).print();
                bail!("{error} (kept: {})", kept.display())
            }
        }
    }

    /// Wraps a running cluster without relays, and takes ownership of its directory.
    pub async fn around(
        local: LocalCluster,
        folder: tempfile::TempDir,
    ) -> anyhow::Result<TestCluster> {
        let witnesses = folder.path().join("witnesses");
        std::fs::create_dir_all(&witnesses)?;
        Ok(TestCluster {
            local,
            relay: Relay::start(&[]).await?,
            client: "clusterctl".into(),
            witnesses,
            _reaper: Reaper::start(folder.path())?,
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

    /// Puts the cluster into the state of an upgraded one that has no storage leases yet. Returns when `node` knows it.
    pub async fn turn_off_storage_leases(&self, node: &str) -> anyhow::Result<()> {
        self.arm(node, "settings.storage_leases=error")?;
        let request = proto::admin::SettingsSetRequest {
            change: Some(clusterctl::client::change(None, "test")),
            settings: Some(Settings::default()),
            prune: false,
        };
        self.api_of(node).await?.api.settings_set(request).await?;
        self.arm(node, "")
    }

    /// Arms the failpoints `name=action,…` in every process of a node. An empty string disarms them.
    pub fn arm(&self, node: &str, failpoints: &str) -> anyhow::Result<()> {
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
        wait_until("a leader", async || {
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

    /// Returns the statuses of a node's monitors, without asking its daemon.
    pub async fn monitors(&self, node: &str) -> anyhow::Result<Vec<MonitorStatus>> {
        let folder = &self.local.nodes[self.local.index_of(node)?].folder;
        let mut statuses = Vec::new();
        for entry in std::fs::read_dir(folder.join("vms")).into_iter().flatten() {
            let mut client = MonitorClient::new(proto::unix::channel(entry?.path().join("ctl")));
            let asked = client.describe(DescribeRequest {});
            // The directory of an exited monitor remains for a while.
            if let Ok(status) = tokio::time::timeout(PATIENCE, asked).await? {
                statuses.push(status.into_inner());
            }
        }
        Ok(statuses)
    }

    /// Stops a node's daemon with SIGTERM, and waits until it has exited.
    pub async fn stop_daemon(&self, node: &str) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.local.nodes[self.local.index_of(node)?].pid);
        kill(pid, Signal::SIGTERM)?;
        let has_exited = async || {
            let status = waitpid(pid, Some(WaitPidFlag::WNOHANG))?;
            Ok((status != WaitStatus::StillAlive).then_some(()))
        };
        wait_until(&format!("the exit of {node}'s daemon"), has_exited).await
    }

    /// Waits until this many holds of failpoints are in the log of a node's daemon.
    pub async fn wait_held(&self, node: &str, count: usize) -> anyhow::Result<()> {
        let folder = &self.local.nodes[self.local.index_of(node)?].folder;
        let is_held = async || {
            let log = std::fs::read_to_string(folder.join("clusterd.log"))?;
            Ok((log.matches("failpoint holds").count() >= count).then_some(()))
        };
        wait_until(&format!("a failpoint to hold {node}"), is_held).await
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
            self.local.kill_node(at);
        }
        for pid in clusterctl::local::processes_of(&self.local.nfs.folder) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        for node in &self.local.nodes {
            clusterd::resources::host::cgroups::Groups::of_host(&node.folder).sweep();
        }
    }
}
