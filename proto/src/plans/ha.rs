//! Converts failure tolerance, simulations and failover reports to API messages.

use std::collections::BTreeSet;

use cluster_model::replicated::state::FailoverReport;
use cluster_model::scheduling::admission::{self, Outcome};
use cluster_model::scheduling::failover::why_not_running;
use cluster_model::{AdmissionPolicy, ClusterState, NodeId, Observed};

use crate::admin::{FailoverView, HaSimulateReply, HaSimulateRequest, HaStatusReply, VmOutcome};

/// The VMs of one report whose waiting is explained. Each explanation reads the event history.
const EXPLAINED_MAX: usize = 64;

/// The failure tolerance and the failover reports.
pub fn ha_status(state: &ClusterState, observed: &Observed) -> HaStatusReply {
    let (assessment, settings) = (admission::assess(state, observed), &state.settings);
    let disarmed = state.scheduling.disarmed.as_ref();
    HaStatusReply {
        armed: disarmed.is_none(),
        rearms_at_ms: disarmed.map_or(0, |disarmed| disarmed.until_ms),
        pending_nodes: Vec::new(),
        storage_leases: settings.storage_leases,
        pausing: Vec::new(),
        admission_policy: match settings.admission_policy {
            AdmissionPolicy::Off => "off",
            AdmissionPolicy::Warn => "warn",
            AdmissionPolicy::Enforce => "enforce",
        }
        .into(),
        admission_nodes: settings.admission_nodes,
        admission_domain: settings.admission_domain,
        tolerates_one_loss: assessment.one_loss.is_none(),
        one_loss_why_not: assessment.one_loss.unwrap_or_default(),
        tolerates_reserve: assessment.reserve.is_none(),
        reserve_why_not: assessment.reserve.unwrap_or_default(),
        osd_reserve_mib: (observed.nodes.iter())
            .filter(|(_, load)| load.osd_reserve_mib > 0)
            .map(|(node, load)| (state.node_label(*node), load.osd_reserve_mib))
            .collect(),
        failovers: state
            .scheduling
            .failovers
            .iter()
            .rev()
            .map(|report| failover(state, report))
            .collect(),
    }
}

fn failover(state: &ClusterState, report: &FailoverReport) -> FailoverView {
    let mut explained = 0;
    let vms = report.vms.iter().map(|(vm, restart)| {
        let row = |outcome: &str| VmOutcome {
            vm: state.vm_label(*vm),
            outcome: outcome.into(),
            ..VmOutcome::default()
        };
        let Some(restart) = restart else {
            explained += 1;
            let reason = match state.vms.get(vm) {
                None => "it was deleted".into(),
                Some(_) if explained > EXPLAINED_MAX => String::new(),
                Some(vm) => why_not_running(state, vm).unwrap_or_else(|| "it is starting".into()),
            };
            return VmOutcome {
                reason,
                ..row("down")
            };
        };
        VmOutcome {
            node: state.node_label(restart.node),
            after_ms: restart.after_ms,
            ..row("restarts")
        }
    });
    FailoverView {
        node: report.node_name.to_string(),
        at_ms: report.at_ms,
        cause: if report.rebooted { "rebooted" } else { "lost" }.into(),
        in_progress: !report.closed,
        summary: state.failover_summary(report),
        vms: vms.collect(),
    }
}

/// A simulation names something that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownTarget {
    #[error("there is no node {0}; try: clusterctl node list")]
    Node(String),
    #[error("no node has the label fault-domain={0}; try: clusterctl node list")]
    Domain(String),
}

/// Simulates the loss of some nodes.
pub fn ha_simulation(
    state: &ClusterState,
    observed: &Observed,
    request: &HaSimulateRequest,
) -> Result<HaSimulateReply, UnknownTarget> {
    let mut lost: BTreeSet<NodeId> = BTreeSet::new();
    for name in &request.nodes {
        let node = state.nodes.values().find(|node| node.name.as_str() == name);
        lost.insert(node.ok_or_else(|| UnknownTarget::Node(name.clone()))?.id);
    }
    for domain in &request.domains {
        let is_in = |node: &&NodeId| state.scheduling.domain_of(**node) == Some(domain);
        let mut nodes = state.nodes.keys().filter(is_in).peekable();
        nodes
            .peek()
            .ok_or_else(|| UnknownTarget::Domain(domain.clone()))?;
        lost.extend(nodes);
    }
    let simulation = admission::simulate(state, observed, &lost)
        .map_err(|error| UnknownTarget::Node(error.to_string()))?;
    let row = |vm, outcome: &str, node: Option<NodeId>, reason: &str| VmOutcome {
        vm: state.vm_label(vm),
        outcome: outcome.into(),
        node: node.map(|node| state.node_label(node)).unwrap_or_default(),
        after_ms: 0,
        reason: reason.into(),
    };
    let lost_vms = simulation.vms.iter().map(|(vm, outcome)| match outcome {
        Outcome::Restarts(node) => row(*vm, "restarts", Some(*node), ""),
        Outcome::Held(reason) => row(*vm, "held", None, reason),
        Outcome::NoPlace {
            reason,
            is_proven: true,
        } => row(*vm, "impossible", None, reason),
        Outcome::NoPlace {
            reason,
            is_proven: false,
        } => row(*vm, "not-found", None, reason),
    });
    let displaced = simulation.displaced.iter().map(|(vm, to)| {
        row(
            *vm,
            if to.is_some() {
                "migrates"
            } else {
                "preempted"
            },
            *to,
            "it makes room",
        )
    });
    let is_fine = |(vm, outcome): &(_, Outcome)| {
        matches!(outcome, Outcome::Restarts(_))
            || state.vms.get(vm).is_some_and(|vm| !vm.spec.failover)
    };
    let is_preempting = simulation.displaced.iter().any(|(_, to)| to.is_none());
    let storage_problem = admission::storage_problem(state, observed, &lost);
    Ok(HaSimulateReply {
        nodes: lost.iter().map(|node| state.node_label(*node)).collect(),
        tolerated: simulation.quorum_lost.is_none()
            && simulation.vms.iter().all(is_fine)
            && storage_problem.is_none()
            && !is_preempting,
        vms: lost_vms.chain(displaced).collect(),
        quorum_lost: simulation.quorum_lost.unwrap_or_default(),
        storage_problem: storage_problem.unwrap_or_default(),
    })
}
