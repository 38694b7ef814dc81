//! Defines and lists snapshot schedules.

use cluster_model::operations::{OperationCommand, SnapshotSchedule, SnapshotScheduleSpec};
use cluster_model::{ClusterState, Name, Vm, worded};
use proto::admin as wire;
use proto::admin::{
    Done, SnapshotScheduleListReply, SnapshotScheduleListRequest, SnapshotScheduleResult,
    SnapshotScheduleSetRequest, SnapshotScheduleView,
};
use tonic::{Code, Status};

use super::backups::retention;
use super::templates::TemplatesService;
use crate::api::admin::consent;
use crate::api::admin::error::status;
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::{Principal, tags};
use crate::api::admin::service::{name, parse_change, vm_named};

fn parse(
    principal: &Principal,
    state: &ClusterState,
    spec: wire::SnapshotScheduleSpec,
) -> Result<SnapshotScheduleSpec, Status> {
    let vms = spec.vms.iter().map(|text| {
        let vm = vm_named(principal, state, text)?;
        Ok((vm.uuid(), vm.name.clone()))
    });
    Ok(SnapshotScheduleSpec {
        vms: vms.collect::<Result<_, Status>>()?,
        tags: tags(&spec.tags)?,
        every_s: spec.every_s,
        offset_s: spec.offset_s,
        retention: retention(spec.retention),
    })
}

fn view(
    principal: &Principal,
    state: &ClusterState,
    (name, schedule): (&Name, &SnapshotSchedule),
    now_ms: u64,
) -> SnapshotScheduleView {
    let spec = &schedule.spec;
    let covered = schedule.vms(state).filter(|vm| principal.sees(vm));
    let results = covered.map(|vm| {
        let run = schedule.runs.get(&vm.id).cloned().unwrap_or_default();
        SnapshotScheduleResult {
            vm: vm.name.to_string(),
            succeeded_at_ms: run.succeeded_at_ms,
            error: worded(&run.error.unwrap_or_default()),
        }
    });
    let listed = state.vms.records();
    let listed: Vec<&Vm> = listed
        .filter(|vm| spec.vms.contains_key(&vm.uuid()))
        .collect();
    let mut absent = spec.vms.clone();
    for vm in &listed {
        absent.remove(&vm.uuid());
    }
    // The tags of an absent VM are unknown.
    absent.retain(|_, _| principal.narrowed_to().is_none());
    let visible = listed.into_iter().filter(|vm| principal.sees(vm));
    SnapshotScheduleView {
        name: name.to_string(),
        spec: Some(wire::SnapshotScheduleSpec {
            vms: visible.map(|vm| vm.name.to_string()).collect(),
            tags: spec.tags.iter().map(Name::to_string).collect(),
            every_s: spec.every_s,
            offset_s: spec.offset_s,
            retention: Some(wire::Retention {
                last: spec.retention.last,
                daily: spec.retention.daily,
                weekly: spec.retention.weekly,
                monthly: spec.retention.monthly,
            }),
        }),
        next_at_ms: schedule.next_after(now_ms),
        results: results.collect(),
        absent_vms: absent.values().map(Name::to_string).collect(),
    }
}

impl TemplatesService {
    pub(super) async fn snapshot_schedule_set(
        &self,
        principal: &Principal,
        request: SnapshotScheduleSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, name) = (
            self.admin.state_for_update(&change).await?,
            name(&request.name)?,
        );
        let exists = state.operations.snapshot_schedules.contains_key(&name);
        if request.spec.is_none() && !exists && self.admin.answered(&change)?.is_none() {
            let message = format!("there is no snapshot schedule {name}");
            return Err(status(Code::NotFound, "E-NOTFOUND", message));
        }
        let schedules = &state.operations.snapshot_schedules;
        let stored = schedules.get(&name).filter(|_| !request.create_only);
        let before =
            stored.map(|it| view(principal, &state, (&name, it), self.admin.backend.wall_ms()));
        let omits_vms = request.spec.iter().all(|it| it.vms.is_empty()) && !update.clears("vms");
        let spec = request.spec.map(|written| {
            let spec = update.apply(written, before.and_then(|it| it.spec))?;
            parse(principal, &state, spec)
        });
        let mut spec = spec.transpose()?;
        if let (Some(stored), Some(spec)) = (stored, &spec)
            && !request.prune
            && self.admin.answered(&change)?.is_none()
        {
            consent::keep_retention("snapshots", stored.spec.retention, spec.retention)?;
        }
        if (request.keep_absent_vms || omits_vms)
            && let Some(spec) = &mut spec
            && let Some(before) = stored
        {
            let listed = before.spec.vms.clone().into_iter();
            spec.vms
                .extend(listed.filter(|(uuid, _)| state.vm_known_as(*uuid).is_none()));
        }
        let (index, _) = match spec {
            Some(spec) if request.create_only => {
                let command = cluster_model::ConditionalCommand::AddSnapshotSchedule { name, spec };
                let admin = &self.operations.admin;
                admin.propose(&change, command.into()).await?
            }
            spec => {
                let command = OperationCommand::SetSnapshotSchedule { name, spec };
                self.operations.propose(&change, command).await?
            }
        };
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn snapshot_schedule_list(
        &self,
        principal: &Principal,
        _: SnapshotScheduleListRequest,
    ) -> Result<SnapshotScheduleListReply, Status> {
        let (state, now_ms) = (self.admin.cluster_state()?, self.admin.backend.wall_ms());
        let schedules = state.operations.snapshot_schedules.iter();
        let views =
            schedules.map(|(name, schedule)| view(principal, &state, (name, schedule), now_ms));
        let visible =
            views.filter(|it| principal.narrowed_to().is_none() || !it.results.is_empty());
        Ok(SnapshotScheduleListReply {
            schedules: visible.collect(),
        })
    }
}
