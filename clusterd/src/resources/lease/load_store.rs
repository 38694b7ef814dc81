//! Stores the CPU histories and link speeds that nodes send to the leader, and passes each history on to the next
//! owner of its VM. A new leader starts empty, and receives everything again from the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::scheduling::history::CpuHistory;
use cluster_model::{ClusterState, NodeId, Observed, VmId};
use host_util::lock::MutexExt;

use super::cpu_histories::HistoriesByVm;

const MINUTE_NS: u64 = 60_000_000_000;
/// A history that has not grown for this long is not used in plans. Its VM may run on a node of an older release.
const CURRENT_NS: u64 = 5 * MINUTE_NS;
/// After this time without growth, a history is deleted. That includes those of deleted VMs.
const KEPT_NS: u64 = 60 * MINUTE_NS;

/// Clones share the contents.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadStore(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    /// Each history, with the time at which it last grew.
    histories: BTreeMap<VmId, (CpuHistory, u64)>,
    link_bytes_s: BTreeMap<NodeId, u64>,
    pruned_ns: u64,
}

impl LoadStore {
    /// Stores what a node has sent, and returns the longer histories of the VMs that it owns.
    pub(crate) fn exchange(
        &self,
        state: &ClusterState,
        node: NodeId,
        (sent, link_bytes_s): (&HistoriesByVm, u64),
        now_ns: u64,
    ) -> HistoriesByVm {
        let mut contents = self.0.locked();
        if now_ns.saturating_sub(contents.pruned_ns) >= MINUTE_NS {
            contents.pruned_ns = now_ns;
            (contents.histories).retain(|_, (_, at_ns)| now_ns.saturating_sub(*at_ns) < KEPT_NS);
            (contents.link_bytes_s).retain(|node, _| state.nodes.contains_key(node));
        }
        if link_bytes_s > 0 {
            contents.link_bytes_s.insert(node, link_bytes_s);
        }
        for (vm, history) in sent.iter().filter(|(vm, _)| state.vms.get(vm).is_some()) {
            let known = contents.histories.entry(*vm).or_insert((*history, now_ns));
            if history.is_longer_than(&known.0) {
                *known = (*history, now_ns);
            }
        }
        let longer = |vm: VmId| {
            let (known, _) = contents.histories.get(&vm)?;
            let is_longer = sent.get(&vm).is_none_or(|own| known.is_longer_than(own));
            is_longer.then_some((vm, *known))
        };
        state.vms.ids_owned_by(node).filter_map(longer).collect()
    }

    /// Adds the median link speed, and an estimate for each VM whose current demand is known.
    pub(super) fn complete(&self, observed: &mut Observed, now_ns: u64) {
        let contents = self.0.locked();
        let mut speeds: Vec<u64> = contents.link_bytes_s.values().copied().collect();
        speeds.sort_unstable();
        observed.link_bytes_s = speeds.get(speeds.len() / 2).copied();
        let estimate = |(vm, milli): (&VmId, &u32)| {
            let (history, at_ns) = contents.histories.get(vm)?;
            let is_current = now_ns.saturating_sub(*at_ns) < CURRENT_NS;
            Some((*vm, history.estimate(*milli).filter(|_| is_current)?))
        };
        observed.vm_cpu_estimates = observed.vm_cpu_milli.iter().filter_map(estimate).collect();
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::scheduling::description::Description;
    use cluster_model::scheduling::history::SAMPLE_MS;
    use serde_json::json;

    use super::*;
    use crate::resources::lease::cpu_histories::CpuHistories;

    /// A cluster of two nodes, one of which runs a VM.
    fn cluster(owner: &str) -> (ClusterState, Observed) {
        let node = |name| json!({ "name": name, "cpus": 4, "memory_mib": 4_096 });
        let vm = json!({ "name": "web", "node": owner, "vcpus": 2, "memory_mib": 512 });
        let cluster = json!({ "nodes": [node("a"), node("b")], "vms": [vm] });
        let description: Description = serde_json::from_value(cluster).unwrap();
        description.to_cluster().unwrap()
    }

    #[test]
    fn a_history_follows_its_vm_through_a_migration_and_a_change_of_leader() {
        let (state, mut observed) = cluster("b");
        let vm = state.vms.records().next().unwrap().id;
        let nodes: Vec<NodeId> = state.nodes.keys().copied().collect();
        let (source, destination) = (CpuHistories::default(), CpuHistories::default());
        for minute in 0..30 {
            source.record(&[(vm, minute % 2 * 1_000), (VmId(1), 0)].into(), SAMPLE_MS);
        }
        destination.record(&[(vm, 0)].into(), SAMPLE_MS);

        let leader = LoadStore::default();
        let share = |node: NodeId, own: &CpuHistories, now_ns| {
            let received = leader.exchange(&state, node, (&own.all(), node.0), now_ns);
            let count = received.len();
            own.adopt(received);
            count
        };
        assert_eq!(share(nodes[1], &destination, 0), 0);
        assert_eq!(share(nodes[0], &source, 0), 0);
        assert_eq!(share(nodes[1], &destination, 0), 1);
        assert_eq!(share(nodes[1], &destination, 0), 0);
        assert_eq!(destination.all(), [(vm, source.all()[&vm])].into());
        assert_eq!(leader.0.locked().histories.len(), 1, "VM 1 does not exist");

        leader.complete(&mut observed, 0);
        assert!(observed.vm_cpu_estimates[&vm].deviation_milli > 450);
        assert_eq!(observed.link_bytes_s, Some(nodes[1].0));
        leader.complete(&mut observed, CURRENT_NS);
        assert_eq!(observed.vm_cpu_estimates, BTreeMap::new());
        assert_eq!(share(nodes[1], &CpuHistories::default(), KEPT_NS), 0);
    }
}
