//! Defines the requests about replicas between paired clusters, and decides their effects and answers.
//!
//! Each request is idempotent, causes at most one log entry, and is repeated until the answer is final.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    PassMethod, PeerRole, Replica, ReplicaCommand, ReplicaId, ReplicaOptions, ReplicaReport,
    Verification, verification,
};
use crate::feature_levels::{REPLICAS, SAFE_DEFAULTS};
use crate::ids::{LogIndex, MigrationId, Token};
use crate::remote::{
    MoveKey, Offer, PassOffer, PassPlan, Placement, ReplicaRequest, ReplicaResponse, Response,
    Target, printable,
};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Disk, Vm};
use crate::text::{text, worded};

/// The reports and the missing replicas in one entry, which has room for 63 KiB.
const NEWS_BYTES_MAX: usize = 30 << 10;
const MISSING_MAX: usize = 1_000;

/// Describes a VM to the cluster that is to keep its replica.
///
/// # Errors
/// If the VM cannot be replicated, or no node reaches its disks.
pub fn offer(state: &ClusterState, vm: &Vm, target: &Target) -> Result<Offer, Rejection> {
    let refusal = |problem| Rejection::Remote { problem };
    if let Some(problem) = state.replication_problem(vm) {
        return Err(refusal(problem));
    }
    let node = vm.ownership.owner.or(state.merging_node(vm));
    let node = node.ok_or_else(|| refusal(text!(NoOnlineNodeReachesDisks, name = vm.name)))?;
    let key = MoveKey {
        epoch: 0,
        migration: MigrationId(0),
    };
    let mut offer = state.offer_from(vm, state.node(node)?, key, target, &Default::default());
    let plain = |disk: &Disk| Disk {
        made: true,
        image: None,
        backing: None,
        grows_to: None,
        ..disk.clone()
    };
    offer.disks = vm.disks.iter().map(plain).collect();
    offer
        .volumes
        .values_mut()
        .for_each(|it| it.shared_uuid = None);
    offer.target.with_storage = true;
    Ok(Offer {
        // The replica needs only the levels that its definition uses, so the primary's cluster may be upgraded first.
        level: REPLICAS,
        last_token: Token::NONE,
        token: Token::NONE,
        is_live: false,
        pending: None,
        snapshots: Vec::new(),
        cpu: Default::default(),
        qemu_cpu: None,
        qemu_cpu_extras: Default::default(),
        reverts_to: None,
        resumes_from: None,
        paused: false,
        balloon_mib: None,
        added: Default::default(),
        ..offer
    })
}

/// Returns the reason that the log would reject a command now.
pub fn rejection(state: &ClusterState, command: ReplicaCommand) -> Option<Rejection> {
    state.clone().suppose(&command.into()).err()
}

/// This cluster's reports on the replicas that involve `cluster`.
pub fn reports(state: &ClusterState, cluster: &str) -> Vec<ReplicaReport> {
    let verification = |replica: &Replica| {
        if replica.is_primary() {
            Verification {
                requested: replica.verification.requested,
                ..Verification::default()
            }
        } else {
            replica.verification
        }
    };
    let report = |replica: &Replica| ReplicaReport {
        id: replica.id,
        role: replica.is_recorded().then_some(PeerRole {
            term: replica.role.term,
            handover: replica.handover,
        }),
        options: replica.options,
        problem: (replica.problem.as_deref().map(worded)).filter(|_| replica.is_primary()),
        verification: (state.level >= SAFE_DEFAULTS).then(|| verification(replica)),
    };
    let shared = state
        .replicated()
        .filter(|(_, it)| it.target.cluster == cluster);
    shared.map(|(_, it)| report(it)).collect()
}

/// Returns the next command that records a cluster's reports, as long as they change anything.
///
/// `asked` is the state at the time of the question. Only an answer shows that a replica is gone, because it is current.
pub fn news(
    state: &ClusterState,
    cluster: &str,
    reports: &[ReplicaReport],
    asked: Option<&ClusterState>,
) -> Option<Command> {
    let listed: BTreeMap<ReplicaId, &ReplicaReport> =
        reports.iter().map(|it| (it.id, it)).collect();
    let is_news = |report: &ReplicaReport| {
        state
            .replica_with(cluster, report.id)
            .is_some_and(|(_, own)| {
                let can_follow = own.is_superseded() && own.is_recorded() && !own.is_disputed();
                can_follow || own.after(report) != *own
            })
    };
    // The other cluster may have been upgraded first.
    let verifies = state.level >= SAFE_DEFAULTS;
    let clipped = listed.values().map(|it| ReplicaReport {
        problem: it.problem.as_deref().map(printable),
        verification: it.verification.filter(|_| verifies),
        options: ReplicaOptions {
            verify_every_s: it.options.verify_every_s.filter(|_| verifies),
            ..it.options
        },
        ..**it
    });
    let mut bytes = 0;
    let fits = |report: &ReplicaReport| {
        bytes += crate::json::encode(report).map_or(0, |it| it.len());
        bytes <= NEWS_BYTES_MAX
    };
    let reports: Vec<ReplicaReport> = clipped.filter(is_news).take_while(fits).collect();
    let is_unknown = |id: &ReplicaId| {
        let own = state.replica_with(cluster, *id);
        own.is_some_and(|(_, it)| !it.is_abandoned)
    };
    let known = asked.into_iter().flat_map(ClusterState::replicated);
    let known = known
        .map(|(_, it)| it)
        .filter(|it| it.target.cluster == cluster && is_established(it));
    let missing: Vec<ReplicaId> = known
        .map(|it| it.id)
        .filter(|id| !listed.contains_key(id) && is_unknown(id))
        .take(MISSING_MAX)
        .collect();
    (!reports.is_empty() || !missing.is_empty()).then(|| {
        let cluster = cluster.to_owned();
        ReplicaCommand::Heard {
            cluster,
            reports,
            missing,
        }
        .into()
    })
}

/// Whether both clusters have had the replica. It is then not created again, because an administrator has deleted it.
pub(super) fn is_established(replica: &Replica) -> bool {
    !replica.is_first_site || replica.peer.is_some() || replica.sending.point_at_ms.is_some()
}

/// Returns the commands that advance the switches.
pub fn switch_steps(state: &ClusterState) -> Vec<Command> {
    let groups = state
        .replicated()
        .filter_map(|(_, it)| Some(it.switch?.group));
    let groups: BTreeSet<LogIndex> = groups.collect();
    let due = groups
        .into_iter()
        .filter(|it| state.switch_step(*it).is_some());
    due.map(|group| ReplicaCommand::AdvanceSwitch { group }.into())
        .collect()
}

/// Returns the command that a paired cluster's request needs, if any.
///
/// # Errors
/// The response, if the request is refused.
pub fn effect(
    state: &ClusterState,
    cluster: &str,
    request: &ReplicaRequest,
) -> Result<Option<Command>, Response> {
    if state.level < REPLICAS {
        let why = text!(
            RemoteLevelTooLow,
            level = state.level,
            source_level = REPLICAS
        );
        return Err(Response::Refused(worded(&why)));
    }
    match request {
        ReplicaRequest::Check(_) | ReplicaRequest::Slice(_) => Ok(None),
        ReplicaRequest::Compared(result) => {
            Ok(verification::record(state, cluster, result).map(Command::from))
        }
        ReplicaRequest::Reports(reports) => Ok(news(state, cluster, reports, None)),
        ReplicaRequest::Begin(pass) => match next_step(state, cluster, pass)? {
            Step::Propose(command) => Ok(Some(command.into())),
            Step::Answer(_) => Ok(None),
        },
    }
}

/// Answers a request after its effect has been applied.
pub fn answer(state: &ClusterState, cluster: &str, request: &ReplicaRequest) -> Response {
    let response = match request {
        ReplicaRequest::Check(offer) => return placement(state, cluster, offer),
        ReplicaRequest::Reports(_) => ReplicaResponse::Reports(reports(state, cluster)),
        ReplicaRequest::Slice(offer) => match verification::plan(state, cluster, offer) {
            Ok(response) => response,
            Err(response) => return response,
        },
        ReplicaRequest::Compared(_) => ReplicaResponse::Noted,
        ReplicaRequest::Begin(pass) => match next_step(state, cluster, pass) {
            Ok(Step::Answer(response)) => response,
            Ok(Step::Propose(_)) => ReplicaResponse::Repeat,
            Err(response) => return response,
        },
    };
    Response::Replica(response)
}

fn placement(state: &ClusterState, cluster: &str, offer: &Offer) -> Response {
    match state.plan_replica(LogIndex(state.applied.0 + 1), cluster, offer) {
        Ok(arrival) => Response::Placement(Placement {
            node: state
                .nodes
                .get(&arrival.node)
                .map_or(offer.name.clone(), |it| it.name.clone()),
            copied_bytes: arrival.vm.disks.iter().map(|it| it.size_bytes).sum(),
            has_backup_schedule: false,
            mappings: arrival.mappings.iter().map(|it| worded(it)).collect(),
            warnings: arrival.warnings.iter().map(|it| worded(it)).collect(),
        }),
        Err(rejection) => crate::remote::protocol::refusal(state, &rejection),
    }
}

enum Step {
    Propose(ReplicaCommand),
    Answer(ReplicaResponse),
}

/// The steps before a pass: create the VM, update its definition, and record the pass.
fn next_step(state: &ClusterState, cluster: &str, pass: &PassOffer) -> Result<Step, Response> {
    let busy = |why: &str| Response::Busy(worded(why));
    let offer = Box::new(pass.offer.clone());
    let Some((vm, replica)) = state.replica_with(cluster, pass.replica) else {
        if !pass.is_new {
            return Err(Response::Refused("it no longer has this replica".into()));
        }
        if let refusal @ (Response::Refused(_) | Response::Busy(_)) =
            placement(state, cluster, &offer)
        {
            return Err(refusal);
        }
        let (cluster, id) = (cluster.to_owned(), pass.replica);
        return Ok(Step::Propose(ReplicaCommand::Accept { cluster, id, offer }));
    };
    let receiving = &replica.receiving;
    if replica.is_primary() || replica.role.term != pass.term {
        return Err(busy(
            "the clusters do not agree yet on which of them runs the VM",
        ));
    }
    if receiving.base == Some(pass.id) {
        let is_point = vm
            .points()
            .any(|it| it.point().is_some_and(|(id, _)| id == pass.id));
        return Ok(Step::Answer(ReplicaResponse::Complete { is_point }));
    }
    if let Some(why) = state.receiving_wait(vm) {
        return Err(busy(&why));
    }
    let is_usable = |method| match method {
        PassMethod::Changes(since) => pass.bases.contains(&since),
        PassMethod::Data | PassMethod::Comparison => true,
    };
    if let Some(open) = receiving
        .pass
        .filter(|it| it.id == pass.id && is_usable(it.method))
    {
        let node = state.replica_node(vm).and_then(|it| state.nodes.get(&it));
        let node = node.ok_or_else(|| busy(&text!(NoOnlineNodeReachesDisks, name = vm.name)))?;
        return Ok(Step::Answer(ReplicaResponse::Plan(PassPlan {
            address: node.address.clone(),
            since: open.since,
            method: open.method,
            position: open.checkpoint,
            sources: offer.sources(vm),
        })));
    }
    if receiving.digest != offer.digest(state.level) {
        return Ok(Step::Propose(ReplicaCommand::Define { vm: vm.id, offer }));
    }
    let changes = receiving
        .base
        .map(PassMethod::Changes)
        .filter(|it| is_usable(*it));
    let method = changes.unwrap_or(if receiving.is_blank {
        PassMethod::Data
    } else {
        PassMethod::Comparison
    });
    Ok(Step::Propose(ReplicaCommand::Begin {
        vm: vm.id,
        term: pass.term,
        pass: pass.id,
        method,
        age_ms: pass.age_ms,
        quiesced: pass.quiesced,
    }))
}
