//! Schedules the steps of snapshot merges on one node.
//!
//! A merge reclaims the space of a deleted snapshot. Its steps run alongside the agent's other actions for the VM, so
//! that a slow volume never delays a start, a thaw or a migration. A step starts only on the node that the log assigns,
//! and only while that node holds a valid lease.

use std::collections::BTreeMap;

use super::act::Act;
use super::view::NodeObservation;
use crate::ids::VmId;
use crate::replicated::state::{ClusterState, Key, Vm};

/// Concurrent steps on one node. Each competes with guests for storage bandwidth.
const RUNNING_MAX: usize = 2;
/// The interval between searches for work, ns.
const SEARCH_INTERVAL_NS: u64 = 250_000_000;
/// The pause after a failed step, ns.
const RETRY_PAUSE_NS: u64 = 2_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MergeProgress {
    Running,
    Ended { failed: bool },
    Waiting { until_ns: u64 },
}

/// The VMs whose snapshots this node is merging.
#[derive(Clone, Debug, Default)]
pub(super) struct Merges {
    turns: BTreeMap<VmId, MergeProgress>,
    next_search_ns: u64,
}

impl Merges {
    /// Returns the steps to start now.
    pub(super) fn look(&mut self, state: &ClusterState, sight: &NodeObservation) -> Vec<Act> {
        let now_ns = sight.now_ns;
        if now_ns < self.next_search_ns || !sight.lease_valid || sight.session_since.is_none() {
            return Vec::new();
        }
        self.next_search_ns = now_ns + SEARCH_INTERVAL_NS;
        let is_mine = |vm: &Vm| state.merging_node(vm) == Some(sight.me);
        let mut steps: BTreeMap<VmId, Act> = (state.vms.with(Key::Merging))
            .filter_map(|vm| Some((vm.id, next_step(state, vm).filter(|_| is_mine(vm))?)))
            .collect();
        self.turns
            .retain(|vm, turn| *turn == MergeProgress::Running || steps.contains_key(vm));
        for vm in steps.keys() {
            let turn = self.turns.entry(*vm);
            let turn = turn.or_insert(MergeProgress::Waiting { until_ns: 0 });
            if let MergeProgress::Ended { failed } = *turn {
                let until_ns = now_ns + u64::from(failed) * RETRY_PAUSE_NS;
                *turn = MergeProgress::Waiting { until_ns };
            }
        }
        let mut ready: Vec<(u64, VmId)> = (self.turns.iter())
            .filter_map(|(vm, turn)| match *turn {
                MergeProgress::Waiting { until_ns } if until_ns <= now_ns => Some((until_ns, *vm)),
                _ => None,
            })
            .collect();
        ready.sort_unstable();
        let running = self
            .turns
            .values()
            .filter(|turn| **turn == MergeProgress::Running);
        ready.truncate(RUNNING_MAX.saturating_sub(running.count()));
        let start = |(_, vm)| {
            self.turns.insert(vm, MergeProgress::Running);
            steps.remove(&vm)
        };
        ready.into_iter().filter_map(start).collect()
    }

    pub(super) fn ended(&mut self, vm: VmId, failed: bool) {
        self.turns.insert(vm, MergeProgress::Ended { failed });
        self.next_search_ns = 0;
    }
}

fn next_step(state: &ClusterState, vm: &Vm) -> Option<Act> {
    if vm.merge().is_some() {
        let is_moving = state.active_migration(vm.id).is_some();
        return (!is_moving).then_some(Act::MergeSnapshot { vm: vm.id });
    }
    state.sealing_due(vm).then_some(Act::SealSnapshots {
        vm: vm.id,
        token: vm.ownership.token,
    })
}
