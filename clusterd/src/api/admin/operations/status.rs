//! Lists, watches and cancels operations. Migrations and drains appear among them.

use cluster_model::operations::{
    Ending, Operation, OperationCommand, Repository, Task, TrashAction,
};
use cluster_model::{Call, ClusterState, Drain, Migration, MigrationState, worded};
use proto::admin::{
    BackedUpDisk, ClientTransfer, MigrationCancelRequest, NodeUncordonRequest,
    OperationCancelRequest, OperationListReply, OperationListRequest, OperationView,
    OperationWatchRequest, UploadedDisk,
};
use tonic::Status;

use super::{OperationsService, denied};
use crate::api::admin::Principal;
use crate::api::admin::error::invalid;
use crate::api::admin::operation_ids::{parse_id, sees, unknown};
use crate::api::admin::service::{Answers, node_named, parse_change};
use crate::api::admin::views::vm_reference;

const DRAIN_PREFIX: &str = "drain-";

fn description(state: &ClusterState, operation: &Operation) -> String {
    let place = |repository: Option<&Repository>| match repository {
        Some(Repository::Volume(volume)) => state.volume_label(*volume),
        Some(Repository::Foreign { url, .. }) => url.clone(),
        None => "the client".to_owned(),
    };
    let subject = &operation.subject;
    match &operation.task {
        Task::Clone { source, .. } => format!("clone {} as {subject}", state.vm_label(*source)),
        Task::Backup { to, .. } => {
            let to = place(to.map(Repository::Volume).as_ref());
            format!("back up {subject} to {to}")
        }
        Task::Restore {
            backup,
            from,
            options,
            ..
        } if options.replaces.is_some() => {
            format!(
                "restore {subject} in place from {backup} on {}",
                place(from.as_ref())
            )
        }
        Task::Verify { from, .. } if operation.task.is_scheduled_verification() => {
            format!("verify the backups of {subject} on {}", place(Some(from)))
        }
        Task::Restore { backup, from, .. } => {
            format!(
                "restore {backup} from {} as {subject}",
                place(from.as_ref())
            )
        }
        Task::Verify { backup, from, .. } => format!("verify {backup} on {}", place(Some(from))),
        Task::Prune { volume, .. } => {
            format!(
                "prune the backups of {subject} on {}",
                state.volume_label(*volume)
            )
        }
        Task::DeleteBackup { backup, volume, .. } => {
            format!("delete {backup} on {}", state.volume_label(*volume))
        }
        Task::BackupTrash { volume, action, .. } => {
            let what = match action {
                TrashAction::Undelete(backup) => format!("restore {backup}"),
                TrashAction::Purge(_) => format!("delete backups of {subject}"),
                TrashAction::Expire => format!("delete the expired backups of {subject}"),
            };
            format!("{what} from the trash of {}", state.volume_label(*volume))
        }
        Task::ImportImage { volume, .. } => {
            format!("import image {subject} to {}", state.volume_label(*volume))
        }
        Task::Fill { .. } => format!("fill the disks of {subject} from their images"),
        Task::CreateImage { volume, .. } if operation.task.moved_image().is_some() => {
            format!("move image {subject} to {}", state.volume_label(*volume))
        }
        Task::CreateImage { source, .. } => match (operation.task.vm(), source.shown_url()) {
            (Some(vm), _) => format!("make image {subject} from {}", state.vm_label(vm)),
            (None, url) => format!("download image {subject} from {}", url.unwrap_or_default()),
        },
        Task::ImportVm { .. } => format!("import {subject}"),
        Task::MoveDisks { to, .. } => {
            format!("move the disks of {subject} to {}", state.volume_label(*to))
        }
        Task::Shutdown { timeout_s, .. } => format!("shut down {subject} within {timeout_s} s"),
        Task::Apply { existing: None, .. } => format!("create {subject}"),
        Task::Apply { .. } => format!("update {subject}"),
        Task::Validate { .. } => format!("validate the cluster with the test VM {subject}"),
    }
}

fn transfer(state: &ClusterState, operation: &Operation) -> ClientTransfer {
    let uploads = operation.files.iter().map(|file| UploadedDisk {
        checkpoint: file.checkpoint,
        complete: file.complete,
    });
    let backed_up = operation.backed_up.iter().map(|(disk, it)| BackedUpDisk {
        disk: *disk,
        file: it.file.clone(),
        file_bytes: it.file_bytes,
        copied_bytes: it.copied_bytes,
        checksum: it.checksum.clone(),
        based_on: it.based_on.clone(),
    });
    let snapshot = state.snapshot_of_operation(operation);
    let trackers = state.earlier_trackers(operation).into_iter();
    ClientTransfer {
        uploads: uploads.collect(),
        vm_id: operation
            .task
            .vm()
            .or(operation.test_vm)
            .map(|vm| vm_reference(state, vm))
            .unwrap_or_default(),
        snapshot: snapshot.map(|it| it.name.to_string()).unwrap_or_default(),
        tracker: operation
            .tracker
            .map(|_| operation.tracker_name())
            .unwrap_or_default(),
        earlier_trackers: trackers.map(|it| it.name.to_string()).collect(),
        backed_up: backed_up.collect(),
    }
}

pub(super) fn view(state: &ClusterState, operation: &Operation) -> OperationView {
    let task = &operation.task;
    let runner = operation.runner.filter(|_| operation.is_open());
    let mut view = OperationView {
        id: operation.id.to_string(),
        kind: task.kind().to_owned(),
        vm: match task {
            Task::ImportImage { .. } | Task::CreateImage { .. } => String::new(),
            _ => operation.subject.to_string(),
        },
        description: description(state, operation),
        actor: operation.actor.clone(),
        node: runner
            .map(|node| state.node_label(node))
            .unwrap_or_default(),
        started_at_ms: operation.started_at_ms,
        ended_at_ms: operation.ended_at_ms,
        done_bytes: operation.done_bytes,
        total_bytes: operation.total_bytes,
        attempts: operation.attempt,
        error: operation.last_error.clone().unwrap_or_default(),
        backup: match task {
            Task::Backup { .. } => operation.backup_name(),
            Task::Restore { backup, .. }
            | Task::Verify { backup, .. }
            | Task::DeleteBackup { backup, .. } => backup.clone(),
            _ => String::new(),
        },
        transfer: runner
            .filter(|_| task.needs_client())
            .map(|_| transfer(state, operation)),
        ..OperationView::default()
    };
    let has_begun =
        operation.attempt > 0 || matches!(task, Task::Shutdown { .. } | Task::Apply { .. });
    view.state = match &operation.ending {
        None if has_begun => "running",
        None => "queued",
        Some(Ending::Succeeded(summary)) => {
            view.summary = worded(summary);
            "succeeded"
        }
        Some(Ending::Failed(failure)) => {
            (view.error, view.error_code) = (worded(&failure.message), failure.code.clone());
            "failed"
        }
        Some(Ending::Cancelled(reason)) => {
            view.error = worded(reason);
            "cancelled"
        }
    }
    .to_owned();
    view
}

pub(in crate::api::admin) fn migration_view(
    state: &ClusterState,
    migration: &Migration,
) -> OperationView {
    let [vm, from, to] = state.migration_labels(migration);
    let (word, error, error_code) = match &migration.state {
        _ if state.remotes.imports.contains_key(&migration.id) => ("running", "", ""),
        MigrationState::Queued => ("queued", "", ""),
        MigrationState::Active { .. } => ("running", "", ""),
        MigrationState::CutOver { .. } => ("succeeded", "", ""),
        MigrationState::Aborted { reason, .. } if reason.starts_with("cancelled") => {
            ("cancelled", reason.as_str(), "")
        }
        MigrationState::Aborted { reason, .. } => ("failed", reason.as_str(), "E-MIGRATION"),
    };
    let volume = migration.options.storage.as_ref().and_then(|it| it.volume);
    let description = match volume.filter(|_| migration.from == migration.to) {
        Some(volume) => format!("move the disks of {vm} to {}", state.volume_label(volume)),
        None => format!("migrate {vm} from {from} to {to}"),
    };
    OperationView {
        id: migration.id.to_string(),
        kind: "migration".into(),
        state: word.into(),
        description,
        actor: migration.actor.clone(),
        node: if migration.is_open() {
            from
        } else {
            String::new()
        },
        started_at_ms: migration.queued_at_ms,
        ended_at_ms: migration.ended_at_ms,
        error: worded(error),
        error_code: error_code.into(),
        vm,
        ..OperationView::default()
    }
}

fn drain_view(state: &ClusterState, drain: &Drain) -> OperationView {
    let node = state.node_label(drain.node);
    let (word, error, error_code) = match (drain.ended_at_ms, drain.stuck.len()) {
        (0, _) => ("running", String::new(), ""),
        (_, 0) => ("succeeded", String::new(), ""),
        (_, stuck) => {
            let stuck = cluster_model::counted(stuck, "VM");
            let error = format!("{stuck} could not be migrated; see: clusterctl node show {node}");
            ("failed", error, "E-DRAIN")
        }
    };
    OperationView {
        id: format!("{DRAIN_PREFIX}{node}"),
        kind: "drain".into(),
        state: word.into(),
        description: format!("drain {node}"),
        actor: drain.actor.clone(),
        started_at_ms: drain.started_at_ms,
        ended_at_ms: drain.ended_at_ms,
        error,
        error_code: error_code.into(),
        ..OperationView::default()
    }
}

fn migrations_and_drains(state: &ClusterState, principal: &Principal) -> Vec<OperationView> {
    let migrations = state.migrations.values();
    let migrations = migrations.filter(|it| principal.sees_records_of(state.vms.get(&it.vm)));
    let drains = state
        .drains
        .values()
        .filter(|_| principal.narrowed_to().is_none());
    let migrations = migrations.map(|it| migration_view(state, it));
    migrations
        .chain(drains.map(|it| drain_view(state, it)))
        .collect()
}

fn find(state: &ClusterState, principal: &Principal, id: &str) -> Result<OperationView, Status> {
    let found = match parse_id(id) {
        Some(id) => {
            let operation = state.operations.records.get(&id);
            operation
                .filter(|it| sees(principal.who(), it))
                .map(|it| view(state, it))
        }
        None => migrations_and_drains(state, principal)
            .into_iter()
            .find(|it| it.id == id),
    };
    found.ok_or_else(|| unknown(id))
}

fn is_open(view: &OperationView) -> bool {
    matches!(view.state.as_str(), "queued" | "running")
}

impl OperationsService {
    pub(super) async fn operation_list(
        &self,
        principal: &Principal,
        _: OperationListRequest,
    ) -> Result<OperationListReply, Status> {
        let state = self.admin.cluster_state()?;
        let records = state.operations.records.values();
        let visible = records.filter(|it| sees(principal.who(), it));
        let mut operations: Vec<_> = visible.map(|it| view(&state, it)).collect();
        operations.extend(migrations_and_drains(&state, principal));
        operations.sort_by_key(|operation| operation.started_at_ms);
        Ok(OperationListReply { operations })
    }

    pub(super) async fn operation_watch(
        &self,
        principal: &Principal,
        request: OperationWatchRequest,
    ) -> Result<Answers<OperationView>, Status> {
        // The operation may have been started through another node a moment ago.
        if find(&*self.admin.cluster_state()?, principal, &request.id).is_err() {
            self.admin.backend.confirm().await?;
            find(&self.admin.state(), principal, &request.id)?;
        }
        let watch = (
            self.admin.backend.state(),
            None,
            principal.clone(),
            request.id,
        );
        let views =
            futures::stream::try_unfold(watch, |(mut states, last, principal, id)| async move {
                loop {
                    if last.as_ref().is_some_and(|last| !is_open(last)) {
                        return Ok(None);
                    }
                    let state = states.borrow_and_update().clone();
                    let view = find(&state, &principal, &id)?;
                    if last.as_ref() != Some(&view) {
                        return Ok(Some((view.clone(), (states, Some(view), principal, id))));
                    }
                    if states.changed().await.is_err() {
                        return Ok(None);
                    }
                }
            });
        Ok(Box::pin(views))
    }

    pub(super) async fn operation_cancel(
        &self,
        principal: &Principal,
        request: OperationCancelRequest,
    ) -> Result<OperationView, Status> {
        let (change, state) = (request.change, self.admin.cluster_state()?);
        let before = find(&state, principal, &request.id)?;
        if let Some(id) = parse_id(&request.id) {
            let command = OperationCommand::Cancel { id };
            self.propose(&parse_change(principal, change)?, command)
                .await?;
        } else if let Some(node) = request.id.strip_prefix(DRAIN_PREFIX) {
            cluster_model::authorise(principal.who(), Call::NodeUncordon, None).map_err(denied)?;
            if !is_open(&before) {
                return Err(invalid(format!(
                    "the drain has ended; to use the node again: clusterctl uncordon {node}"
                )));
            }
            if node_named(&*self.admin.cluster_state()?, node)?.cordoned {
                return Err(invalid(format!(
                    "cancelling the drain would also end the cordon of {node}; to do both: clusterctl uncordon {node}"
                )));
            }
            let uncordon = NodeUncordonRequest {
                change,
                node: node.to_owned(),
                failback: false,
            };
            self.admin.node_uncordon(principal, uncordon).await?;
            let state = "cancelled".to_owned();
            return Ok(OperationView { state, ..before });
        } else {
            let migration = request.id.clone();
            let cancel = MigrationCancelRequest { change, migration };
            self.admin.migration_cancel(principal, cancel).await?;
        }
        find(&self.admin.state(), principal, &request.id)
    }
}
