//! Combines the nodes' probe results into the state of each node's links, and into one alert.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::replicated::state::{ClusterState, Liveness, NodeAddress};

/// The nodes that the alert names for each network.
const NAMED_MAX: usize = 5;

/// The health of a link, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    Up,
    /// The link reaches only some of the nodes whose own links work.
    Partial,
    /// The link works now, but has failed repeatedly.
    Unstable,
    Down,
    #[serde(other)]
    Unknown,
}

impl LinkState {
    pub fn as_str(self) -> &'static str {
        match self {
            LinkState::Up => "up",
            LinkState::Partial => "partial",
            LinkState::Unstable => "unstable",
            LinkState::Down => "down",
            LinkState::Unknown => "unknown",
        }
    }
}

/// One node's view of its link to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    pub peer: NodeId,
    pub network: String,
    pub state: LinkState,
    /// Whether new connections to the peer use it.
    pub is_active: bool,
}

/// The state of a node's link to one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    pub address: NodeAddress,
    pub state: LinkState,
    pub is_active: bool,
}

/// Returns the links of every node, most preferred first.
///
/// A probe cannot tell which end of a link has failed. A node's link therefore counts as down only if it reaches no peer.
pub fn statuses<'r>(
    state: &ClusterState,
    reports: impl Iterator<Item = (NodeId, &'r [LinkReport])>,
) -> BTreeMap<NodeId, Vec<LinkStatus>> {
    let is_up =
        |node: &NodeId| (state.nodes.get(node)).is_some_and(|it| it.liveness == Liveness::Up);
    let mut samples: Vec<([NodeId; 2], &LinkReport)> = Vec::new();
    for (node, links) in reports.filter(|(node, _)| is_up(node)) {
        for to_peer in links.chunk_by(|one, other| one.peer == other.peer) {
            // A peer that answers on no link is silent, which says nothing about the links.
            if to_peer.iter().any(|link| link.state < LinkState::Down) {
                let known = to_peer
                    .iter()
                    .filter(|it| is_up(&it.peer) && it.state != LinkState::Unknown);
                samples.extend(known.map(|link| ([node, link.peer], link)));
            }
        }
    }
    let mut best: BTreeMap<(NodeId, &str), (LinkState, bool)> = BTreeMap::new();
    for (ends, link) in &samples {
        for end in ends {
            let known = best
                .entry((*end, &link.network))
                .or_insert((link.state, false));
            *known = (known.0.min(link.state), known.1 || link.is_active);
        }
    }
    for (ends, link) in samples
        .iter()
        .filter(|(_, link)| link.state != LinkState::Up)
    {
        let keys = ends.map(|end| (end, link.network.as_str()));
        if keys.iter().all(|key| best[key].0 <= LinkState::Partial) {
            for key in keys {
                best.entry(key).and_modify(|it| it.0 = LinkState::Partial);
            }
        }
    }
    let of_nodes = state.nodes.values().map(|node| {
        let addresses = state.addresses_of(node);
        let is_only = addresses.len() == 1;
        let status = |address: NodeAddress| {
            let (state, is_active) = match best.get(&(node.id, address.network.as_str())) {
                Some(probed) => *probed,
                None if node.liveness == Liveness::Lost => (LinkState::Down, false),
                None if is_only && is_up(&node.id) => (LinkState::Up, true),
                None => (LinkState::Unknown, false),
            };
            LinkStatus {
                address,
                state,
                is_active,
            }
        };
        (node.id, addresses.into_iter().map(status).collect())
    });
    of_nodes.collect()
}

/// Returns the text of the alert for failed links, if any node that is up has one.
pub fn trouble<'r>(
    state: &ClusterState,
    reports: impl Iterator<Item = (NodeId, &'r [LinkReport])>,
) -> Option<String> {
    if state.scheduling.addresses.is_empty() {
        return None;
    }
    let mut failing: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut exposed = Vec::new();
    for (id, links) in statuses(state, reports) {
        let Some(node) = state
            .nodes
            .get(&id)
            .filter(|it| it.liveness == Liveness::Up)
        else {
            continue;
        };
        let is_bad = |it: &&LinkStatus| !matches!(it.state, LinkState::Up | LinkState::Unknown);
        let working = links.iter().filter(|it| it.state == LinkState::Up).count();
        for link in links.iter().filter(is_bad) {
            let network = link.address.network.clone();
            failing.entry(network).or_default().push(node.name.as_str());
        }
        if working < 2 && links.iter().any(|it| is_bad(&it)) {
            exposed.push(node.name.as_str());
        }
    }
    let failing = failing.iter().map(|(network, nodes)| {
        format!(
            "cluster network {network} is down or unreliable on {}",
            listed(nodes)
        )
    });
    let mut parts: Vec<String> = failing.collect();
    if !exposed.is_empty() {
        parts.push(format!("no redundancy is left for {}", listed(&exposed)));
    }
    (!parts.is_empty()).then(|| format!("{}; see: clusterctl status", parts.join("; ")))
}

fn listed(names: &[&str]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
