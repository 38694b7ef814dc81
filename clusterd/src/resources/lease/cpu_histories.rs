//! Keeps the CPU history of each VM that runs on this node, and for a while that of each VM that has left it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::VmId;
use cluster_model::scheduling::demand::Average;
use cluster_model::scheduling::history::{CpuHistory, SAMPLE_MS};
use host_util::lock::MutexExt;

/// The history of a VM that has left is kept this long, so that it reaches the next owner even if the leader changes.
const KEPT_MS: u64 = 600_000;

pub(crate) type HistoriesByVm = BTreeMap<VmId, CpuHistory>;

/// Clones share the histories.
#[derive(Clone, Debug, Default)]
pub(crate) struct CpuHistories(Arc<Mutex<BTreeMap<VmId, Entry>>>);

#[derive(Debug, Default)]
struct Entry {
    history: CpuHistory,
    /// The next sample, and the time that it covers so far.
    pending: Average,
    pending_ms: u64,
    /// The time since the VM last ran here.
    absent_ms: u64,
}

impl CpuHistories {
    /// Adds the demand of all running VMs during the last `elapsed_ms`.
    pub(crate) fn record(&self, demand: &BTreeMap<VmId, u32>, elapsed_ms: u64) {
        let mut entries = self.0.locked();
        entries.retain(|vm, entry| {
            entry.absent_ms = entry.absent_ms.saturating_add(elapsed_ms);
            entry.absent_ms <= KEPT_MS || demand.contains_key(vm)
        });
        for (vm, milli) in demand {
            let entry = entries.entry(*vm).or_default();
            entry.absent_ms = 0;
            entry.pending.record(*milli, elapsed_ms, SAMPLE_MS);
            entry.pending_ms += elapsed_ms;
            if entry.pending_ms >= SAMPLE_MS {
                entry.history.record(entry.pending.value());
                (entry.pending, entry.pending_ms) = (Average::default(), 0);
            }
        }
    }

    /// Takes over those histories that are longer than this node's own.
    pub(crate) fn adopt(&self, histories: HistoriesByVm) {
        let mut entries = self.0.locked();
        for (vm, history) in histories {
            let entry = entries.entry(vm).or_default();
            if history.is_longer_than(&entry.history) {
                entry.history = history;
            }
        }
    }

    /// Returns the histories that have a sample.
    pub(crate) fn all(&self) -> HistoriesByVm {
        let entries = self.0.locked();
        let histories = entries.iter().map(|(vm, entry)| (*vm, entry.history));
        histories
            .filter(|(_, history)| *history != CpuHistory::default())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minute_makes_one_sample_and_a_departed_vm_is_forgotten() {
        let (histories, vm) = (CpuHistories::default(), VmId(7));
        for second in 0..150 {
            histories.record(&[(vm, second % 2 * 1_000)].into(), 1_000);
        }
        let mut expected = CpuHistory::default();
        expected.record(500);
        histories.adopt([(vm, expected)].into());
        expected.record(500);
        histories.record(&BTreeMap::new(), KEPT_MS);
        assert_eq!(histories.all(), [(vm, expected)].into());
        histories.record(&BTreeMap::new(), 1_000);
        assert_eq!(histories.all(), HistoriesByVm::new());
    }
}
