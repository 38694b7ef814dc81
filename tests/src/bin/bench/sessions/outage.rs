//! Compares a VM's migration downtime and failover time on a share or pool with those on NFS, in one cluster.
//!
//! The self-checking guest writes and flushes its disk throughout. Each measurement has a new VM, and only that VM
//! runs, so that the sides do not compete for processors.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clusterctl::client::change;
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use proto::admin::{MigrationState, NodeState, Settings, SettingsSetRequest};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::figures::{self, median};

use super::server::Server;
use crate::rounds::{Pairs, Side};

/// The migrations whose median is one measurement of downtime.
const MIGRATIONS: usize = 5;
/// The time within which a process obeys SIGSTOP. It is far shorter than a lease.
const STOP_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Outage {
    /// Migration downtime.
    Downtime,
    /// Failover from a frozen host.
    Failover,
}

pub async fn measure(
    result: &mut figures::Result,
    server: &Server,
    outages: &[Outage],
    rounds: u32,
) -> anyhow::Result<()> {
    // Fast leases or a relay would distort the result.
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    let measured = async {
        configure(&cluster).await?;
        server.add_to(&cluster).await?;
        for outage in outages {
            compare(result, &mut cluster, server.name(), *outage, rounds).await?;
        }
        anyhow::Ok(())
    };
    let measured = measured.await;
    measured.with_context(|| crate::setup::keep_logs(&mut cluster))
}

/// Repeated losses must not quarantine a node, and only this program may move a VM.
async fn configure(cluster: &TestCluster) -> anyhow::Result<()> {
    let request = SettingsSetRequest {
        change: Some(change(None, "bench")),
        settings: Some(Settings {
            losses_max: Some(200),
            balance_auto: Some(false),
            ..Settings::default()
        }),
        prune: false,
    };
    cluster.api().await?.api.settings_set(request).await?;
    Ok(())
}

async fn compare(
    result: &mut figures::Result,
    cluster: &mut TestCluster,
    volume: &str,
    outage: Outage,
    rounds: u32,
) -> anyhow::Result<()> {
    let (name, unit) = match outage {
        Outage::Downtime => ("downtime", "ms"),
        Outage::Failover => ("failover", "s"),
    };
    let mut number = 0;
    let once = async |side| {
        number += 1;
        let mut vm = TestVm::small(&format!("{name}-{number}"));
        if matches!(side, Side::Ours) {
            vm.volume = volume.into();
        }
        let value = match outage {
            Outage::Downtime => downtime_ms(cluster, &vm).await,
            Outage::Failover => failover_s(cluster, &vm).await,
        };
        let value = value.with_context(|| format!("{} on {}", vm.name, vm.volume))?;
        cluster.no_loss(&vm.name)?;
        cluster.stop(&vm.name).await?;
        Ok(value)
    };
    let pairs = Pairs::measure(name, rounds, once).await?;
    let name = format!("{volume}_{name}");
    pairs.add_medians(result, &format!("{name}_{unit}"), unit, "NFS");
    let difference = format!("{name}_minus_nfs_{unit}");
    result.add_range(&difference, &pairs.differences(), unit);
    Ok(())
}

/// Migrates between the two followers, so that every cutover takes the same way through the log.
async fn downtime_ms(cluster: &TestCluster, vm: &TestVm) -> anyhow::Result<f64> {
    let followers = followers(cluster).await?;
    cluster.create_on(vm, Some(&followers[0])).await?;
    let mut downtimes_ms = Vec::new();
    for destination in followers.iter().cycle().skip(1).take(MIGRATIONS) {
        let end = cluster.migrate(&vm.name, destination).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        downtimes_ms.push(end.blackout_us as f64 / 1e3);
        cluster.wait_progress(&vm.name).await?;
    }
    Ok(median(&downtimes_ms))
}

/// Returns the time from freezing a follower until its VM has flushed a write on another node. The frozen broker's
/// connections stay open, so the new owner must evict its session.
async fn failover_s(cluster: &mut TestCluster, vm: &TestVm) -> anyhow::Result<f64> {
    let [victim, _] = followers(cluster).await?;
    cluster.create_on(vm, Some(&victim)).await?;
    let at = cluster.local.index_of(&victim)?;
    for pid in processes_of(&cluster.local.nodes[at].folder) {
        // An error means that the process has exited.
        let _ = nix::sys::signal::kill(Pid::from_raw(pid), Signal::SIGSTOP);
    }
    let frozen = Instant::now();
    tokio::time::sleep(STOP_DELAY).await;
    // The witness file is the clock, because an API call could wait for the frozen node.
    let flushed = cluster.witness(&vm.name)?;
    let has_flushed = async || Ok((cluster.witness(&vm.name)? > flushed).then_some(()));
    wait_until("a flush on another node", has_flushed).await?;
    let seconds = frozen.elapsed().as_secs_f64();

    cluster.local.kill_node(at);
    let node = cluster.wait_running(&vm.name).await?.node;
    ensure!(node != victim, "the VM did not leave {victim}");
    cluster.wait_progress(&vm.name).await?;
    cluster.local.start_node(at)?;
    let is_back = async || {
        let nodes = cluster.nodes().await?;
        let is_up = nodes.iter().all(|node| node.state() == NodeState::Up);
        Ok(is_up.then_some(()))
    };
    wait_until("the node's return", is_back).await?;
    Ok(seconds)
}

async fn followers(cluster: &TestCluster) -> anyhow::Result<[String; 2]> {
    let leader = cluster.leader().await?;
    let names = cluster.local.nodes.iter().map(|node| node.name.clone());
    let followers: Vec<String> = names.filter(|name| *name != leader).collect();
    let followers = followers.try_into().ok();
    followers.context("the cluster does not have two followers")
}
