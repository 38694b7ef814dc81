//! Probes the other nodes' ports: the cluster port on every cluster network, and the ports that receive migrations.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster_model::cluster::links::shared_links;
use cluster_model::replicated::migration_networks::Networks;
use cluster_model::replicated::state::NodeAddress;
use cluster_model::{ClusterState, Liveness, Node, NodeId, NodeRole};
use futures::StreamExt;
use futures::future::{join_all, ready};
use proto::peer::peer_client::PeerClient;
use proto::peer::{PingReply, PingRequest};
use tonic::Code;

use super::Finding;
use super::node::PEERS_MAX;
use crate::base::config::{ADDRESSES_MAX, Config};
use crate::resources::host::networks::{addresses_on, migration_addresses};
use crate::resources::net::{self, Dialer};

const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The concurrent connections to one address.
const PORTS_TOGETHER: usize = 8;
/// A longer range is probed only this far.
const PORTS_MAX: usize = 256;

/// Describes the ports on which this node receives migrations.
pub(crate) fn migration_ports(config: &Config, state: &ClusterState) -> PingReply {
    let mut hosts = migration_addresses(config, state);
    // Sources then connect to another address, which only a real migration can test.
    hosts.retain(|host| !host.is_unspecified() && config.migration_advertise.is_none());
    if hosts.is_empty()
        && config.migration_advertise.is_none()
        && state.migration_networks().none_named()
    {
        hosts.extend(config.advertise.parse().map(|it: SocketAddr| it.ip()));
    }
    PingReply {
        migration_hosts: hosts.iter().map(IpAddr::to_string).collect(),
        first_port: config.migration_ports.first.into(),
        last_port: config.migration_ports.last.into(),
    }
}

/// The probe results for one peer.
struct Probed<'a> {
    peer: &'a Node,
    /// Each link, and whether it answered.
    links: Vec<(NodeAddress, bool)>,
    /// The first migration port on each address that no packet reaches.
    blocked: Vec<SocketAddr>,
}

pub(super) async fn check(me: NodeId, dialer: &Dialer, state: &ClusterState) -> Vec<Finding> {
    let Some(own) = state.nodes.get(&me) else {
        return Vec::new();
    };
    let addresses = state.addresses_of(own);
    let peers = (state.nodes.values()).filter(|it| it.id != me && it.liveness == Liveness::Up);
    let probes = peers.take(PEERS_MAX).map(|peer| {
        let migrates = ![own.role, peer.role].contains(&NodeRole::Witness);
        probe(
            dialer,
            peer,
            shared_links(state, peer, &addresses),
            migrates,
        )
    });
    let probed = join_all(probes).await;
    if probed.is_empty() {
        return Vec::new();
    }
    let mut findings = networks(&probed);
    let configured = state.settings.cluster_networks.split(',').map(str::trim);
    let is_joined = |subnet: &&str| {
        let subnet: Networks = subnet.parse().unwrap_or_default();
        subnet.none_named() || !addresses_on(&subnet).is_empty()
    };
    let missing: Vec<&str> = configured.filter(|it| !is_joined(it)).collect();
    if !missing.is_empty() {
        findings.push(Finding::warning(
            "cluster networks",
            format!("this host has no usable address in {}", missing.join(", ")),
            "give it one, or correct the setting cluster_networks",
        ));
    }
    let blocked = (probed.iter()).flat_map(|it| {
        it.blocked
            .iter()
            .map(|port| format!("{} ({port})", it.peer.name))
    });
    findings.push(match blocked.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => Finding::ok("migration ports", "none is blocked"),
        blocked => Finding::warning(
            "migration ports",
            format!("no connection reaches {blocked}"),
            "check the links at both ends, and allow the range `migration-ports` in all firewalls",
        ),
    });
    findings
}

fn networks(probed: &[Probed<'_>]) -> Vec<Finding> {
    let mut silent: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for Probed { peer, links, .. } in probed {
        for (link, has_answered) in links {
            let silent = silent.entry(&link.network).or_default();
            silent.extend((!has_answered).then(|| format!("{} ({})", peer.name, link.address)));
        }
    }
    let detail = match silent.len() {
        1 => "all nodes that are up answer; there is no second cluster network",
        _ => "all nodes that are up answer",
    };
    let findings = silent.iter().map(|(network, silent)| {
        let name = format!("cluster network {network}");
        if silent.is_empty() {
            Finding::ok(name, detail)
        } else {
            Finding::warning(
                name,
                format!("no answer from {}", silent.join(", ")),
                "check the link, and allow that port in the firewalls of all nodes",
            )
        }
    });
    findings.collect()
}

async fn probe<'a>(
    dialer: &Dialer,
    peer: &'a Node,
    links: Vec<NodeAddress>,
    with_ports: bool,
) -> Probed<'a> {
    let pings = links.iter().map(|link| async move {
        let mut client = PeerClient::new(dialer.over_link(&peer.address, link).ok()?);
        match tokio::time::timeout(PING_TIMEOUT, client.ping(PingRequest { with_ports }))
            .await
            .ok()?
        {
            Ok(reply) => Some(reply.into_inner()),
            // An older release has answered.
            Err(status) => (status.code() == Code::Unimplemented).then(PingReply::default),
        }
    });
    let replies = join_all(pings).await;
    let ports = replies.iter().flatten().next().cloned().unwrap_or_default();
    let is_local = peer
        .address
        .parse()
        .is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    let hosts = (ports.migration_hosts.iter().take(ADDRESSES_MAX)).filter_map(|it| it.parse().ok());
    let hosts = hosts.filter(|host: &IpAddr| match host.to_canonical() {
        host if host.is_loopback() => is_local,
        IpAddr::V4(host) => !host.is_link_local() && !host.is_unspecified(),
        IpAddr::V6(host) => !host.is_unicast_link_local() && !host.is_unspecified(),
    });
    let blocked = join_all(hosts.map(|host| first_blocked(host, &ports))).await;
    Probed {
        peer,
        links: links
            .into_iter()
            .zip(replies.iter().map(Option::is_some))
            .collect(),
        blocked: blocked.into_iter().flatten().collect(),
    }
}

async fn first_blocked(host: IpAddr, ports: &PingReply) -> Option<SocketAddr> {
    let ports = (ports.first_port..=ports.last_port).take(PORTS_MAX);
    let addresses: Vec<SocketAddr> = ports
        .filter_map(|port| Some((host, port.try_into().ok()?).into()))
        .collect();
    let probes = futures::stream::iter(addresses)
        .map(|address| async move { (!net::reaches_port(address).await).then_some(address) });
    probes
        .buffered(PORTS_TOGETHER)
        .filter_map(ready)
        .next()
        .await
}
