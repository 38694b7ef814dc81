//! Computes the metrics that describe the whole cluster.
//!
//! A node without a quorum omits them. Its state may be outdated, and would show failed nodes as up.

use cluster_model::ceph::CephObservation;
use cluster_model::replica::ReplicaState;
use cluster_model::scheduling::{admission, health};
use cluster_model::{
    ClusterState, Desired, Liveness, MaintenanceState, MigrationState, Node, Observed, Vm,
};

use super::catalogue::*;
use super::page::Page;
use crate::api::admin::alerts;
use crate::api::admin::soft_state::SoftState;

const MIB: f64 = 1_048_576.0;
/// Every node reports these series, and a failed volume can impair every VM.
const IMPAIRED_SERIES_MAX: usize = 256;

/// Adds the metrics of a state that a quorum has confirmed.
pub fn confirmed(
    page: &mut Page,
    state: &ClusterState,
    soft: &SoftState,
    health: Option<&Observed>,
    now_ms: u64,
) {
    let mut observed = soft.observed();
    if let Some(health) = health {
        impairments(page, state, health);
        observed.nodes.clone_from(&health.nodes);
        observed.isolated.clone_from(&health.isolated);
        observed.ceph.clone_from(&health.ceph);
    }
    for (volume, observation) in &observed.ceph {
        if let Some(volume) = state.volumes.get(volume) {
            ceph(page, volume.name.as_str(), observation);
        }
    }
    no_alerts(page);
    for (kind, messages) in alerts::by_kind(state, soft, &observed) {
        page.set(ALERTS, &[kind], messages.len() as f64);
    }
    let problem = admission::assess(state, &observed).one_loss;
    page.flag(TOLERATES_NODE_LOSS, &[], problem.is_none());
    nodes(page, state, soft);
    vms(page, state);
    schedules(page, state, now_ms);
    replicas(page, state, now_ms);
}

/// Adds all that a member without a quorum knows about the cluster.
pub fn unconfirmed(page: &mut Page) {
    page.set(ALERTS, &[alerts::NO_QUORUM], 1.0);
    page.flag(TOLERATES_NODE_LOSS, &[], false);
}

/// Adds a series for each VM that runs but is impaired.
fn impairments(page: &mut Page, state: &ClusterState, observed: &Observed) {
    let impaired =
        (state.vms.records()).filter_map(|vm| Some((vm, health::impairment(state, observed, vm)?)));
    for (vm, cause) in impaired.take(IMPAIRED_SERIES_MAX) {
        page.set(VM_IMPAIRED, &[vm.name.as_str(), cause.as_str()], 1.0);
    }
}

/// Sets every kind of alert to 0.
pub fn no_alerts(page: &mut Page) {
    for kind in alerts::KINDS {
        page.set(ALERTS, &[kind], 0.0);
    }
}

fn nodes(page: &mut Page, state: &ClusterState, soft: &SoftState) {
    let suspects = soft.suspect_nodes();
    let state_of = |node: &Node| match node.liveness {
        Liveness::Up if suspects.contains(&node.id) => "suspect",
        _ if state.is_isolated(node.id) => "isolated",
        Liveness::Up => "up",
        Liveness::Joining => "joining",
        Liveness::Lost => "lost",
        Liveness::Quarantined => "quarantined",
    };
    for node in state.nodes.values() {
        let name = node.name.as_str();
        for word in [
            "up",
            "suspect",
            "joining",
            "isolated",
            "lost",
            "quarantined",
        ] {
            page.flag(NODE_STATE, &[name, word], state_of(node) == word);
        }
        page.flag(NODE_MAINTENANCE, &[name], state.is_in_maintenance(node));
        let (memory_mib, vcpus) = state.committed(node.id);
        let capacity = node.facts.memory_mib as f64 * MIB;
        page.set(NODE_MEMORY_CAPACITY, &[name], capacity);
        page.set(NODE_MEMORY_RESERVED, &[name], memory_mib as f64 * MIB);
        page.set(NODE_CPUS, &[name], node.facts.cpus.into());
        page.set(NODE_VCPUS_RESERVED, &[name], vcpus as f64);
        if node.duty == MaintenanceState::Draining {
            let remaining = state.owned_by(node.id).count();
            page.set(DRAIN_REMAINING, &[name], remaining as f64);
        }
    }
    let voters = state.voters.iter().filter_map(|id| state.nodes.get(id));
    let up = voters.filter(|node| state_of(node) == "up").count();
    let majority = state.voters.len() / 2 + 1;
    page.set(VOTERS, &[], state.voters.len() as f64);
    page.set(QUORUM_MARGIN, &[], up.saturating_sub(majority) as f64);
}

/// Omits whatever Ceph has not reported recently.
fn ceph(page: &mut Page, volume: &str, observation: &CephObservation) {
    let Some(report) = observation.current() else {
        return;
    };
    if let Some(health) = &report.health {
        let severity = match health.status.as_str() {
            "HEALTH_OK" => 0.0,
            "HEALTH_WARN" => 1.0,
            _ => 2.0,
        };
        page.set(CEPH_HEALTH, &[volume], severity);
    }
    if let Some(recovery) = &report.recovery {
        for (word, count) in [
            ("all", recovery.groups),
            ("clean", recovery.clean_groups),
            ("degraded", recovery.degraded_groups),
            ("inactive", recovery.inactive_groups),
        ] {
            page.set(CEPH_GROUPS, &[volume, word], count as f64);
        }
        page.set(CEPH_RECOVERY, &[volume], recovery.bytes_s as f64);
    }
}

fn vms(page: &mut Page, state: &ClusterState) {
    let state_of = |vm: &Vm| match vm.ownership.owner {
        _ if vm.is_held() => "held",
        Some(_) if vm.ownership.activated => "running",
        Some(_) => "starting",
        None if vm.desired == Desired::Running => "waiting",
        None => "stopped",
    };
    for word in ["running", "starting", "waiting", "held", "stopped"] {
        let count = state
            .vms
            .records()
            .filter(|vm| state_of(vm) == word)
            .count();
        page.set(VMS, &[word], count as f64);
    }
    let migrations = || state.migrations.values();
    let queued = migrations().filter(|it| it.state == MigrationState::Queued);
    page.set(MIGRATIONS, &["queued"], queued.count() as f64);
    let active = migrations().filter(|it| it.is_active());
    page.set(MIGRATIONS, &["active"], active.count() as f64);
}

fn replicas(page: &mut Page, state: &ClusterState, now_ms: u64) {
    for (vm, replica) in state.replicated() {
        let remote = state.remotes.label(&replica.target.cluster);
        let role = if replica.is_primary() {
            "primary"
        } else {
            "replica"
        };
        let labels = &[vm.name.as_str(), role, &remote];
        if let Some(at_ms) = vm.newest_point_at_ms() {
            page.set(
                REPLICA_POINT_AGE,
                labels,
                now_ms.saturating_sub(at_ms) as f64 / 1e3,
            );
        }
        let is_stalled = matches!(
            ReplicaState::of(state, vm, replica, now_ms),
            ReplicaState::Stalled(_)
        );
        page.flag(REPLICA_STALLED, labels, is_stalled);
    }
}

/// These are per schedule and not per VM, because every node reports them.
fn schedules(page: &mut Page, state: &ClusterState, now_ms: u64) {
    for (name, schedule) in &state.operations.schedules {
        let name = &[name.as_str()];
        page.set(SCHEDULE_VMS, name, schedule.vms(state).count() as f64);
        page.set(SCHEDULE_FAILED, name, schedule.failed(state).count() as f64);
        let overdue = schedule.overdue(state, now_ms).count();
        page.set(SCHEDULE_OVERDUE, name, overdue as f64);
        let success_ms = |vm: &Vm| schedule.runs.get(&vm.id).map_or(0, |it| it.succeeded_at_ms);
        if let Some(oldest_ms) = schedule.vms(state).map(success_ms).min() {
            page.set(SCHEDULE_OLDEST, name, oldest_ms as f64 / 1e3);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{CephObservation, Page, ceph};

    #[test]
    fn ceph_series_end_with_its_answers() {
        let mut observation = CephObservation::default();
        let report = Arc::make_mut(&mut observation.report);
        report.health.get_or_insert_default().status = "HEALTH_WARN".into();
        report.recovery.get_or_insert_default().degraded_groups = 7;
        let scrape = |observation: &CephObservation| {
            let mut page = Page::default();
            ceph(&mut page, "pool", observation);
            page.to_string()
        };
        let text = scrape(&observation);
        assert!(text.contains(r#"ceph_health{volume="pool"} 1"#), "{text}");
        assert!(text.contains(r#"state="degraded"} 7"#), "{text}");
        observation.age_ms = 60_000;
        assert_eq!(scrape(&observation), "");
    }
}
