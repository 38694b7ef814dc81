//! The addresses at which this node looks for its peers, and the peers that it accepts there.
//!
//! The log records each node's address. A node that has moved may be unable to update that record until its peers reach
//! it, so it announces its address to them directly. An announcement overrides the record for a limited time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_model::NodeId;

/// A running node repeats its announcement until the log has its address. This covers a daemon that starts later.
const ANNOUNCEMENT_LIFE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    recorded: BTreeMap<NodeId, String>,
    announced: BTreeMap<NodeId, (String, Instant)>,
}

impl AddressBook {
    /// Replaces the addresses from the log.
    pub(super) fn record(&mut self, recorded: BTreeMap<NodeId, String>) {
        self.recorded = recorded;
    }

    /// Notes the address that an authenticated node has stated for itself.
    pub(crate) fn announce(&mut self, node: NodeId, address: String, now: Instant) {
        self.announced.retain(|_, (_, expiry)| now < *expiry);
        self.announced
            .insert(node, (address, now + ANNOUNCEMENT_LIFE));
    }

    pub(crate) fn announced(&self, now: Instant) -> impl Iterator<Item = (&NodeId, &String)> {
        let all = self.announced.iter();
        all.filter_map(move |(node, (address, expiry))| (now < *expiry).then_some((node, address)))
    }

    pub(super) fn address_of(&self, node: NodeId, now: Instant) -> Option<String> {
        let announced = self.announced(now).find(|(id, _)| **id == node);
        let announced = announced.map(|(_, address)| address);
        announced.or(self.recorded.get(&node)).cloned()
    }

    /// Lists the nodes that may answer at an address. There are two while one node takes over another's address.
    pub(super) fn nodes_at(&self, address: &str, now: Instant) -> Vec<NodeId> {
        let all = self.recorded.iter().chain(self.announced(now));
        let there = all.filter(|(_, known)| *known == address);
        there.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_overrides_the_record_until_it_expires() {
        let (one, two, now) = (NodeId(1), NodeId(2), Instant::now());
        let mut book = AddressBook::default();
        book.record([(one, "a:1".into()), (two, "b:1".into())].into());
        book.announce(one, "b:1".into(), now);
        assert_eq!(book.address_of(one, now).unwrap(), "b:1");
        assert_eq!(book.address_of(two, now).unwrap(), "b:1");
        assert_eq!(book.nodes_at("b:1", now), [two, one]);
        let later = now + ANNOUNCEMENT_LIFE;
        assert_eq!(book.address_of(one, later).unwrap(), "a:1");
        assert_eq!(book.nodes_at("b:1", later), [two]);
    }
}
