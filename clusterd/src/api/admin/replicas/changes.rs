//! Creates, changes and deletes replicas.

use cluster_model::remote::{ReplicaRequest, Request, Response, Target};
use cluster_model::replica::{ReplicaChange, ReplicaCommand, ReplicaId, protocol};
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::{ClusterState, Vm};
use futures::StreamExt;
use proto::admin::{
    ReplicaCreateRequest, ReplicaDeleteRequest, ReplicaPlan, ReplicaPlanned, ReplicaRetention,
    ReplicaSending, ReplicaSetRequest,
};
use tonic::Status;

use super::{ReplicasService, planned, select};
use crate::api::admin::error::invalid;
use crate::api::admin::remotes::{optional_name, target};
use crate::api::admin::service::parse_change;
use crate::api::admin::{Principal, consent};
use crate::resources::host::volume_files::VolumeFiles;
use crate::tasks::remote::client;
use crate::tasks::replica::role_file;

/// The VMs that the other cluster checks at a time.
const CHECKS_MAX: usize = 8;
/// A smaller limit stops the replication at once, so it is a number whose unit was left out.
const SPACE_BYTES_MIN: u64 = 1 << 20;
pub(super) const REPLICATED: (&str, fn(&Vm) -> bool) = ("replicated VM", |vm| vm.replica.is_some());

fn change_of(
    sending: Option<ReplicaSending>,
    retention: Option<ReplicaRetention>,
) -> ReplicaChange {
    let (sending, retention) = (sending.unwrap_or_default(), retention.unwrap_or_default());
    ReplicaChange {
        every_s: sending.every_s,
        quiesce: sending.quiesce,
        bandwidth_max_bytes_s: sending.bandwidth_max_bytes_s,
        allows_stop: sending.allow_stop,
        verify_every_s: sending.verify_every_s,
        keep: retention.keep,
        keep_every_s: retention.keep_every_s,
        space_bytes: retention.space_bytes,
    }
}

/// Refuses a retention that deletes points.
fn keep_points(plans: &[ReplicaPlanned]) -> Result<(), Status> {
    let mut losing = plans.iter().filter(|it| !it.dropped_points.is_empty());
    let Some(first) = losing.next() else {
        return Ok(());
    };
    let others = match losing.count() {
        0 => "",
        _ => ", and points of other VMs, which a dry run lists",
    };
    Err(consent::required(format!(
        "this retention permanently deletes {} of {}{others}; to allow that, add --prune",
        first.dropped_points.join(", "),
        first.vm
    )))
}

/// Adds what becomes of a VM whose replication ends.
fn describe_deletion(state: &ClusterState, vm: &Vm, plan: &mut ReplicaPlanned) {
    let is_unread = vm.replica.as_ref().is_some_and(|it| it.must_read_role);
    let (outcome, warning) = match vm.points().count() {
        _ if is_unread => (
            "kept",
            "its role has not been read since the recovery, so its disks stay as they are, and may be inconsistent".to_owned(),
        ),
        _ if vm.replica.as_ref().is_some_and(|it| it.is_takeover_unheard()) => (
            "kept",
            format!(
                "{0} does not know of the takeover, and will never learn of it: if {0} returns, it runs its own copy with the same addresses",
                plan.remote
            ),
        ),
        _ if !vm.is_replica() => ("kept", String::new()),
        _ if vm.is_unfinished_replica() => (
            "deleted",
            "it has no recovery point, so its incomplete disks are deleted".to_owned(),
        ),
        count if state.level < SAFE_DEFAULTS => {
            plan.problem = format!(
                "deleting {} now would destroy {}, which may be the only copy; first run: clusterctl cluster upgrade finalize",
                vm.name,
                cluster_model::counted(count, "recovery point")
            );
            return;
        }
        _ if vm.pc().is_none() && !vm.spec.nics.is_empty() => (
            "kept",
            "the built-in VMM cannot disconnect a NIC, so its NICs are removed".to_owned(),
        ),
        _ => ("kept", String::new()),
    };
    outcome.clone_into(&mut plan.outcome);
    plan.warnings
        .extend((!warning.is_empty()).then_some(warning));
}

impl ReplicasService {
    pub(super) async fn replica_create(
        &self,
        principal: &Principal,
        request: ReplicaCreateRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let is_new = (
            "VM without a replica",
            (|vm| vm.replica.is_none()) as fn(&Vm) -> bool,
        );
        let vms = select((principal, &state), request.selection, is_new)?;
        let mut target = target(&state, &request.remote, request.mapping)?;
        target.name = optional_name(&request.new_name)?;
        target.default_volume = optional_name(&request.to_volume)?;
        if target.name.is_some() && vms.len() > 1 {
            return Err(invalid("a new name applies to a single VM"));
        }
        let mut nics = vms
            .iter()
            .flat_map(|vm| &vm.spec.nics)
            .map(|nic| &nic.bridge);
        let used: std::collections::BTreeSet<&String> = nics.by_ref().collect();
        if let Some(unused) = target.networks.keys().find(|it| !used.contains(it)) {
            return Err(invalid(format!("no selected VM has a NIC on {unused:?}")));
        }
        let settings = change_of(request.sending, None);
        let create = |vms: &[&Vm]| ReplicaCommand::Create {
            vms: vms
                .iter()
                .map(|vm| (vm.id, ReplicaId(rand::random())))
                .collect(),
            target: target.clone(),
            options: settings.options(Default::default()),
            allows_stop: settings.allows_stop.unwrap_or(true),
        };
        let checks: Vec<_> = (vms.iter())
            .map(|vm| self.ask_remote(&state, vm, &target, planned(&state, vm, create(&[vm]))))
            .collect();
        let plans = futures::stream::iter(checks)
            .buffered(CHECKS_MAX)
            .collect()
            .await;
        self.carry_out((&change, request.dry_run), plans, create(&vms))
            .await
    }

    /// Completes a plan with the other cluster's answer.
    async fn ask_remote(
        &self,
        state: &ClusterState,
        vm: &Vm,
        target: &Target,
        mut plan: ReplicaPlanned,
    ) -> ReplicaPlanned {
        plan.remote = state.remotes.label(&target.cluster);
        if !plan.problem.is_empty() {
            return plan;
        }
        let response = match protocol::offer(state, vm, target) {
            Ok(mut offer) => {
                if let Some(member) = self.node.member() {
                    crate::tasks::remote::space::measure_files(&member, &mut offer).await;
                }
                let request = Request::Replica(ReplicaRequest::Check(Box::new(offer)));
                let response =
                    client::exchange(self.node.dialer(), state, &target.cluster, &request);
                response.await.map_err(|error| error.to_string())
            }
            Err(rejection) => Err(rejection.in_words(state)),
        };
        match response {
            Ok(Response::Placement(placement)) => {
                (plan.mappings, plan.warnings) = (placement.mappings, placement.warnings);
            }
            Ok(Response::Refused(why) | Response::Busy(why)) => {
                plan.problem = format!("{} refused {}: {why}", plan.remote, vm.name);
            }
            Ok(_) => plan.problem = format!("{} sent an unexpected response", plan.remote),
            Err(problem) => plan.problem = problem,
        }
        let unreversible = state.replica_volume_problem(vm);
        plan.warnings.extend(unreversible.map(|why| {
            format!(
                "it cannot be replicated back: {}",
                cluster_model::worded(&why)
            )
        }));
        plan
    }

    pub(super) async fn replica_set(
        &self,
        principal: &Principal,
        request: ReplicaSetRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection, REPLICATED)?;
        let settings = change_of(request.sending, request.retention);
        if settings == ReplicaChange::default() {
            return Err(invalid("no setting is given"));
        }
        if let Some(bytes @ 1..SPACE_BYTES_MIN) = settings.space_bytes {
            return Err(invalid(format!(
                "a space limit of {bytes} bytes is less than 1 MiB; give a unit, such as 500G"
            )));
        }
        let set = |vms: &[&Vm]| ReplicaCommand::Set {
            vms: vms.iter().map(|vm| vm.id).collect(),
            change: settings,
        };
        let has_retention = request.retention.unwrap_or_default() != ReplicaRetention::default();
        let plan_of = |vm: &&Vm| {
            let mut plan = planned(&state, vm, set(&[vm]));
            let is_lower = |count: &u32| vm.replica.iter().any(|it| *count < it.retention.count);
            if let Some(count) = settings.keep.filter(is_lower) {
                let dropped = vm.surplus_points(count);
                plan.dropped_points = dropped.map(|it| it.name.to_string()).collect();
            }
            if has_retention && !vm.is_replica() {
                plan.warnings.push(format!(
                    "this applies only to points in this cluster; {} sets its own retention",
                    plan.remote
                ));
            }
            plan
        };
        let plans: Vec<ReplicaPlanned> = vms.iter().map(plan_of).collect();
        if !request.prune && !request.dry_run {
            keep_points(&plans)?;
        }
        self.carry_out((&change, request.dry_run), plans, set(&vms))
            .await
    }

    pub(super) async fn replica_delete(
        &self,
        principal: &Principal,
        request: ReplicaDeleteRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection, REPLICATED)?;
        let delete = |vms: &[&Vm]| ReplicaCommand::Delete {
            vms: vms.iter().map(|vm| vm.id).collect(),
        };
        let plan_of = |vm: &&Vm| {
            let mut plan = planned(&state, vm, delete(&[vm]));
            describe_deletion(&state, vm, &mut plan);
            plan
        };
        let plans = vms.iter().map(plan_of).collect();
        let plan = self
            .carry_out((&change, request.dry_run), plans, delete(&vms))
            .await?;
        if let Some(member) = self.node.member().filter(|_| !request.dry_run) {
            let records = vms.iter().filter_map(|vm| {
                let replica = vm.replica.as_ref()?;
                let volume = state.volumes.get(&replica.recorded?.1)?;
                let files = VolumeFiles::new(&member.host.broker, &state, volume);
                volume
                    .reaches(member.me.node)
                    .then_some((files, replica.id))
            });
            let records: Vec<_> = records.collect();
            // A role file that stays behind is harmless, so an unreachable volume delays nothing.
            self.node.spawn(async move {
                for (files, id) in records {
                    let _ = role_file::remove_before(&files, id, u64::MAX).await;
                }
            });
        }
        Ok(plan)
    }
}
