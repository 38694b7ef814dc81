//! Tests replicas, and moves VMs between the sites by a switch or a failover.

use cluster_model::remote::{Request, Response};
use cluster_model::replica::{PointKind, ReplicaCommand};
use cluster_model::storage::space::{self, Demand, FailoverDemands};
use cluster_model::{ClusterState, Name, Outcome, Snapshot, Vm};
use proto::admin::{
    ReplicaFailoverRequest, ReplicaPlan, ReplicaPlanned, ReplicaPointChoice, ReplicaSwitchRequest,
    ReplicaTestRequest,
};
use tonic::Status;

use super::{ReplicasService, check, planned, select, views};
use crate::api::admin::Principal;
use crate::api::admin::error::invalid;
use crate::api::admin::operations::isolation::isolate;
use crate::api::admin::service::{ChangeRequest, parse_change};
use crate::api::admin::vm::spec;
use crate::tasks::remote::client;

/// Marks the clones of tests.
const TEST_TAG: &str = "replica-test";
const REPLICAS: (&str, fn(&Vm) -> bool) = ("replica", Vm::is_replica);
const PRIMARIES: (&str, fn(&Vm) -> bool) =
    ("primary", |vm| vm.replica.is_some() && !vm.is_replica());

/// Finds the chosen point, or explains why there is none.
fn point_of<'s>(
    state: &'s ClusterState,
    vm: &'s Vm,
    choice: &ReplicaPointChoice,
    now_ms: u64,
) -> Result<&'s Snapshot, String> {
    let name = &vm.name;
    let missing =
        |what: String| format!("{name} has no point {what}; see: clusterctl replica show {name}");
    state
        .check_side(vm.id, false)
        .map_err(|why| why.in_words(state))?;
    // After a recovery, the points return with the comparison.
    if let Some(why) = state.comparison_wait(vm) {
        return Err(cluster_model::worded(&why));
    }
    let id = match (choice.name.trim(), choice.older_than_s) {
        ("", 0) => None,
        ("", age_s) => {
            let before_ms = now_ms.saturating_sub(age_s.saturating_mul(1_000));
            let point = vm.point_before(before_ms);
            Some(point.ok_or_else(|| missing("that is so old".into()))?.id)
        }
        (wanted, _) => {
            let mut snapshots = vm.snapshots.iter().filter(|it| !it.deleted);
            let found = snapshots.find(|it| it.name.as_str() == wanted);
            Some(
                found
                    .ok_or_else(|| missing(format!("named {wanted:?}")))?
                    .id,
            )
        }
    };
    state
        .chosen_point(vm.id, id)
        .map_err(|why| why.in_words(state))
}

fn choice_for(
    vms: &[&Vm],
    choice: Option<ReplicaPointChoice>,
) -> Result<ReplicaPointChoice, Status> {
    let choice = choice.unwrap_or_default();
    if !choice.name.is_empty() && (vms.len() > 1 || choice.older_than_s > 0) {
        return Err(invalid(
            "a point's name applies to a single VM, and excludes an age",
        ));
    }
    Ok(choice)
}

/// Adds the point, or the reason that there is none, to the plan that `plan` makes for it.
fn planned_from(
    state: &ClusterState,
    vm: &Vm,
    (point, now_ms): (&Result<&Snapshot, String>, u64),
    plan: impl FnOnce(&Snapshot) -> ReplicaPlanned,
) -> ReplicaPlanned {
    let point = match point {
        Ok(point) => point,
        Err(problem) => {
            let problem = problem.clone();
            return ReplicaPlanned {
                problem,
                ..views::planned(state, vm)
            };
        }
    };
    let mut plan = plan(point);
    (plan.point, plan.point_age_s) = (
        Some(views::point(point)),
        now_ms.saturating_sub(point.at_ms) / 1_000,
    );
    if point.suspect {
        let warning = "this point is suspect: it may differ from the primary of its time, so check the guest's data";
        plan.warnings.push(warning.into());
    }
    let warning = match point.point() {
        Some((_, PointKind::Unverified)) => {
            Some("this point was found after a restore, and may be inconsistent".to_owned())
        }
        Some((_, PointKind::Unreplicated)) => Some(format!(
            "this point has the disks from before {} took over, and lacks everything that the VM has written there",
            plan.remote
        )),
        _ => None,
    };
    plan.warnings.extend(warning);
    plan
}

impl ReplicasService {
    pub(super) async fn replica_test(
        &self,
        principal: &Principal,
        request: ReplicaTestRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection.clone(), REPLICAS)?;
        let (choice, now_ms) = (
            choice_for(&vms, request.point.clone())?,
            self.node.clock().wall_ms(),
        );
        let (mut plans, mut commands) = (Vec::new(), Vec::new());
        for vm in vms {
            let point = point_of(&state, vm, &choice, now_ms);
            plans.push(planned_from(
                &state,
                vm,
                (&point, now_ms),
                |point| match self.test_of(principal, (&state, vm, point), &request) {
                    Ok((clone, command)) => {
                        commands.push(command.clone());
                        ReplicaPlanned {
                            clone,
                            ..planned(&state, vm, command)
                        }
                    }
                    Err(status) => ReplicaPlanned {
                        problem: status.message().to_owned(),
                        ..views::planned(&state, vm)
                    },
                },
            ));
        }
        let mut demands = Vec::new();
        for command in &commands {
            demands.extend(space::demands(&state, &command.clone().into()));
        }
        if let Err(shortage) = Box::pin(self.admin.check_space(&change, demands, false)).await {
            for plan in plans.iter_mut().filter(|it| it.problem.is_empty()) {
                shortage.message().clone_into(&mut plan.problem);
            }
        }
        if !request.dry_run {
            check(&plans)?;
            for (plan, command) in plans.iter_mut().zip(commands) {
                let proposed = self.admin.propose_part(&change, &plan.vm, command.into());
                if let (_, Outcome::Operation(id)) = proposed.await? {
                    plan.operation = id.to_string();
                }
            }
        }
        Ok(ReplicaPlan { vms: plans })
    }

    /// Returns the clone's name, and the command that creates it.
    fn test_of(
        &self,
        principal: &Principal,
        (state, vm, point): (&ClusterState, &Vm, &Snapshot),
        request: &ReplicaTestRequest,
    ) -> Result<(String, ReplicaCommand), Status> {
        let name =
            Name::new(format!("{}-test", vm.name)).map_err(|error| invalid(error.to_string()))?;
        if let Some(other) = state.vm_named(&name) {
            let advice = if other.spec.tags.iter().any(|tag| tag.as_str() == TEST_TAG) {
                format!("end that test: clusterctl replica test {} --end", vm.name)
            } else {
                format!("it is not a test clone, so rename it: clusterctl vm rename {name} NEW")
            };
            return Err(invalid(format!("{name} already exists; {advice}")));
        }
        let view = crate::api::admin::views::vm(state, &Default::default(), &vm.at_snapshot(point));
        let mut wanted = view.spec.unwrap_or_default();
        spec::forget_identity(&mut wanted);
        isolate(state, &name, &mut wanted);
        // A test does not belong to the team, and must not fail on its quota.
        wanted.tags = vec![TEST_TAG.to_owned()];
        let clone = name.to_string();
        let target =
            (self.admin).copy_of(principal, (name, wanted), &request.volume, request.start)?;
        let (vm, point, target) = (vm.id, point.id, Box::new(target));
        Ok((clone, ReplicaCommand::Test { vm, point, target }))
    }

    pub(super) async fn replica_switch(
        &self,
        principal: &Principal,
        request: ReplicaSwitchRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection, PRIMARIES)?;
        let switch = |vms: &[&Vm]| {
            let vms = vms.iter().map(|vm| vm.id).collect();
            if request.cancel {
                ReplicaCommand::CancelSwitch { vms }
            } else {
                ReplicaCommand::Switch { vms }
            }
        };
        let mut plans: Vec<ReplicaPlanned> = vms
            .iter()
            .map(|vm| planned(&state, vm, switch(&[vm])))
            .collect();
        if !request.cancel {
            self.check_remotes(&state, &vms, &mut plans).await;
        }
        self.carry_out((&change, request.dry_run), plans, switch(&vms))
            .await
    }

    /// No guest is shut down for a cluster that does not answer, and what the VM may lack there gets a warning.
    async fn check_remotes(&self, state: &ClusterState, vms: &[&Vm], plans: &mut [ReplicaPlanned]) {
        let mut spare_mib = std::collections::BTreeMap::new();
        for (vm, plan) in vms
            .iter()
            .zip(plans)
            .filter(|(_, it)| it.problem.is_empty())
        {
            let Some(cluster) = vm.replica.as_ref().map(|it| &it.target.cluster) else {
                continue;
            };
            if state.has_backup_schedule(vm) {
                plan.warnings.push(format!(
                    "this cluster's schedules will skip it; it needs its own backup schedule in {}",
                    plan.remote
                ));
            }
            if !spare_mib.contains_key(cluster) {
                let response =
                    client::exchange(self.node.dialer(), state, cluster, &Request::Status);
                let spare = match response.await {
                    Ok(Response::Status(it)) => {
                        Ok(it.load.memory_mib.saturating_sub(it.load.used_memory_mib))
                    }
                    Ok(_) => Err(format!("{} is not ready", plan.remote)),
                    Err(error) => Err(error.to_string()),
                };
                spare_mib.insert(cluster, spare);
            }
            match spare_mib.get_mut(cluster) {
                Some(Err(problem)) => plan.problem.clone_from(problem),
                Some(Ok(_)) if vm.ownership.owner.is_none() => {}
                Some(Ok(spare)) if *spare >= vm.spec.memory_mib => *spare -= vm.spec.memory_mib,
                _ => plan
                    .warnings
                    .push(format!("{} may lack the memory to start it", plan.remote)),
            }
        }
    }

    pub(super) async fn replica_failover(
        &self,
        principal: &Principal,
        request: ReplicaFailoverRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection, REPLICAS)?;
        let (choice, now_ms) = (
            choice_for(&vms, request.point)?,
            self.node.clock().wall_ms(),
        );
        let (mut plans, mut chosen, mut demands) = (Vec::new(), Vec::new(), Vec::new());
        for vm in vms {
            let point = point_of(&state, vm, &choice, now_ms);
            demands.push(match point {
                Ok(point) => space::failover_demands(&state, vm, point),
                Err(_) => FailoverDemands::default(),
            });
            plans.push(planned_from(&state, vm, (&point, now_ms), |point| {
                // A newer point may arrive before the entry does.
                let id = (choice != ReplicaPointChoice::default()).then_some(point.id);
                chosen.push((vm.id, id));
                let mut plan = planned(&state, vm, ReplicaCommand::FailOver { vms: vec![(vm.id, id)] });
                if !state.restores_disks(vm, point) && point.disk_bytes.len() < vm.disks.len() {
                    plan.warnings.push("the disks that were added after this point stay as they are, and may be incomplete".into());
                }
                plan
            }));
        }
        let (least, most): (Vec<_>, Vec<_>) =
            demands.into_iter().map(|it| (it.least, it.most)).unzip();
        let certain = Box::pin(self.shortages(&change, &least)).await;
        let possible = if most == least {
            certain.clone()
        } else {
            Box::pin(self.shortages(&change, &most)).await
        };
        for (plan, (certain, possible)) in plans.iter_mut().zip(certain.into_iter().zip(possible)) {
            match (certain, possible) {
                _ if !plan.problem.is_empty() => {}
                (Some(shortage), _) => plan.problem = format!("not enough space {shortage}"),
                (None, Some(shortage)) => plan
                    .warnings
                    .push(format!("the revert may run out of space {shortage}")),
                (None, None) => {}
            }
        }
        let command = ReplicaCommand::FailOver { vms: chosen };
        self.carry_out((&change, request.dry_run), plans, command)
            .await
    }

    /// Describes, for each VM's demands, a volume that cannot meet those of all VMs.
    async fn shortages(
        &self,
        change: &ChangeRequest<'_>,
        demands: &[Vec<Demand>],
    ) -> Vec<Option<String>> {
        let mut short = self.admin.measure_demands(change, demands.concat()).await;
        // Some servers report no size.
        short.retain(|it| it.size_bytes > 0 && it.data_bytes > it.free_bytes);
        let state = self.admin.state();
        let describe = |own: &Vec<Demand>| {
            let mut short = short.iter();
            let found = short.find(|it| own.iter().any(|own| own.volume == it.volume))?;
            Some(format!(
                "on volume {}: {} MiB are free, but {} MiB are needed; enlarge the volume, or free space",
                state.volume_label(found.volume),
                found.free_bytes >> 20,
                found.data_bytes.div_ceil(1 << 20)
            ))
        };
        demands.iter().map(describe).collect()
    }
}
