//! Delays the starts of replicated VMs until a new leader has asked the other cluster for their roles.
//!
//! A site that regains power has a new leader, and must not start a VM that has failed over meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::VmId;
use crate::replicated::state::ClusterState;
use crate::replicated::state::replicas::ReplicaReport;

/// The longest delay. Without an answer, the VM starts, because the other site may be the one that is gone.
const WAIT_MS: u64 = 30_000;

/// One leader's knowledge. Times are monotonic.
#[derive(Clone, Debug, Default)]
pub struct Contacts {
    /// The time of the first question to each cluster.
    asked_ms: BTreeMap<String, u64>,
    answered: BTreeSet<VmId>,
}

impl Contacts {
    /// Notes a question to a cluster.
    pub fn asks(&mut self, cluster: &str, now_ms: u64) {
        self.asked_ms.entry(cluster.to_owned()).or_insert(now_ms);
    }

    /// Notes a cluster's answer, after the log has recorded its news.
    pub fn heard(&mut self, state: &ClusterState, cluster: &str, reports: &[ReplicaReport]) {
        let undecided = reports.iter().filter(|it| it.role.is_none());
        let undecided: BTreeSet<_> = undecided.map(|it| it.id).collect();
        let answered = state
            .replicated()
            .filter(|(_, it)| it.target.cluster == cluster && !undecided.contains(&it.id));
        self.answered.extend(answered.map(|(vm, _)| vm.id));
        self.answered.retain(|vm| state.vms.contains_key(vm));
    }

    /// The VMs that must not start yet.
    pub fn awaited(&self, state: &ClusterState, now_ms: u64) -> BTreeSet<VmId> {
        let is_awaited = |cluster: &String| {
            let asked_ms = self.asked_ms.get(cluster);
            state.remotes.peer(cluster).is_some()
                && asked_ms.is_none_or(|it| now_ms.saturating_sub(*it) < WAIT_MS)
        };
        let waiting = state.vms.unowned().filter(|vm| {
            // A VM that has just taken over needs no permission.
            let replica =
                (vm.replica.as_ref()).filter(|it| it.takeover != Some(vm.ownership.token));
            replica.is_some_and(|it| is_awaited(&it.target.cluster))
                && !self.answered.contains(&vm.id)
        });
        waiting.map(|vm| vm.id).collect()
    }
}
