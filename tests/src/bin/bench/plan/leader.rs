//! A leader with its Raft log, leases and planners, to which 1,000 simulated agents report 100,000 running VMs.
//!
//! The agents call the heartbeat handler in this process, and have no replicas. The figures therefore include the
//! agents' own work, and exclude TLS and the replication of the log.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use cluster_model::{
    ClusterState, Command, FIRST_NODE, FenceClass, Incarnation, LEVELS, Liveness, Name, NodeFacts,
    NodeId, NodeRole, Settings, Sha256, VmId, Why,
};
use clusterd::base::clock::Clock;
use clusterd::base::log::Log;
use clusterd::raft::{self, Options};
use clusterd::resources::certificates::ephemeral::Authority;
use clusterd::resources::lease::leader::{self, Leader};
use clusterd::resources::lease::report::NodeReport;
use clusterd::resources::net::Dialer;
use clusterd::tasks::controllers;
use futures::{StreamExt, TryStreamExt, stream};
use proto::monitor::MonitorStatus;
use proto::peer::HeartbeatRequest;
use tests::figures;
use tests::measure::peak_mib;
use tokio::task::JoinSet;
use vmm::clock::process_cpu_ns;

use super::clusters;

const NODES: u64 = 1_000;
const VMS: u64 = 100_000;
const WARM_UP: Duration = Duration::from_secs(5);
const DURATION: Duration = Duration::from_secs(60);
/// An administrator changes something this often.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

pub async fn measure(result: &mut figures::Result) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let (clock, leader) = (Clock::default(), Leader::default());
    let log = start(directory.path(), &clock).await?;
    populate(&log).await?;

    let (mut tasks, longest_gap_ms) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
    for (node, number) in log.state().nodes.keys().zip(0..) {
        let agent = Agent {
            log: log.clone(),
            leader: leader.clone(),
            clock: clock.clone(),
            node: *node,
        };
        tasks.spawn(agent.run(Duration::from_millis(number), longest_gap_ms.clone()));
    }
    tasks.spawn(leader::declare_lost(
        log.clone(),
        leader.clone(),
        clock.clone(),
    ));
    tasks.spawn(controllers::planners(
        log.clone(),
        leader.clone(),
        clock.clone(),
    ));
    tasks.spawn(controllers::optimizer(
        log.clone(),
        leader.clone(),
        clock.clone(),
    ));
    tokio::time::sleep(WARM_UP).await;

    let (begun, cpu_ns, mut writes_ms) = (Instant::now(), process_cpu_ns(), Vec::new());
    while begun.elapsed() < DURATION {
        let settings = Settings {
            downtime_max_ms: 100 + writes_ms.len() as u32,
            ..log.state().settings.clone()
        };
        let asked = Instant::now();
        log.propose_own(Command::SetSettings { settings }).await?;
        writes_ms.push(asked.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    result.add(
        "leader_1000_cores",
        (process_cpu_ns() - cpu_ns) as f64 / begun.elapsed().as_nanos() as f64,
        "",
    );
    let peak = peak_mib(std::process::id() as i32).context("cannot read the peak memory")?;
    result.add("leader_1000_peak_mib", peak, "MiB");
    result.add_latency("leader_1000_write", &writes_ms);
    let (gap_ms, lease_ms) = (
        longest_gap_ms.load(Ordering::Relaxed),
        log.state().settings.freeze_ms,
    );
    result.add_beside(
        "leader_1000_longest_renewal_gap_ms",
        gap_ms as f64,
        "ms",
        "the lease",
        lease_ms.into(),
    );
    let lost = log
        .state()
        .nodes
        .values()
        .filter(|node| node.liveness != Liveness::Up)
        .count();
    result.add("leader_1000_nodes_lost", lost as f64, "");
    tasks.shutdown().await;
    log.raft.shutdown().await;
    Ok(())
}

async fn start(directory: &Path, clock: &Clock) -> anyhow::Result<Log> {
    let dialer = Dialer::new(
        Ipv4Addr::LOCALHOST.into(),
        Authority::new()?.keeper(FIRST_NODE, NodeRole::Voter)?,
    );
    let options = Options {
        create: true,
        ..Options::new(FIRST_NODE, directory.join("raft"))
    };
    let raft = raft::start::<ClusterState>(options, dialer).await?;
    raft.bootstrap("n1", "127.0.0.1:1").await?;
    raft.leadership()
        .wait_for(|leadership| leadership.is_me)
        .await
        .map(drop)?;
    Ok(Log::new(raft, Name::new("n1")?, clock.clone()))
}

/// Proposes commands, many at once.
async fn propose_all(log: &Log, commands: impl IntoIterator<Item = Command>) -> anyhow::Result<()> {
    let proposals = stream::iter(commands)
        .map(|command| log.propose_own(command))
        .buffer_unordered(128);
    Ok(proposals.try_for_each(async |_| Ok(())).await?)
}

/// Builds the cluster through its log.
async fn populate(log: &Log) -> anyhow::Result<()> {
    let address = |number: u64| format!("127.1.{}.{}:7440", number / 250, number % 250 + 1);
    let (name, node_name) = (Name::new("bench")?, Name::new("n1")?);
    log.propose_own(Command::InitCluster {
        id: "bench".into(),
        name,
        broker_uid: 5_000,
        node_name,
        address: address(1),
        level: LEVELS.newest,
    })
    .await?;
    for number in 2..=NODES {
        let (name, id, mut hash) = (
            Name::new(format!("n{number}"))?,
            format!("join-{number}"),
            Sha256([0; 32]),
        );
        hash.0[..8].copy_from_slice(&number.to_be_bytes());
        let (role, expires_at_ms) = (NodeRole::Learner, u64::MAX);
        log.propose_own(Command::CreateJoinToken {
            id: id.clone(),
            node: name.clone(),
            role,
            secret_hash: hash,
            expires_at_ms,
        })
        .await?;
        log.propose_own(Command::JoinNode {
            token: id,
            secret_hash: hash,
            name,
            address: address(number),
            key: hash,
        })
        .await?;
    }
    let facts = NodeFacts {
        cpus: 128,
        memory_mib: 512 * 1_024,
        kvm: true,
        stream_versions: (1, 1),
        levels: LEVELS,
        ..NodeFacts::default()
    };
    let nodes: Vec<(NodeId, String)> = log
        .state()
        .nodes
        .values()
        .map(|node| (node.id, node.address.clone()))
        .collect();
    let register = |(node, address): &(NodeId, String)| Command::RegisterNode {
        node: *node,
        incarnation: Incarnation(1),
        replaces: Incarnation(0),
        address: address.clone(),
        facts: facts.clone(),
    };
    propose_all(log, nodes.iter().map(register)).await?;
    let volume = Command::AddVolume {
        name: Name::new("shared")?,
        url: "nfs://127.0.0.9/shared".into(),
        uuid: "shared".into(),
        fence: FenceClass::GidToken,
        settle_ms: 0,
        size_bytes: 1 << 50,
        nodes: BTreeSet::new(),
        tls_ca: None,
    };
    propose_all(
        log,
        [
            volume,
            Command::SetSettings {
                settings: Settings::default().for_new_cluster(),
            },
        ],
    )
    .await?;
    for first in (0..VMS).step_by(1_000) {
        let creations: Vec<Command> = (first..first + 1_000)
            .map(|number| clusters::create(number, "shared"))
            .collect::<Result<_, _>>()?;
        propose_all(log, creations).await?;
    }
    let tokens = || -> Vec<_> {
        log.state()
            .vms
            .records()
            .map(|vm| (vm.id, vm.ownership.token))
            .collect()
    };
    let placed = || {
        tokens()
            .into_iter()
            .zip(nodes.iter().cycle().map(|(node, _)| *node))
    };
    propose_all(
        log,
        placed().map(|((vm, expects), node)| Command::StartVm {
            vm,
            node,
            expects,
            why: Why::rule("bench"),
        }),
    )
    .await?;
    propose_all(
        log,
        placed().map(|((vm, token), node)| Command::Activated { vm, node, token }),
    )
    .await
}

struct Agent {
    log: Log,
    leader: Leader,
    clock: Clock,
    node: NodeId,
}

impl Agent {
    async fn run(self, phase: Duration, longest_gap_ms: Arc<AtomicU64>) {
        tokio::time::sleep(phase).await;
        let vms: Vec<VmId> = self
            .log
            .state()
            .owned_by(self.node)
            .map(|vm| vm.id)
            .collect();
        let mut report = NodeReport {
            lease_left_ms: 4_000,
            cpu_permille: 250,
            vm_cpu_milli: vms.iter().map(|vm| (*vm, 320)).collect(),
            vm_memory_mib: vms.iter().map(|vm| (*vm, 1_900)).collect(),
            monitors: vms
                .iter()
                .map(|vm| MonitorStatus {
                    vm_id: vm.0,
                    ..MonitorStatus::default()
                })
                .collect(),
            monitors_digest: 1,
            ..NodeReport::default()
        };
        let mut beats = tokio::time::interval(Duration::from_millis(
            self.log.state().settings.heartbeat_ms.into(),
        ));
        let mut renewed = Instant::now();
        for sequence in 1..u64::MAX {
            beats.tick().await;
            let request = HeartbeatRequest {
                node_id: self.node.0,
                incarnation: 1,
                sequence,
                report: serde_json::to_vec(&report).unwrap_or_default(),
                applied: self.log.state().applied.0,
                heard: sequence - 1,
            };
            let reply = leader::answer(&self.log, &self.leader, &self.clock, request).await;
            longest_gap_ms.fetch_max(renewed.elapsed().as_millis() as u64, Ordering::Relaxed);
            if reply.lease_ms > 0 {
                renewed = Instant::now();
            }
            if reply.monitors_digest == report.monitors_digest {
                (report.monitors, report.monitors_omitted) = (Vec::new(), true);
            }
        }
    }
}
