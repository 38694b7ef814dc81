//! A cluster with default settings, wired as in the installation guide.
//!
//! ```text
//!  management, first cluster network   ──┬────┬────┬──── client
//!                                        n1   n2   n3
//!  storage, second cluster network     ──┼┴───┼┴───┼┴─── servers of vol-a and store
//!  guests' switch                      ──┴────┴────┴──── listener
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clusterctl::local::NFS_PORT;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use proto::admin::{ClusterStatusReply, ClusterStatusRequest};

use super::frames::Frames;
use super::host::Host;
use super::rows::Row;
use super::storage::{self, ADDRESS, Nfs, Storage};
use super::table::{Guest, Volume};
use crate::chaos::network::{self, GUEST_BRIDGE, Network, SUBNET};
use crate::cluster::{Leases, Setup, TestCluster};
use crate::network_lab::{NODES, SERVER};

/// The host on which the guests start. The client talks to n1.
pub const FAULTY: &str = "n2";
/// A cluster remembers faults: from the third on, its alerts take longer to end than a new cluster takes to start, and it
/// quarantines a lost node.
const ALERTED_ROWS_MAX: u32 = 2;
/// Bounds the VMs in the trash, and their numbers.
const GUESTS_MAX: u8 = 20;
/// systemd's `RestartSec` for the daemon. Faster polling would also take CPU time from the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PRINTED_LINES_MAX: usize = 70;

/// Returns the prerequisite for a site with these volumes that this host lacks, if any.
pub fn missing(volumes: impl IntoIterator<Item = Volume>) -> Option<String> {
    let missing = test_servers::host::missing(&["qemu-system-x86_64", "as", "nft", "prlimit"]);
    missing.or_else(|| volumes.into_iter().find_map(storage::missing))
}

pub struct Site {
    pub cluster: TestCluster,
    pub hosts: BTreeMap<&'static str, Host>,
    pub stores: BTreeMap<Volume, Storage>,
    pub vol_a: Nfs,
    pub frames: Frames,
    pub images: BTreeSet<&'static str>,
    /// The number of the latest guest.
    pub guests: u8,
    /// The number of rows that have raised an alert.
    pub alerted_rows: u32,
    /// Placement avoids a repaired uplink for a while, even with `vm start --on`.
    pub has_lost_uplink: bool,
    /// The kind of volume that a fault of one volume affects.
    pub volume: Volume,
}

impl Site {
    /// Starts a cluster with the volume `store`.
    pub async fn start(volume: Volume) -> anyhow::Result<Site> {
        Site::start_with(&[("store", volume)], BTreeMap::new(), 32_768).await
    }

    /// Starts a cluster with these volumes, each of another kind. `programs` and `memory_mib` are as in [`Setup`].
    pub async fn start_with(
        volumes: &[(&str, Volume)],
        programs: BTreeMap<String, PathBuf>,
        memory_mib: u64,
    ) -> anyhow::Result<Site> {
        let setup = Setup {
            bridge: Some(GUEST_BRIDGE.into()),
            memory_mib,
            programs,
            ..Setup::new(NODES.len() as u8, Leases::Standard)
        };
        let (cluster, (hosts, stores, vol_a)) = TestCluster::start_with(setup, |plan| {
            (plan.subnet, plan.cpus, plan.settings) = (SUBNET, 64, None);
            network::add_bridge(Network::Storage.bridge(), Some(ADDRESS.parse()?))?;
            network::add_guest_switch()?;
            let mut hosts = BTreeMap::new();
            for (number, name) in (1..).zip(NODES) {
                let host = Host::create(name, plan.ip(number))?;
                plan.enter.insert(name.into(), host.prefix());
                hosts.insert(name, host);
            }
            // The cluster's start waits for its NFS server at this address, and must not test whether the port is free.
            network::add_address(plan.ip(0))?;
            plan.enter.insert(SERVER.into(), Vec::new());
            let vol_a = Nfs::start(plan.folder.join(SERVER), NFS_PORT)?;
            plan.volume = Some(vol_a.url());
            let mut stores = BTreeMap::new();
            for (_, volume) in volumes {
                stores.insert(*volume, Storage::start(*volume, plan)?);
            }
            Ok((hosts, stores, vol_a))
        })
        .await?;
        let mut site = Site {
            cluster,
            hosts,
            stores,
            vol_a,
            frames: Frames::open()?,
            images: BTreeSet::new(),
            guests: 0,
            alerted_rows: 0,
            has_lost_uplink: false,
            volume: volumes[0].1,
        };
        let subnet = |network: Network| format!("{}/24", network.address([0u8; 4].into()));
        let networks = [Network::First, Network::Storage].map(subnet).join(",");
        let mut lines = vec![format!("cluster set cluster_networks={networks}")];
        for (name, volume) in volumes {
            let arguments = site.stores[volume].arguments(&site.cluster.local.plan.folder)?;
            lines.push(format!("volume add {name} {arguments}"));
        }
        lines.push(format!("network add prod --bridge {GUEST_BRIDGE}"));
        for line in lines {
            let done = site.cluster.does(&line).await;
            done.with_context(|| format!("logs: {}", site.keep_logs()))?;
        }
        Ok(site)
    }

    /// The server that a fault of one volume affects.
    pub fn store(&mut self) -> &mut Storage {
        let store = self.stores.get_mut(&self.volume);
        store.expect("the site was started with this kind of volume")
    }

    /// Whether this cluster can run another row.
    pub fn suits(&self, row: Row) -> bool {
        let is_fresh = !self.has_lost_uplink
            && self.alerted_rows < ALERTED_ROWS_MAX
            && self.guests < GUESTS_MAX;
        is_fresh && row.volume == self.volume && row.guest != Guest::Crowd
    }

    /// Waits for the next poll. Like systemd, it restarts the faulty host's daemon if that has exited.
    pub async fn tick(&mut self) -> anyhow::Result<()> {
        tokio::time::sleep(POLL_INTERVAL).await;
        let local = &mut self.cluster.local;
        let at = local.index_of(FAULTY)?;
        let pid = local.nodes[at].pid;
        if pid != 0
            && waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG))? != WaitStatus::StillAlive
        {
            local.start_node(at)?;
        }
        Ok(())
    }

    pub async fn status(&self) -> anyhow::Result<ClusterStatusReply> {
        let mut api = self.cluster.local.connect_socket(0).await?.api;
        Ok(api
            .cluster_status(ClusterStatusRequest {})
            .await?
            .into_inner())
    }

    /// Fails unless all nodes, links and VMs are up, and there is no alert.
    pub async fn check_health(&self) -> anyhow::Result<()> {
        let status = self.status().await?;
        ensure!(status.alerts.is_empty(), "{:?}", status.alerts);
        let is_up = status.nodes_up == status.nodes_all && status.vms_running == status.vms_all;
        ensure!(is_up && status.migrations_active == 0, "{status:?}");
        for node in self.cluster.nodes().await? {
            let working = node.links.iter().filter(|link| link.state == "up").count();
            ensure!(working >= 2, "{}: {:?}", node.name, node.links);
        }
        Ok(())
    }

    pub async fn print_state(&self) {
        for command in ["status", "vm list", "events"] {
            let words: Vec<&str> = command.split(' ').collect();
            let text = match self.cluster.ctl(&words).await {
                Ok(output) => output.out + &output.err,
                Err(error) => format!("{error:#}"),
            };
            print_end(&format!("$ clusterctl {command}"), &text);
        }
    }

    /// Keeps the cluster's directory, and returns its path.
    pub fn keep_logs(&mut self) -> String {
        self.cluster.keep_logs();
        self.cluster.local.plan.folder.display().to_string()
    }
}

/// Prints the last lines of a text.
pub fn print_end(title: &str, text: &str) {
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(PRINTED_LINES_MAX)..];
    eprintln!("  {title}\n  {}", last.join("\n  "));
}
