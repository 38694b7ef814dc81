//! Checks a running node: its host, clock, volumes and monitors.

use std::time::Duration;

use cluster_model::cluster::cpu_report::default_cpu;
use cluster_model::replicated::level::DISK_BOOTS;
use cluster_model::{ClusterState, Liveness, NodeId, NodeRole, VmId};
use proto::admin::FindingState;
use proto::broker::ProbeVolumeRequest;
use proto::machine_file::Measure;
use proto::peer::peer_client::PeerClient;
use proto::peer::{HostFactsReply, HostFactsRequest};

use storage_disk::volume::VolumeAddress;

use super::confinement::{self, Seen};
use super::host::{self, Cpu, HostFacts};
use super::{Finding, State};
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::resources::certificates::CertificateStore;
use crate::resources::host::monitors::qemu_probe_with_cpu;
use crate::resources::host::{Host, luns};
use crate::resources::net::Dialer;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough peers to reveal a difference, and few enough to be quick in a cluster of 1,000.
pub(super) const PEERS_MAX: usize = 32;
/// The limit on concurrent volume probes.
const VOLUMES_TOGETHER: usize = 8;

#[derive(Clone, Debug)]
pub struct NodeChecked {
    /// Findings about the host and its view of the cluster.
    pub findings: Vec<Finding>,
    pub monitors: Vec<MonitorChecked>,
}

/// The confinement of one monitor.
#[derive(Clone, Debug)]
pub struct MonitorChecked {
    pub vm: VmId,
    pub pid: u32,
    /// Verified against the kernel's view.
    pub measures: Vec<Measure>,
}

/// Runs all checks on this node.
pub async fn check(
    me: &Identity,
    log: &Log,
    host: &Host,
    dialer: &Dialer,
    cert_store: &CertificateStore,
) -> NodeChecked {
    let state = log.state();
    let (probe, facts, peers, volumes, links) = tokio::join!(
        qemu_probe_with_cpu(
            &me.config.vmm,
            &me.config.qemu,
            me.config.qemu_accel,
            default_cpu(&state, me.node)
        ),
        HostFacts::read(&me.config),
        peers(me.node, log, &host.clock, dialer, &state),
        volumes(me.node, host, &state),
        super::links::check(me.node, dialer, &state)
    );
    let own = state.nodes.get(&me.node);
    let registered_mib = own.map_or(0, |node| me.config.with_huge_pages_mib(&node.facts));
    let effective = Config {
        memory_mib: me.config.memory_offer_mib(registered_mib),
        ..Config::clone(&me.config)
    };
    let mut findings = facts.judged_alone(
        &effective,
        own.map(|node| node.role),
        Some(state.memory_committed_mib(me.node)),
    );
    // No VM migrates to or from a witness, so its CPU need not match.
    let others = if is_witness(&state, me.node) {
        Vec::new()
    } else {
        cpus(&state, me.node)
    };
    findings.push(super::cpu(&facts.cpu, &others));
    if state.level >= DISK_BOOTS && !is_witness(&state, me.node) {
        let registered = own.and_then(|node| node.facts.qemu.as_deref());
        findings.push(super::qemu::judge(facts.qemu.as_deref(), registered));
        findings.extend(own.and_then(|node| super::guest_cpu::of_member(&state, node)));
        findings.extend(facts.qemu.is_ok().then(|| super::qemu::judge_probe(probe)));
    }
    if let Ok(qemu) = &facts.qemu
        && !is_witness(&state, me.node)
    {
        findings.extend(super::guest_support::check(&me.config, &state, qemu).await);
        let (state, version) = (state.clone(), qemu.qemu.version);
        let luns = host_util::spawn_blocking(move || super::passed_luns::findings(&state, version));
        findings.extend(luns.await.unwrap_or_default());
    }
    let mtus: Vec<(String, u32)> = peers
        .iter()
        .map(|peer| (peer.name.clone(), peer.facts.mtu))
        .collect();
    findings.push(super::mtu(&facts.link, &mtus));
    findings.extend(links);
    findings.extend(super::bridges::check(&me.config, &state, me.node).await);
    let leadership = log.raft.leadership().borrow().clone();
    let (ahead_ms, whose) = reference(&peers, leadership.leader);
    findings.push(super::clock(ahead_ms, &whose));
    let authority = state.trust.authority.as_ref();
    let root = authority.and_then(|authority| authority.roots.last());
    if let (Some(root), Some(installed)) = (root, cert_store.papers()) {
        let now_ms = host.clock.wall_ms();
        let certificates = super::certificates(installed.ends_at_ms, root.ends_at_ms, now_ms);
        findings.push(certificates);
    }
    if let Some(key) = cert_store.issuing().filter(|key| !key.has_intermediate()) {
        let expiry = proto::instant::utc(key.issuing.ends_at_ms);
        findings.push(Finding::warning(
            "issuing CA",
            format!("expires at {expiry} and cannot renew itself: an early release created it"),
            "clusterctl cluster ca rotate",
        ));
    }
    findings.extend(fence_names(&me.config, &state));
    findings.extend(volumes);
    let fenced = luns::of_node(&state, me.node).filter(|it| it.fence.is_enforced());
    let devices = fenced.filter_map(|volume| {
        let lun = volume.url.parse::<VolumeAddress>().ok()?.into_lun()?;
        Some((volume.name.to_string(), lun.device.path))
    });
    findings.extend(super::multipath::findings(&Vec::from_iter(devices)));
    let monitors = monitors(host);
    let of_each = monitors.iter().map(|monitor| monitor.measures.as_slice());
    findings.push(confinement::monitors(of_each));
    NodeChecked { findings, monitors }
}

/// Warns about fence agents that are configured under a name that no node has.
fn fence_names(config: &Config, state: &ClusterState) -> Option<Finding> {
    let is_current = |name: &str| state.nodes.values().any(|node| node.name.as_str() == name);
    let name = config.fence.keys().find(|name| !is_current(name))?;
    let problem = match state.node_formerly_named(name) {
        Some(node) => format!("[fence.{name}] uses a former name of {}", node.name),
        None => format!("[fence.{name}] names no node of this cluster"),
    };
    let remedy = "correct the table's name in clusterd.toml, then restart clusterd";
    Some(Finding::warning("fence agents", problem, remedy))
}

fn is_witness(state: &ClusterState, node: NodeId) -> bool {
    let node = state.nodes.get(&node);
    node.is_some_and(|node| node.role == NodeRole::Witness)
}

/// Returns the CPUs of the other nodes that run VMs.
pub fn cpus(state: &ClusterState, own: NodeId) -> Vec<(String, Cpu)> {
    state
        .nodes
        .values()
        // A node that has never registered has no facts.
        .filter(|node| node.id != own && !node.facts.cpu_vendor.is_empty())
        .filter(|node| node.role != NodeRole::Witness)
        .map(|node| {
            let cpu = Cpu {
                vendor: node.facts.cpu_vendor.clone(),
                model: node.facts.cpu_model.clone(),
            };
            (node.name.to_string(), cpu)
        })
        .collect()
}

/// Answers another node's [`HostFactsRequest`].
pub async fn host_facts(config: &Config, clock: &Clock) -> HostFactsReply {
    let mtu = host::link(config).await.map_or(0, |link| link.mtu);
    HostFactsReply {
        wall_ms: clock.wall_ms(),
        mtu,
        bridges: Vec::new(),
    }
}

/// Another node's answer.
struct Peer {
    node: NodeId,
    name: String,
    facts: HostFactsReply,
    /// The peer's clock minus ours.
    ahead_ms: i64,
}

async fn peers(
    me: NodeId,
    log: &Log,
    clock: &Clock,
    dialer: &Dialer,
    state: &ClusterState,
) -> Vec<Peer> {
    let leader = log.raft.leadership().borrow().leader;
    let mut others: Vec<_> = state
        .nodes
        .values()
        .filter(|node| node.id != me && node.liveness == Liveness::Up)
        .collect();
    // Always include the leader.
    others.sort_by_key(|node| (Some(node.id) != leader, node.id));
    let asked = others.into_iter().take(PEERS_MAX).map(|node| async move {
        let channel = dialer.channel(&node.address).ok()?;
        let (facts, ahead_ms) = timed(clock, async move {
            let asked = PeerClient::new(channel)
                .host_facts(HostFactsRequest::default())
                .await;
            let facts = asked.ok()?.into_inner();
            Some((facts.wall_ms, facts))
        })
        .await?;
        Some(Peer {
            node: node.id,
            name: node.name.to_string(),
            facts,
            ahead_ms,
        })
    });
    let answers = futures::future::join_all(asked).await;
    answers.into_iter().flatten().collect()
}

/// Requests another host's wall time, and returns its offset from ours at the midpoint of the round trip.
pub(super) async fn timed<T>(
    clock: &Clock,
    ask: impl Future<Output = Option<(u64, T)>>,
) -> Option<(T, i64)> {
    let asked_at_ms = clock.wall_ms();
    let (theirs_ms, answer) = tokio::time::timeout(PEER_TIMEOUT, ask).await.ok()??;
    let middle_ms = asked_at_ms.midpoint(clock.wall_ms());
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    Some((answer, signed(theirs_ms).saturating_sub(signed(middle_ms))))
}

/// Chooses the reference clock: the leader's if it is among the peers that replied, otherwise their median.
fn reference(peers: &[Peer], leader: Option<NodeId>) -> (Option<i64>, String) {
    if let Some(peer) = peers.iter().find(|peer| Some(peer.node) == leader) {
        return (Some(peer.ahead_ms), format!("{} (the leader)", peer.name));
    }
    let mut sorted: Vec<&Peer> = peers.iter().collect();
    sorted.sort_by_key(|peer| peer.ahead_ms);
    match sorted.get(sorted.len() / 2) {
        Some(peer) => (Some(peer.ahead_ms), peer.name.clone()),
        None => (None, "no other node".to_owned()),
    }
}

async fn volumes(me: NodeId, host: &Host, state: &ClusterState) -> Vec<Finding> {
    if is_witness(state, me) {
        return vec![Finding::ok("volumes", "a witness needs none")];
    }
    let here: Vec<_> = state
        .volumes
        .values()
        .filter(|volume| volume.reaches(me))
        .collect();
    if here.is_empty() {
        return vec![Finding::ok("volumes", "the cluster has none for this node")];
    }
    let mut findings = Vec::new();
    for together in here.chunks(VOLUMES_TOGETHER) {
        let looks = together.iter().map(|volume| async move {
            let owner = state.volume_owner(volume.id);
            let request = ProbeVolumeRequest {
                url: volume.url.clone(),
                cluster_id: owner.cluster.clone(),
                broker_uid: owner.broker_uid,
                tls_ca: volume.tls_ca.clone().unwrap_or_default(),
                ..Default::default()
            };
            let probe = host.broker.probe_volume(request).await;
            let probe = probe.map_err(|error| error.to_string());
            super::volume(volume.name.as_str(), &volume.url, &owner.cluster, &probe)
        });
        findings.extend(futures::future::join_all(looks).await);
    }
    findings
}

fn monitors(host: &Host) -> Vec<MonitorChecked> {
    let table = host.monitors.table().borrow().clone();
    let groups = &host.monitors.confiner().groups;
    let mut monitors: Vec<MonitorChecked> = table
        .values()
        .map(|monitor| MonitorChecked {
            vm: monitor.vm(),
            pid: monitor.pid,
            measures: confinement::measures(
                &monitor.status.measures,
                monitor.name(),
                groups,
                &Seen::of(monitor.pid),
            ),
        })
        .collect();
    monitors.sort_by_key(|monitor| (monitor.vm, monitor.pid));
    monitors
}

impl From<Finding> for proto::admin::Finding {
    fn from(finding: Finding) -> proto::admin::Finding {
        proto::admin::Finding {
            name: finding.name,
            state: match finding.state {
                State::Ok => FindingState::Ok,
                State::Warning => FindingState::Warning,
                State::Failed => FindingState::Failed,
            }
            .into(),
            detail: finding.detail,
            r#try: finding.advice,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(node: u64, ahead_ms: i64) -> Peer {
        Peer {
            node: NodeId(node),
            name: format!("n{node}"),
            facts: HostFactsReply::default(),
            ahead_ms,
        }
    }

    #[test]
    fn reference_clock_is_leader_or_median() {
        let peers = [peer(2, 9_000), peer(3, 5), peer(4, -7)];
        let reference_for = |leader| reference(&peers, leader);
        assert_eq!(
            reference_for(Some(NodeId(2))),
            (Some(9_000), "n2 (the leader)".into())
        );
        for leader in [Some(NodeId(1)), None] {
            assert_eq!(reference_for(leader), (Some(5), "n3".into()));
        }
        assert_eq!(reference(&[], None).0, None);
    }

    #[tokio::test]
    async fn clock_offset_is_measured() {
        let clock = Clock::default();
        let theirs = clock.clone();
        let answer = timed(
            &clock,
            async move { Some((theirs.wall_ms() + 5_000, "facts")) },
        )
        .await;
        let (facts, ahead_ms) = answer.unwrap();
        assert_eq!(facts, "facts");
        assert!((4_900..=5_100).contains(&ahead_ms), "{ahead_ms}");
    }
}
