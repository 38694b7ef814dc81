//! A site with a volume of each shared kind, paired with a cluster of one host that is on the same switches.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use host_util::testing::{PATIENCE, wait_until};
use proto::admin::NodeState;
use tempfile::TempDir;

use super::guest;
use super::site::{self, Site};
use super::table::Volume;
use crate::chaos::logs::Logs;
use crate::chaos::network::{self, GUEST_BRIDGE, Namespace, SUBNET};
use crate::cluster::{Leases, Setup, TestCluster};
use crate::network_lab::{NODES, SERVER};
use crate::pair;

pub(super) const VOLUMES: [(&str, Volume); 4] = [
    ("nfs", Volume::Nfs),
    ("smb", Volume::Smb),
    ("rbd", Volume::Rbd),
    ("lun", Volume::Lun),
];
const PEER_SUBNET: [u8; 3] = [10, 78, 9];
/// The harness has the address of this node number in the peer's subnet.
const CLIENT: u8 = 99;
/// With 30 guests on two hosts, the third one's return is a reason to balance.
const HOST_MIB: u64 = 8_192;
/// A guest then flushes about every two seconds, so that two cores can carry 30 of them.
const TICKS: u32 = 8;
const PROGRAMS: [&str; 3] = ["clusterd", "storage-broker", "vmm"];

/// The cluster is `east`, and its peer is `west`. Each volume in [`MixedSite::VOLUMES`] has the image `os-VOLUME`, and
/// `vol-a` is left for backups. The guests' network is `prod`.
pub struct MixedSite {
    pub(super) site: Site,
    pub peer: TestCluster,
    _peer_host: Namespace,
    /// Has a directory for each host, whose programs an installation replaces in place.
    installed: TempDir,
    logs: Logs,
}

impl MixedSite {
    pub const VOLUMES: [&str; 4] = [VOLUMES[0].0, VOLUMES[1].0, VOLUMES[2].0, VOLUMES[3].0];
    /// The name of the peer's host in [`MixedSite::install`].
    pub const PEER: &str = "west";

    /// Returns the prerequisite that this host lacks, if any.
    pub fn missing() -> Option<String> {
        site::missing(VOLUMES.map(|(_, volume)| volume))
    }

    /// Starts both clusters with the programs in this directory. Call it inside [`super::isolated`].
    pub async fn start(programs: &Path) -> anyhow::Result<MixedSite> {
        let installed = tempfile::tempdir()?;
        let folder = |host: &str| installed.path().join(host);
        for host in NODES.into_iter().chain([MixedSite::PEER]) {
            link(programs, &folder(host))?;
        }
        let folders = NODES.map(|node| (node.to_owned(), folder(node)));
        let site = Site::start_with(&VOLUMES, folders.into(), HOST_MIB).await?;
        let (peer, peer_host) = start_peer(&site, &folder(MixedSite::PEER)).await?;
        let mut mixed = MixedSite {
            site,
            peer,
            _peer_host: peer_host,
            installed,
            logs: Logs::default(),
        };
        mixed.use_client(programs);
        let prepared = mixed.prepare().await;
        mixed.explain(prepared).await?;
        Ok(mixed)
    }

    async fn prepare(&self) -> anyhow::Result<()> {
        let network = format!("network add prod --bridge {GUEST_BRIDGE}");
        self.peer.does(&network).await?;
        let here = format!("--network prod --volume {}", MixedSite::VOLUMES.join(","));
        let there = "--network prod --volume vol-a";
        pair::connect([self.cluster(), &self.peer], [&here, there]).await
    }

    pub fn cluster(&self) -> &TestCluster {
        &self.site.cluster
    }

    /// Runs both clusters' commands with the `clusterctl` in this directory.
    pub fn use_client(&mut self, programs: &Path) {
        let client = programs.join("clusterctl").display().to_string();
        (self.site.cluster.client, self.peer.client) = (client.clone(), client);
    }

    /// Replaces a host's programs, restarts its daemon, and waits until the node is up.
    pub async fn install(&mut self, host: &str, programs: &Path) -> anyhow::Result<()> {
        link(programs, &self.installed.path().join(host))?;
        let (cluster, name) = match host {
            MixedSite::PEER => (&mut self.peer, NODES[0]),
            _ => (&mut self.site.cluster, host),
        };
        cluster.stop_daemon(name).await?;
        let at = cluster.local.index_of(name)?;
        cluster.local.start_node(at)?;
        let is_back = async || {
            let mut nodes = cluster.nodes().await?.into_iter();
            let node = nodes.find(|it| it.name == name).context("no such node")?;
            let is_up = node.state() == NodeState::Up && node.note.is_empty();
            ensure!(is_up, "{node:?}");
            Ok(Some(()))
        };
        wait_until(&format!("the return of {host}"), is_back).await
    }

    /// Imports the guests' image to each volume.
    pub async fn import_images(&self) -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let file = guest::assemble(folder.path(), TICKS)?;
        for volume in MixedSite::VOLUMES {
            let file = file.display();
            let line = format!("image import {file} --name os-{volume} --volume {volume}");
            // The hosts may not have probed a new volume yet.
            wait_until(&line, async || self.cluster().does(&line).await.map(Some)).await?;
        }
        Ok(())
    }

    /// Starts a guest with further options of `vm create`. The guests are named g1, g2 and so on.
    pub async fn add_guest(&mut self, volume: &str, options: &str) -> anyhow::Result<()> {
        // The guest ignores its power button.
        let options = format!("--disk {volume}:1MiB:os-{volume} --shutdown-timeout 1s {options}");
        let number = guest::create(&mut self.site, options.trim_end()).await?;
        self.cluster().does(&format!("vm start g{number}")).await?;
        Ok(())
    }

    /// Waits until every guest has flushed new writes, and returns how often each has booted. Fails if a guest has lost a
    /// flushed write or run twice, or if a process has panicked.
    pub async fn wait_writes(&mut self) -> anyhow::Result<Vec<usize>> {
        let observe = |site: &Site| Vec::from_iter((1..=site.guests).map(|it| site.frames.of(it)));
        let (before, began) = (observe(&self.site), Instant::now());
        loop {
            let (now, mut waiting) = (observe(&self.site), Vec::new());
            for (number, (now, before)) in (1..).zip(now.iter().zip(&before)) {
                if let Some(evidence) = now.overlap.as_ref().or(now.disk_error.as_ref()) {
                    bail!("g{number}: {evidence}");
                }
                // The first write may have been flushed before this call.
                if !now.has_written || now.writes < before.writes + 2 {
                    waiting.push(format!("g{number}"));
                }
            }
            if waiting.is_empty() {
                self.logs.check(&self.site.cluster.local.plan.folder)?;
                self.logs.check(&self.peer.local.plan.folder)?;
                return Ok(now.iter().map(|it| it.boots).collect());
            }
            ensure!(began.elapsed() < PATIENCE, "{waiting:?} do not write");
            self.site.tick().await?;
        }
    }

    /// After a failure, prints the cluster's state and keeps the logs of both clusters.
    pub async fn explain<T>(&mut self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if result.is_err() {
            self.site.print_state().await;
        }
        result.with_context(|| {
            let logs = [self.site.cluster.keep_logs(), self.peer.keep_logs()];
            format!("logs: {:?}", Vec::from_iter(logs.iter().flatten()))
        })
    }
}

/// Points a host's programs to those in another directory.
fn link(programs: &Path, folder: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(folder)?;
    for program in PROGRAMS {
        symlink(programs.join(program), folder.join("new"))?;
        fs::rename(folder.join("new"), folder.join(program))?;
    }
    Ok(())
}

/// Starts the peer in a second subnet of the management network.
async fn start_peer(site: &Site, programs: &Path) -> anyhow::Result<(TestCluster, Namespace)> {
    let route =
        |[a, b, c]: [u8; 3]| format!("route add {}/24 dev eth0", IpAddr::from([a, b, c, 0]));
    for host in site.hosts.values() {
        host.namespace.run("ip", &route(PEER_SUBNET))?;
    }
    let setup = Setup {
        bridge: Some(GUEST_BRIDGE.into()),
        memory_mib: HOST_MIB,
        programs: BTreeMap::from([(NODES[0].into(), programs.into())]),
        ..Setup::new(1, Leases::Standard)
    };
    TestCluster::start_with(setup, |plan| {
        (plan.subnet, plan.cpus, plan.settings) = (PEER_SUBNET, 64, None);
        network::add_address(plan.ip(CLIENT))?;
        let host = Namespace::make(MixedSite::PEER, plan.ip(1))?;
        host.run("ip", &format!("addr add {}/24 dev eth0", plan.ip(0)))?;
        plan.enter.insert(SERVER.into(), host.prefix());
        host.run("ip", &route(SUBNET))?;
        host.add_guest_bridge()?;
        // A node's bridge is named after the node.
        let [old, new] = [MixedSite::PEER, NODES[0]].map(|it| format!("{GUEST_BRIDGE}-{it}"));
        host.run("ip", &format!("link set {old} down"))?;
        host.run("ip", &format!("link set {old} name {new} up"))?;
        plan.enter.insert(NODES[0].into(), host.prefix());
        Ok(host)
    })
    .await
}
