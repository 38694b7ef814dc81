//! A test cluster of real processes. Tests can cut any link and kill any node.
//!
//! Each test guest has a *witness* file outside the cluster, in which its monitors record the blocks that it flushed
//! and the blocks that it found at each boot. Comparing the two reveals lost writes.

pub mod faults;
mod report;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clusterctl::client::{Connection, change};
use clusterctl::local::relay::Relay;
use clusterctl::local::{LocalCluster, Plan};
use host_util::lock::MutexExt;
use proto::admin::{
    EventView, EventsRequest, GuestView, MigrationListRequest, MigrationState, MigrationView,
    NodeListRequest, NodeView, VmCreateRequest, VmListRequest, VmMigrateRequest, VmStartRequest,
    VmState, VmStopRequest, VmView,
};
use serde_json::json;
use vmm::builtin::devices::selfcheck::witness;

use self::faults::{Links, Processes};
pub use self::report::wrong_data;
use crate::ensure_data;

/// The timeout of every wait.
pub const PATIENCE: Duration = Duration::from_secs(90);
const LOOK: Duration = Duration::from_millis(25);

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
        }
    }
}

/// A VM that runs the self-checking guest.
#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    pub memory_mib: u64,
    /// The memory that the guest rewrites and verifies.
    pub working_set_mib: u32,
    pub dirty_mib_s: u32,
    /// 0 means no disk.
    pub disk_bytes: u64,
    pub volume: String,
    /// VMs with a higher priority start first.
    pub priority: u16,
}

impl Machine {
    /// A small VM with one disk.
    pub fn small(name: &str) -> Machine {
        Machine {
            name: name.into(),
            memory_mib: 128,
            working_set_mib: 32,
            dirty_mib_s: 10,
            disk_bytes: 16 << 20,
            volume: "vol-a".into(),
            priority: 500,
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
fn own_third() -> anyhow::Result<u8> {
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

impl TestCluster {
    /// Starts a cluster. On failure, the error names the directory with the logs.
    pub async fn start(setup: Setup) -> anyhow::Result<TestCluster> {
        let folder = tempfile::Builder::new().prefix("baton-test-").tempdir()?;
        let third = own_third()?;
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
        match LocalCluster::up(plan, setup.nodes, |_| {}).await {
            Ok(local) => Ok(TestCluster {
                local: Processes(local),
                relay: Links(relay),
                ready_at_ms: faults::now_ms(),
                witnesses,
                folder: Some(folder),
            }),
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

    pub fn witness_path(&self, vm: &str) -> PathBuf {
        self.witnesses.join(vm)
    }

    /// Returns the highest block number that the guest has flushed.
    pub fn witness(&self, vm: &str) -> anyhow::Result<u64> {
        let path = self.witness_path(vm);
        if !path.exists() {
            return Ok(0);
        }
        let text = std::fs::read_to_string(path)?;
        Ok(text
            .lines()
            .filter_map(|line| {
                line.strip_prefix("flushed ")?
                    .split(' ')
                    .next()?
                    .parse()
                    .ok()
            })
            .max()
            .unwrap_or(0))
    }

    /// Checks that every boot of the VM found all blocks that were flushed before it.
    pub fn no_loss(&self, vm: &str) -> anyhow::Result<()> {
        let events = witness::read(&self.witness_path(vm))?;
        let losses = witness::losses(&events);
        ensure_data!(losses.is_empty(), "{vm}: {losses:?}");
        Ok(())
    }

    /// Creates a VM and waits until its guest makes progress.
    pub async fn create(&self, machine: &Machine) -> anyhow::Result<VmView> {
        self.create_on(machine, None).await
    }

    /// Like [`TestCluster::create`], then migrates the VM to `node` if necessary.
    pub async fn create_on(&self, machine: &Machine, node: Option<&str>) -> anyhow::Result<VmView> {
        let mut api = self.api().await?;
        let disks = if machine.disk_bytes == 0 {
            json!([])
        } else {
            json!([{ "volume": machine.volume, "path": format!("{}.raw", machine.name), "size_bytes": machine.disk_bytes }])
        };
        let spec = json!({
            "vcpus": 1,
            "memory_mib": machine.memory_mib,
            "boot": { "self-check": { "working_set_mib": machine.working_set_mib, "dirty_mib_s": machine.dirty_mib_s } },
            "disks": disks,
            "priority": machine.priority,
            "witness": self.witnesses.join(&machine.name),
        });
        let request = VmCreateRequest {
            change: Some(change(None, "test")),
            name: machine.name.clone(),
            spec: Some(serde_json::from_value(spec)?),
            start: true,
        };
        api.api.vm_create(request).await?;
        self.wait_running(&machine.name).await?;
        self.wait_progress(&machine.name).await?;
        if let Some(node) = node
            && self.vm(&machine.name).await?.node != node
        {
            let end = self.migrate(&machine.name, node).await?;
            ensure!(
                end.state() == MigrationState::CutOver,
                "placing {} on {node}: {}",
                machine.name,
                end.reason
            );
            self.wait_progress(&machine.name).await?;
        }
        self.vm(&machine.name).await
    }

    pub async fn vm(&self, name: &str) -> anyhow::Result<VmView> {
        let mut api = self.api().await?;
        let list = api
            .api
            .vm_list(VmListRequest {
                name: name.into(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .vms;
        list.into_iter()
            .next()
            .inspect(report_guest_errors)
            .with_context(|| format!("no machine {name}"))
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

    /// Migrates a VM and returns the result, which may be an abort.
    pub async fn migrate(&self, vm: &str, to: &str) -> anyhow::Result<MigrationView> {
        let id = self.begin_migration(vm, to).await?;
        self.wait_migration(&id).await
    }

    /// Requests a migration and returns its ID.
    pub async fn begin_migration(&self, vm: &str, to: &str) -> anyhow::Result<String> {
        let request = VmMigrateRequest {
            change: Some(change(None, "test")),
            name: vm.into(),
            to: to.into(),
            ..VmMigrateRequest::default()
        };
        let reply = self
            .api()
            .await?
            .api
            .vm_migrate(request)
            .await?
            .into_inner();
        Ok(reply.migration.context("the migration has no id")?.id)
    }

    /// Waits until a migration is aborted, or has cut over and reported its downtime.
    pub async fn wait_migration(&self, id: &str) -> anyhow::Result<MigrationView> {
        self.wait(&format!("the end of {id}"), async || {
            let list = self
                .api()
                .await?
                .api
                .migration_list(MigrationListRequest {
                    all: true,
                    vm: String::new(),
                    ..Default::default()
                })
                .await?
                .into_inner()
                .migrations;
            let view = list
                .into_iter()
                .find(|view| view.id == id)
                .context("it is gone")?;
            let ended = view.state() == MigrationState::Aborted
                || (view.state() == MigrationState::CutOver && view.blackout_us > 0);
            Ok(ended.then_some(view))
        })
        .await
    }

    pub async fn wait_running(&self, name: &str) -> anyhow::Result<VmView> {
        self.wait(&format!("{name} running"), async || {
            let vm = self.vm(name).await?;
            Ok((vm.state() == VmState::Running).then_some(vm))
        })
        .await
    }

    /// Returns one node's view of a VM. Uses the node's Unix socket, which cut links do not affect.
    pub async fn seen_by(&self, vm: &str, node: &str) -> anyhow::Result<VmView> {
        let mut api = self
            .local
            .connect_socket(self.local.index_of(node)?)
            .await?;
        let list = api
            .api
            .vm_list(VmListRequest {
                name: vm.into(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .vms;
        list.into_iter()
            .next()
            .inspect(report_guest_errors)
            .with_context(|| format!("{node} knows no machine {vm}"))
    }

    /// Waits until `node` itself reports the VM as frozen.
    pub async fn wait_frozen(&self, vm: &str, node: &str) -> anyhow::Result<VmView> {
        self.wait(&format!("{vm} frozen on {node}"), async || {
            let seen = self.seen_by(vm, node).await?;
            Ok((seen.state() == VmState::Frozen).then_some(seen))
        })
        .await
    }

    /// Waits until the guest has verified more memory and flushed more blocks. Fails if it reports an error.
    pub async fn wait_progress(&self, name: &str) -> anyhow::Result<GuestView> {
        let mut first: Option<GuestView> = None;
        let guest = self
            .wait(&format!("progress of {name}'s guest"), async || {
                let vm = self.vm(name).await?;
                let Some(guest) = vm.guest else {
                    return Ok(None);
                };
                if guest.errors > 0 {
                    return Ok(Some(guest));
                }
                let base = first.get_or_insert_with(|| guest.clone());
                // A restarted guest counts from the beginning again.
                if guest.steps < base.steps {
                    *base = guest.clone();
                }
                let flushed = vm.disks.is_empty() || guest.flushed > base.flushed;
                let went_on =
                    guest.steps > base.steps && guest.memory_checks > base.memory_checks && flushed;
                Ok(went_on.then_some(guest))
            })
            .await?;
        ensure_data!(guest.errors == 0, "{name}'s guest reports: {}", guest.error);
        Ok(guest)
    }

    /// Stops a VM and waits until it has stopped.
    pub async fn stop(&self, name: &str) -> anyhow::Result<()> {
        let request = VmStopRequest {
            change: Some(change(None, "test")),
            name: name.into(),
            force: false,
            timeout_s: None,
        };
        self.api().await?.api.vm_stop(request).await?;
        self.wait(&format!("{name} stopped"), async || {
            Ok((self.vm(name).await?.state() == VmState::Stopped).then_some(()))
        })
        .await
    }

    pub async fn start_vm(&self, name: &str) -> anyhow::Result<VmView> {
        let request = VmStartRequest {
            skip_admission: false,
            change: Some(change(None, "test")),
            name: name.into(),
            node: String::new(),
        };
        self.api().await?.api.vm_start(request).await?;
        self.wait_running(name).await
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
                _ => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// Keeps the cluster's directory after the drop, and returns its path.
    pub fn keep_logs(&mut self) -> Option<PathBuf> {
        self.folder.take().map(tempfile::TempDir::keep)
    }
}

fn report_guest_errors(vm: &VmView) {
    if let Some(guest) = vm.guest.as_ref().filter(|guest| guest.errors > 0) {
        report::print_wrong_data(format!("{}'s guest reports: {}", vm.name, guest.error));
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
