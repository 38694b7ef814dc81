//! Tracks which link leads to each peer that has several, and ends the connections on a link that has failed.
//!
//! The rest of the daemon knows a peer only by its own address. [`LinkChoice`] makes the decisions.
//!
//! The return of a better link moves only Raft's connections and new requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use cluster_model::NodeId;
use cluster_model::cluster::links::{LinkChoice, LinkReport, LinkState};
use cluster_model::replicated::state::NodeAddress;
use host_util::lock::MutexExt;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

/// The limit on remembered addresses: twice those of 1,000 nodes.
const TOKENS_MAX: usize = 8_000;

/// A peer that was silent for this long has the same time to answer on all its links, before any is reported as down.
const RECONNECT_MS: u64 = 2_500;

/// One way to open a connection.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(super) address: String,
    pub(super) source: IpAddr,
    /// The connection ends when any of these is cancelled.
    pub(super) ended: Vec<CancellationToken>,
}

impl Route {
    pub(super) fn new(address: &str, source: IpAddr) -> Route {
        Route {
            address: address.to_owned(),
            source,
            ended: Vec::new(),
        }
    }
}

/// A peer's addresses on the networks that this node is on too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerLinks {
    pub(crate) node: NodeId,
    /// Most preferred first.
    pub(crate) links: Vec<NodeAddress>,
    /// The interval between probes, if this node probes the peer.
    pub(crate) interval_ms: Option<u32>,
}

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The time base of the choices.
    begun: Option<Instant>,
    /// This node's further addresses, by network.
    sources: HashMap<String, IpAddr>,
    /// By the peer's own address.
    peers: BTreeMap<String, (PeerLinks, LinkChoice)>,
    /// When each peer last replied, and when it began to after a silence.
    heard_ms: HashMap<NodeId, (u64, u64)>,
    /// By [`key`]. Every connection has one, because its peer may get further links later.
    failed: Tokens,
    /// By the peer's own address.
    moved: Tokens,
}

#[derive(Debug, Default)]
struct Tokens(HashMap<String, CancellationToken>);

impl Tokens {
    fn of(&mut self, address: &str) -> CancellationToken {
        if self.0.len() >= TOKENS_MAX {
            self.0.clear();
        }
        self.0.entry(address.to_owned()).or_default().clone()
    }

    fn cancel(&mut self, address: &str) {
        if let Some(token) = self.0.remove(address) {
            token.cancel();
        }
    }
}

/// Identifies a link. It includes the peer, because a peer may state an address that is another node's.
fn key(peer: &str, link: &str) -> String {
    format!("{peer} {link}")
}

impl Table {
    fn now_ms(&mut self) -> u64 {
        let elapsed = self.begun.get_or_insert_with(Instant::now).elapsed();
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Paths {
    /// Replaces this node's further addresses and the peers' links.
    pub(crate) fn set(&self, further: &[NodeAddress], peers: &BTreeMap<String, PeerLinks>) {
        let table = &mut *self.0.locked();
        let source = |it: &NodeAddress| {
            Some((
                it.network.clone(),
                it.address.parse::<SocketAddr>().ok()?.ip(),
            ))
        };
        table.sources = further.iter().filter_map(source).collect();
        let probed: HashSet<NodeId> = peers.values().map(|peer| peer.node).collect();
        table.heard_ms.retain(|node, _| probed.contains(node));
        let mut before = std::mem::take(&mut table.peers);
        // No probe watches a link that was removed, so its connections would outlast its failure.
        for (address, (known, _)) in &before {
            let is_listed = |link: &NodeAddress| {
                let mut links = peers.get(address).into_iter().flat_map(|it| &it.links);
                link.address == *address || links.any(|it| it.address == link.address)
            };
            for link in known.links.iter().filter(|link| !is_listed(link)) {
                table.failed.cancel(&key(address, &link.address));
            }
        }
        for (address, peer) in peers {
            let choice = match before.remove(address) {
                Some((known, choice)) if known == *peer => choice,
                known => {
                    let active =
                        known.map(|(known, choice)| known.links[choice.active()].address.clone());
                    let place =
                        |wanted: &String| peer.links.iter().position(|it| it.address == *wanted);
                    let active = active.as_ref().and_then(place).or_else(|| place(address));
                    LinkChoice::new(peer.links.len(), active.unwrap_or(0))
                }
            };
            table.peers.insert(address.clone(), (peer.clone(), choice));
        }
    }

    /// Returns this node's address on a network. `local` is the default.
    pub(super) fn source_on(&self, network: &str, local: IpAddr) -> IpAddr {
        self.0
            .locked()
            .sources
            .get(network)
            .copied()
            .unwrap_or(local)
    }

    /// Lists the routes to the node at `address`, the active one first.
    pub(super) fn routes(&self, address: &str, local: IpAddr, follows_moves: bool) -> Vec<Route> {
        let table = &mut *self.0.locked();
        let mut routes = match table.peers.get(address) {
            None => vec![Route::new(address, local)],
            Some((peer, choice)) => {
                let source =
                    |it: &NodeAddress| table.sources.get(&it.network).copied().unwrap_or(local);
                let mut routes = Vec::from_iter(
                    peer.links
                        .iter()
                        .map(|it| Route::new(&it.address, source(it))),
                );
                routes[..=choice.active()].rotate_right(1);
                routes
            }
        };
        for route in &mut routes {
            route
                .ended
                .push(table.failed.of(&key(address, &route.address)));
            route
                .ended
                .extend(follows_moves.then(|| table.moved.of(address)));
        }
        routes
    }

    /// Records the reply to a probe, and returns whether another link is active now.
    pub(super) fn replied(&self, address: &str, link: &NodeAddress) -> bool {
        let table = &mut *self.0.locked();
        let now_ms = table.now_ms();
        let Some((peer, choice)) = table.peers.get_mut(address) else {
            return false;
        };
        let Some(index) = peer.links.iter().position(|it| it == link) else {
            return false;
        };
        let (last_ms, since_ms) = table.heard_ms.entry(peer.node).or_insert((now_ms, now_ms));
        if now_ms > std::mem::replace(last_ms, now_ms) + RECONNECT_MS {
            *since_ms = now_ms;
        }
        let changes = choice.replied(index, now_ms);
        for failed in changes.failed {
            table
                .failed
                .cancel(&key(address, &peer.links[failed].address));
        }
        if changes.has_moved {
            let NodeAddress {
                network,
                address: via,
            } = &peer.links[choice.active()];
            tracing::info!(peer = %peer.node, network, via, "using another cluster network");
            metrics::counter!("clusterd_link_changes_total").increment(1);
            table.moved.cancel(address);
        }
        changes.has_moved
    }

    /// Returns the state of the links that this node probes, grouped by peer.
    pub(crate) fn report(&self) -> Vec<LinkReport> {
        let mut table = self.0.locked();
        let now_ms = table.now_ms();
        let mut reports = Vec::new();
        for (peer, choice) in table.peers.values() {
            let Some(interval_ms) = peer.interval_ms else {
                continue;
            };
            let heard = table.heard_ms.get(&peer.node);
            let is_returning = heard.is_some_and(|(_, since_ms)| now_ms < since_ms + RECONNECT_MS);
            let state = |index| match choice.state(index, interval_ms, now_ms) {
                LinkState::Down if is_returning => LinkState::Unknown,
                state => state,
            };
            reports.extend(
                peer.links
                    .iter()
                    .enumerate()
                    .map(|(index, link)| LinkReport {
                        peer: peer.node,
                        network: link.network.clone(),
                        state: state(index),
                        is_active: index == choice.active(),
                    }),
            );
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(network: &str, address: &str) -> NodeAddress {
        let (network, address) = (network.into(), address.into());
        NodeAddress { network, address }
    }

    #[test]
    fn failed_link_ends_only_the_connections_to_its_peer() {
        let (honest, other) = ("10.0.0.2:7", "10.0.0.3:7");
        let peer = PeerLinks {
            node: NodeId(3),
            links: vec![link("default", other), link("storage", honest)],
            interval_ms: Some(80),
        };
        let (paths, local) = (Paths::default(), IpAddr::from([10, 0, 0, 1]));
        paths.set(&[], &[(other.to_owned(), peer.clone())].into());
        let routes = [honest, other].map(|it| paths.routes(it, local, false).pop().unwrap());
        for _ in 0..10 {
            paths.replied(other, &peer.links[0]);
        }
        assert_eq!(routes.map(|it| it.ended[0].is_cancelled()), [false, true]);
    }
}
