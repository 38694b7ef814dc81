//! Stores the latest report about each RBD volume on the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::ceph::{CephObservation, CephReport};
use cluster_model::{ClusterState, VolumeId};
use host_util::lock::MutexExt;

#[derive(Debug)]
struct Stored {
    asked_ns: u64,
    /// `None` if Ceph has never answered this node.
    report: Option<Arc<CephReport>>,
}

impl Stored {
    fn observation(&self, now_ns: u64) -> Option<CephObservation> {
        let observation = CephObservation {
            report: self.report.clone().unwrap_or_default(),
            age_ms: now_ns.saturating_sub(self.asked_ns) / 1_000_000,
        };
        (self.report.is_some() || observation.current().is_none()).then_some(observation)
    }
}

/// Clones share the reports. Times are on `CLOCK_BOOTTIME`.
#[derive(Clone, Debug, Default)]
pub(crate) struct CephStore(Arc<Mutex<BTreeMap<VolumeId, Stored>>>);

impl CephStore {
    pub(crate) fn insert(
        &self,
        state: &ClusterState,
        volume: VolumeId,
        asked_ns: u64,
        report: Arc<CephReport>,
    ) {
        let mut all = self.0.locked();
        all.insert(
            volume,
            Stored {
                asked_ns,
                report: Some(report),
            },
        );
        all.retain(|id, _| state.volumes.contains_key(id));
    }

    /// Notes a poll without an answer. Lasting silence then appears as an empty, outdated report.
    pub(crate) fn note_silence(&self, volume: VolumeId, asked_ns: u64) {
        let silence = Stored {
            asked_ns,
            report: None,
        };
        self.0.locked().entry(volume).or_insert(silence);
    }

    pub(crate) fn observations(
        &self,
        state: &ClusterState,
        now_ns: u64,
    ) -> BTreeMap<VolumeId, CephObservation> {
        let all = self.0.locked();
        let known = all.iter().filter(|it| state.volumes.contains_key(it.0));
        known
            .filter_map(|(id, stored)| Some((*id, stored.observation(now_ns)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_observes_lasting_silence() {
        let (store, volume) = (CephStore::default(), VolumeId(1));
        let poll = |now_ns: u64| {
            store.note_silence(volume, now_ns);
            store.0.locked()[&volume].observation(now_ns)
        };
        assert_eq!(poll(0), None);
        assert_eq!(poll(60_000_000_000).unwrap().current(), None);
    }
}
