//! Builds the views of nodes.

use cluster_model::cluster::links::LinkStatus;
use cluster_model::{ClusterState, Liveness, MaintenanceState, Node, NodeId};
use proto::admin::{LinkView, NodeState, NodeView};

use crate::api::admin::soft_state::{NodeSoftState, SoftState};
use crate::api::admin::vm::spec;

/// A node as `node list` shows it.
pub fn node(
    state: &ClusterState,
    soft: &SoftState,
    leader: Option<NodeId>,
    node: &Node,
) -> NodeView {
    let known = soft.nodes.get(&node.id);
    let migrations = |out: bool| {
        let count = state
            .migrations
            .values()
            .filter(|migration| migration.is_active())
            .filter(|migration| {
                if out {
                    migration.from == node.id
                } else {
                    migration.to == node.id
                }
            })
            .count();
        u32::try_from(count).unwrap_or(u32::MAX)
    };
    let vcpus: u32 = state.owned_by(node.id).map(|vm| vm.spec.vcpus).sum();
    let suspect = known.is_some_and(|known| known.suspect);
    let live = known.filter(|_| node.liveness == Liveness::Up);
    NodeView {
        id: node.id.0,
        name: node.name.to_string(),
        address: node.address.clone(),
        role: node.role.as_str().into(),
        state: state_in(state, node, suspect).into(),
        cordoned: node.cordoned,
        links: Vec::new(),
        storage: Vec::new(),
        leader: leader == Some(node.id),
        vms: u32::try_from(state.owned_by(node.id).count()).unwrap_or(u32::MAX),
        cpus: node.facts.cpus,
        vcpus_committed: vcpus,
        memory_mib: node.facts.memory_mib,
        memory_committed_mib: state.memory_committed_mib(node.id),
        memory_limit_mib: state.memory_limit_mib(node),
        huge_pages: crate::api::admin::vm::compute::huge_page_pools(state, node),
        migrations_in: migrations(false),
        migrations_out: migrations(true),
        lease_slack_ms: live.and_then(|known| known.lease_slack_ms).unwrap_or(-1),
        version: node.facts.version.clone(),
        cpu_model: node.facts.cpu_model.clone(),
        cpu_vendor: node.facts.cpu_vendor.clone(),
        incarnation: node.incarnation.0,
        cpu_load: live.map_or(0.0, |known| known.cpu_load),
        note: note(state, soft, known, node),
        labels: state.scheduling.labels_of(node.id).clone(),
        qemu: node
            .facts
            .qemu
            .as_ref()
            .map(|facts| facts.qemu.to_string())
            .unwrap_or_default(),
        migration_transport: spec::transport_of(node.facts.migration_transport),
        serves: state
            .served_by(node.id)
            .map(|vm| vm.name.to_string())
            .collect(),
    }
}

/// Like [`node_state`], and tells an isolated node from a lost one.
pub(in crate::api::admin) fn state_in(
    state: &ClusterState,
    node: &Node,
    suspect: bool,
) -> NodeState {
    if state.is_isolated(node.id) {
        NodeState::Isolated
    } else {
        node_state(node, suspect)
    }
}

pub(in crate::api::admin) fn link(status: LinkStatus) -> LinkView {
    LinkView {
        network: status.address.network,
        address: status.address.address,
        state: status.state.as_str().into(),
        active: status.is_active,
    }
}

/// Combines a node's recorded state with whether it misses heartbeats.
pub fn node_state(node: &Node, suspect: bool) -> NodeState {
    match (node.liveness, node.duty) {
        (Liveness::Joining, _) => NodeState::Joining,
        (Liveness::Lost, _) => NodeState::Lost,
        (Liveness::Quarantined, _) => NodeState::Quarantined,
        (Liveness::Up, _) if suspect => NodeState::Suspect,
        (Liveness::Up, MaintenanceState::Draining) => NodeState::Draining,
        (Liveness::Up, MaintenanceState::Drained) => NodeState::Drained,
        (Liveness::Up, MaintenanceState::Leaving) => NodeState::Leaving,
        (Liveness::Up, MaintenanceState::Active) if node.cordoned => NodeState::Cordoned,
        (Liveness::Up, MaintenanceState::Active) => NodeState::Up,
    }
}

/// Notes a node's planned absence or missing reports.
fn note(
    state: &ClusterState,
    soft: &SoftState,
    known: Option<&NodeSoftState>,
    node: &Node,
) -> String {
    let is_armed = state.scheduling.disarmed.is_none();
    let absent = node.absence.filter(|_| is_armed).map(|absence| {
        format!(
            "planned absence of up to {} s",
            absence.duration_ms.div_ceil(1_000)
        )
    });
    let unknown = match (known, &soft.unknown) {
        (None, Some(why)) => Some(format!("its report is unavailable: {why}")),
        _ => None,
    };
    let is_silent = known.map_or(soft.unknown.is_none(), |known| known.suspect);
    let silent =
        (node.liveness == Liveness::Quarantined && is_silent).then(|| "not responding".to_owned());
    let parts: Vec<String> = [absent, unknown, silent].into_iter().flatten().collect();
    parts.join("; ")
}
