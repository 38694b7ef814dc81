//! Finds the nodes whose copies of the replicated state differ from the others.
//!
//! Every node hashes its state after the same log entries, and reports the latest hash with its heartbeats. A node that
//! lags, has just restarted or runs an older release has no hash for the entry, and is not compared.

use std::collections::BTreeMap;

use crate::ids::{LogIndex, NodeId};
use crate::replicated::state::ClusterState;
use crate::scheduling::fleet::Observed;

/// The name of the failing part in the alert. That kind of alert also works before an upgrade is finalized.
const PART: &str = "the copy of the cluster state";

/// A node's hash of the state after one log entry.
#[derive(Clone, Copy, Debug)]
pub struct StateDigest {
    pub node: NodeId,
    pub index: LogIndex,
    pub digest: u64,
}

/// Adds a failing part to each node that is outside the single largest group of equal digests at its index.
pub fn add_failures(state: &ClusterState, observed: &mut Observed, digests: &[StateDigest]) {
    let mut groups: BTreeMap<LogIndex, BTreeMap<u64, Vec<NodeId>>> = BTreeMap::new();
    for it in digests
        .iter()
        .filter(|it| observed.nodes.contains_key(&it.node))
    {
        let at_index = groups.entry(it.index).or_default();
        at_index.entry(it.digest).or_default().push(it.node);
    }
    for at_index in groups.values() {
        for (digest, nodes) in at_index {
            let others = at_index.iter().filter(|(other, _)| *other != digest);
            let largest = others.map(|(_, it)| it).max_by_key(|it| it.len());
            let Some(larger) = largest.filter(|it| it.len() >= nodes.len()) else {
                continue;
            };
            let other = state.node_label(larger[0]);
            let choice = if larger.len() == nodes.len() {
                "no majority tells which is right, so compare what each node reports; for the wrong one, "
            } else {
                ""
            };
            for node in nodes {
                let name = state.node_label(*node);
                let text = format!(
                    "it differs from that of {other} after the same log entries; {choice}drain and remove the node \
                     (clusterctl node remove {name}), run `clusterd begin-anew` on its host, and add it again"
                );
                if let Some(load) = observed.nodes.get_mut(node) {
                    load.failing_parts.insert(PART.into(), text);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    /// The nodes that are blamed, given the index and the digest of the nodes 1, 2, …
    fn blamed(reports: &[(u64, u64)]) -> Vec<u64> {
        let state = World::new(4, 1_024).state;
        let mut observed = Observed::default();
        let loads = state.nodes.keys().map(|node| (*node, Default::default()));
        observed.nodes.extend(loads);
        let digests = (1..).zip(reports).map(|(node, it)| StateDigest {
            node: NodeId(node),
            index: LogIndex(it.0),
            digest: it.1,
        });
        add_failures(&state, &mut observed, &Vec::from_iter(digests));
        let failing = observed
            .nodes
            .iter()
            .filter(|(_, it)| !it.failing_parts.is_empty());
        failing.map(|(node, _)| node.0).collect()
    }

    #[test]
    fn only_digests_of_the_same_entry_are_compared() {
        assert!(blamed(&[(8, 1), (8, 1), (4, 2)]).is_empty());
        assert!(blamed(&[(8, 1)]).is_empty());
    }

    #[test]
    fn the_minority_is_blamed_and_in_a_tie_every_node() {
        assert_eq!(blamed(&[(8, 2), (8, 1), (8, 1), (4, 3)]), [1]);
        assert_eq!(blamed(&[(8, 1), (8, 2), (8, 3), (8, 3)]), [1, 2]);
        assert_eq!(blamed(&[(8, 1), (8, 2), (4, 1)]), [1, 2]);
    }
}
