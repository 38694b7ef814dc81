//! Defines and lists backup schedules.

use cluster_model::operations::{OperationCommand, Schedule, ScheduleSpec, coverage};
use cluster_model::{ClusterState, Name, worded};
use proto::admin as wire;
use proto::admin::{
    Done, ScheduleListReply, ScheduleListRequest, ScheduleResult, ScheduleSetRequest, ScheduleView,
};
use tonic::{Code, Status};

use super::backups::retention;
use super::{OperationsService, schedule_options};
use crate::api::admin::consent;
use crate::api::admin::error::status;
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::{Principal, tags};
use crate::api::admin::service::{name, parse_change, vm_named, volume_named};

/// Keeps the reply small in a large cluster without backups.
const UNCOVERED_VMS_MAX: usize = 1_000;

fn parse(
    principal: &Principal,
    state: &ClusterState,
    spec: wire::ScheduleSpec,
) -> Result<ScheduleSpec, Status> {
    let vms = spec
        .vms
        .iter()
        .map(|vm| Ok(vm_named(principal, state, vm)?.id));
    Ok(ScheduleSpec {
        options: Box::new(schedule_options::parse(principal, state, &spec)?),
        vms: vms.collect::<Result<_, Status>>()?,
        tags: tags(&spec.tags)?,
        volume: volume_named(state, &spec.volume)?.id,
        every_s: spec.every_s,
        offset_s: spec.offset_s,
        retention: retention(spec.retention),
        verify_every_s: spec.verify_every_s,
    })
}

fn view(
    principal: &Principal,
    state: &ClusterState,
    (name, schedule): (&Name, &Schedule),
    now_ms: u64,
) -> ScheduleView {
    let spec = &schedule.spec;
    let (copy, zone) = (&spec.options.copy, spec.options.time_zone.as_ref());
    let overdue: Vec<_> = schedule.overdue(state, now_ms).map(|vm| vm.id).collect();
    let results = schedule
        .vms(state)
        .filter(|vm| principal.sees(vm))
        .map(|vm| {
            let run = schedule.runs.get(&vm.id).cloned().unwrap_or_default();
            let verification = run.verification.unwrap_or_default();
            ScheduleResult {
                vm: vm.name.to_string(),
                succeeded_at_ms: run.succeeded_at_ms,
                error: worded(&run.error.unwrap_or_default()),
                overdue: overdue.contains(&vm.id),
                prune_error: worded(&run.prune_error.unwrap_or_default()),
                verified_at_ms: verification.succeeded_at_ms,
                verify_error: worded(&verification.error.unwrap_or_default()),
            }
        });
    let vms = state.vms.records().filter(|vm| schedule.names(vm));
    ScheduleView {
        name: name.to_string(),
        spec: Some(wire::ScheduleSpec {
            vms: vms
                .filter(|vm| principal.sees(vm))
                .map(|vm| vm.name.to_string())
                .collect(),
            tags: spec.tags.iter().map(Name::to_string).collect(),
            volume: state.volume_label(spec.volume),
            every_s: spec.every_s,
            offset_s: spec.offset_s,
            verify_every_s: spec.verify_every_s,
            all_vms: spec.options.all_vms,
            excluded_disks: schedule_options::excluded_disks(principal, state, copy),
            time_zone: zone.map(|zone| zone.name.clone()).unwrap_or_default(),
            bandwidth_max_bytes_s: copy.bandwidth_max_bytes_s,
            compress: copy.compress,
            retention: Some(wire::Retention {
                last: spec.retention.last,
                daily: spec.retention.daily,
                weekly: spec.retention.weekly,
                monthly: spec.retention.monthly,
            }),
        }),
        next_at_ms: schedule.next_after(now_ms),
        results: results.collect(),
        warnings: match principal.narrowed_to() {
            None => coverage::schedule_warnings(state, schedule),
            Some(_) => Vec::new(),
        },
        // The tags of an absent VM are unknown.
        absent_vms: match principal.narrowed_to() {
            None => schedule.absent(state),
            Some(_) => Vec::new(),
        },
    }
}

impl OperationsService {
    pub(super) async fn schedule_set(
        &self,
        principal: &Principal,
        request: ScheduleSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let state = self.admin.state_for_update(&change).await?;
        let name = name(&request.name)?;
        let is_unknown = request.spec.is_none() && !state.operations.schedules.contains_key(&name);
        if is_unknown && self.admin.answered(&change)?.is_none() {
            let message =
                format!("there is no schedule {name}; list them: clusterctl backup schedule list");
            return Err(status(Code::NotFound, "E-NOTFOUND", message));
        }
        let stored = state
            .operations
            .schedules
            .get(&name)
            .filter(|_| !request.create_only);
        let before =
            stored.map(|it| view(principal, &state, (&name, it), self.admin.backend.wall_ms()));
        let omits_vms = request.spec.iter().all(|it| it.vms.is_empty()) && !update.clears("vms");
        let keeps_absent_vms = request.keep_absent_vms
            || (omits_vms && before.iter().any(|it| !it.absent_vms.is_empty()));
        let spec = request.spec.map(|written| {
            let spec = update.apply(written, before.and_then(|it| it.spec))?;
            parse(principal, &state, spec)
        });
        let spec = spec.transpose()?;
        if let (Some(stored), Some(spec)) = (stored, &spec)
            && !request.prune
            && self.admin.answered(&change)?.is_none()
        {
            consent::keep_retention("backups", stored.spec.retention, spec.retention)?;
        }
        let command = OperationCommand::SetSchedule {
            name: name.clone(),
            spec,
        };
        let (index, _) = match command {
            OperationCommand::SetSchedule {
                name,
                spec: Some(spec),
            } if request.create_only => {
                let command = cluster_model::ConditionalCommand::AddSchedule { name, spec };
                let command = self.admin.creation(&change, command)?;
                self.admin.propose(&change, command).await?
            }
            OperationCommand::SetSchedule {
                name,
                spec: Some(spec),
            } if keeps_absent_vms => {
                self.propose(&change, OperationCommand::UpdateSchedule { name, spec })
                    .await?
            }
            command => self.propose(&change, command).await?,
        };
        let state = self.admin.state();
        if let Some(schedule) = state.operations.schedules.get(&name) {
            let warnings = coverage::schedule_warnings(&state, schedule);
            if !warnings.is_empty() {
                principal.warning.get_or_init(|| warnings.join("; "));
            }
        }
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn schedule_list(
        &self,
        principal: &Principal,
        _: ScheduleListRequest,
    ) -> Result<ScheduleListReply, Status> {
        let (state, now_ms) = (self.admin.cluster_state()?, self.admin.backend.wall_ms());
        let schedules = state.operations.schedules.iter();
        let views =
            schedules.map(|(name, schedule)| view(principal, &state, (name, schedule), now_ms));
        let visible =
            views.filter(|it| principal.narrowed_to().is_none() || !it.results.is_empty());
        let mut uncovered = coverage::vms_without_backup(&state, now_ms);
        uncovered.retain(|vm| principal.sees(vm));
        uncovered.truncate(UNCOVERED_VMS_MAX);
        Ok(ScheduleListReply {
            vms_without_backup: uncovered.iter().map(|vm| vm.name.to_string()).collect(),
            schedules: visible.collect(),
        })
    }
}
