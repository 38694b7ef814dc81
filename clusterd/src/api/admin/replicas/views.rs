//! Describes replicas and their points for clients.

use cluster_model::replica::{PointKind, Replica, ReplicaState};
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::{ClusterState, Snapshot, Vm};
use proto::admin::{
    ReplicaListReply, ReplicaListRequest, ReplicaPlanned, ReplicaPoint, ReplicaRetention,
    ReplicaSending, ReplicaView,
};
use tonic::Status;

use super::ReplicasService;
use crate::api::admin::Principal;
use crate::api::admin::service::vm_named;

fn role(vm: &Vm) -> String {
    if vm.is_replica() {
        "replica"
    } else {
        "primary"
    }
    .to_owned()
}

pub(super) fn planned(state: &ClusterState, vm: &Vm) -> ReplicaPlanned {
    let remote = vm
        .replica
        .as_ref()
        .map(|it| state.remotes.label(&it.target.cluster));
    ReplicaPlanned {
        vm: vm.name.to_string(),
        remote: remote.unwrap_or_default(),
        role: role(vm),
        ..ReplicaPlanned::default()
    }
}

pub(super) fn point(snapshot: &Snapshot) -> ReplicaPoint {
    let kind = match snapshot.point().map(|(_, kind)| kind) {
        Some(PointKind::Latest) => "latest",
        Some(PointKind::Retained) => "retained",
        Some(PointKind::Unreplicated) => "unreplicated",
        Some(PointKind::Unverified) => "unverified",
        None => "snapshot",
    };
    ReplicaPoint {
        name: snapshot.name.to_string(),
        at_ms: snapshot.at_ms,
        kind: kind.to_owned(),
        quiesced: snapshot.quiesced,
        disk_bytes: snapshot.disk_bytes.clone(),
        suspect: snapshot.suspect,
    }
}

fn view(state: &ClusterState, vm: &Vm, replica: &Replica, now_ms: u64) -> ReplicaView {
    let (word, problem, done_permille) = match ReplicaState::of(state, vm, replica, now_ms) {
        ReplicaState::Current => ("current", None, 0),
        ReplicaState::Overdue => ("overdue", None, 0),
        ReplicaState::Copying(done_permille) => ("copying", None, done_permille),
        ReplicaState::Switching => ("switching", None, 0),
        ReplicaState::Stalled(problem) => ("stalled", Some(problem), 0),
    };
    let at_ms = vm.newest_point_at_ms();
    ReplicaView {
        vm: vm.name.to_string(),
        remote: state.remotes.label(&replica.target.cluster),
        role: role(vm),
        state: word.to_owned(),
        problem: problem.unwrap_or_default(),
        newest_point_at_ms: at_ms.unwrap_or(0),
        newest_point_age_s: at_ms.map(|it| now_ms.saturating_sub(it) / 1_000),
        done_permille: done_permille.into(),
        confirmed: replica.peer.is_some_and(|it| it.term == replica.role.term),
        verified_at_ms: replica.verification.verified_at_ms.unwrap_or(0),
        verifying: replica.verification.is_requested(),
        mismatch_at_ms: replica.verification.mismatch.map_or(0, |it| it.at_ms),
        repairing: replica.verification.is_repairing(),
        sending: Some(ReplicaSending {
            every_s: Some(replica.options.every_s),
            quiesce: Some(replica.options.quiesce),
            bandwidth_max_bytes_s: Some(replica.options.bandwidth_max_bytes_s),
            allow_stop: Some(replica.role.consents),
            verify_every_s: (state.level >= SAFE_DEFAULTS)
                .then(|| replica.options.verify_period_s()),
        }),
        retention: Some(ReplicaRetention {
            keep: Some(replica.retention.count),
            keep_every_s: Some(replica.retention.every_s),
            space_bytes: Some(replica.retention.space_bytes),
        }),
        points: vm.points().map(point).collect(),
    }
}

impl ReplicasService {
    pub(super) async fn replica_list(
        &self,
        principal: &Principal,
        request: ReplicaListRequest,
    ) -> Result<ReplicaListReply, Status> {
        let (state, now_ms) = (self.admin.cluster_state()?, self.node.clock().wall_ms());
        let named = (!request.vm.is_empty()).then(|| vm_named(principal, &state, &request.vm));
        let only = named.transpose()?.map(|vm| vm.id);
        let listed = state.replicated();
        let listed =
            listed.filter(|(vm, _)| principal.sees(vm) && only.is_none_or(|it| it == vm.id));
        let mut replicas: Vec<ReplicaView> = listed
            .map(|(vm, it)| view(&state, vm, it, now_ms))
            .collect();
        replicas.sort_by(|one, other| one.vm.cmp(&other.vm));
        // A reason may name volumes, networks and VMs of either cluster.
        for view in replicas
            .iter_mut()
            .filter(|_| principal.narrowed_to().is_some())
        {
            view.problem.clear();
        }
        Ok(ReplicaListReply { replicas })
    }
}
