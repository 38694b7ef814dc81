//! The facts about storage that a restore must not forget, so that a change to them is backed up at once.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::remote::Share;
use cluster_model::{ClusterState, Name, VolumeId};

#[derive(Clone, Debug, Default)]
pub(super) struct StorageLayout {
    addresses: BTreeMap<VolumeId, String>,
    peers: BTreeSet<Name>,
    shares: BTreeMap<VolumeId, Share>,
}

impl StorageLayout {
    pub fn of(state: &ClusterState) -> StorageLayout {
        let volumes = state.volumes.values();
        StorageLayout {
            addresses: volumes.map(|it| (it.id, it.url.clone())).collect(),
            peers: state.remotes.peers.keys().cloned().collect(),
            shares: state.remotes.shares.clone(),
        }
    }

    /// Whether a restore of `saved` would use an outdated copy of a volume, or not know another cluster's files.
    pub fn outdates(&self, saved: &StorageLayout) -> bool {
        let has_moved = |(id, url)| saved.addresses.get(id).is_some_and(|old| old != url);
        self.addresses.iter().any(has_moved)
            || !self.peers.is_subset(&saved.peers)
            || self.shares != saved.shares
    }
}

#[test]
fn a_new_address_peer_or_share_outdates_a_backup() {
    let mut saved = StorageLayout::default();
    saved.addresses.insert(VolumeId(1), "nfs://old/vms".into());
    let outdates = |change: fn(&mut StorageLayout)| {
        let mut now = saved.clone();
        change(&mut now);
        now.outdates(&saved)
    };
    assert!(!outdates(|it| it.addresses.clear()));
    assert!(!outdates(|it| {
        it.addresses.insert(VolumeId(2), "dir:/vms".into());
    }));
    assert!(outdates(|it| {
        it.addresses.insert(VolumeId(1), "nfs://new/vms".into());
    }));
    assert!(outdates(|it| {
        it.peers.insert(Name::new("west").unwrap());
    }));
    assert!(outdates(|it| {
        it.shares.insert(VolumeId(1), Share::Lent(BTreeSet::new()));
    }));
}
