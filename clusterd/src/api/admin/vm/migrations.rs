//! API calls that list, watch, limit and cancel live migrations.
//!
//! Views combine the log's record with the progress in the source's heartbeats. Changes are only proposed to the log,
//! so the log's order decides a race between a cancellation and the cutover.

use std::time::Duration;

use cluster_model::{Command, MigrationId};
use proto::admin::{
    MigrationCancelRequest, MigrationLimitRequest, MigrationListReply, MigrationListRequest,
    MigrationState, MigrationView, MigrationWatchRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::admin::error::not_found;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, migration_named, parse_change, vm_named};
use crate::api::admin::{page, views};

const PROGRESS_EVERY: Duration = Duration::from_millis(200);
/// The time that a watcher waits for a finished migration's summary.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that it waits for another cluster to confirm a cutover. That takes a commit in each log, on hosts that the
/// move has just kept busy.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of views buffered for a slow watcher.
const QUEUE: usize = 16;

impl AdminService {
    pub(in crate::api::admin) async fn migration_list(
        &self,
        principal: &Principal,
        request: MigrationListRequest,
    ) -> Result<MigrationListReply, Status> {
        let state = self.cluster_state()?;
        let soft = self.backend.soft_of(&[]).await;
        let only = if request.vm.is_empty() {
            None
        } else {
            Some(vm_named(principal, &state, &request.vm)?.id)
        };
        let wanted = state
            .migrations
            .values()
            .filter(|migration| {
                request.all || migration.is_open() || state.remotes.is_unfinished(migration.id)
            })
            .filter(|migration| only.is_none_or(|only| only == migration.vm))
            .filter(|migration| principal.sees_records_of(state.vms.get(&migration.vm)))
            .map(|migration| (migration.id.0, migration));
        let (migrations, next_page) = page::cut(request.page, page::OBJECTS_MAX, wanted)?;
        let views = migrations
            .into_iter()
            .map(|migration| views::migration(&state, &soft, migration));
        Ok(MigrationListReply {
            migrations: views.collect(),
            next_page,
        })
    }

    pub(in crate::api::admin) async fn migration_watch(
        &self,
        principal: &Principal,
        request: MigrationWatchRequest,
    ) -> Result<Answers<MigrationView>, Status> {
        let id = migration_named(principal, &*self.cluster_state()?, &request.migration)?.id;
        let (sender, receiver) = mpsc::channel(QUEUE);
        let service = self.clone();
        host_util::spawn(async move {
            let mut states = service.backend.state();
            let mut last = None;
            let mut ended_since: Option<tokio::time::Instant> = None;
            loop {
                let view = service.migration_view(id).await;
                let Some(view) = view else {
                    let _ = sender
                        .send(Err(not_found(
                            &service.state(),
                            "migration",
                            &id.to_string(),
                        )))
                        .await;
                    return;
                };
                let (ended, view_is_unfinished) = (!view.cancellable, view.unfinished);
                let awaits_confirmation =
                    view.unfinished && view.state() == MigrationState::CutOver;
                let measured =
                    view.measured || view.stopped || view.state() == MigrationState::Aborted;
                if last.as_ref() != Some(&view) {
                    if sender.send(Ok(view.clone())).await.is_err() {
                        return;
                    }
                    last = Some(view);
                }
                if ended {
                    let since = *ended_since.get_or_insert_with(tokio::time::Instant::now);
                    let timeout = if awaits_confirmation {
                        CONFIRMATION_TIMEOUT
                    } else {
                        SUMMARY_TIMEOUT
                    };
                    if (measured && !view_is_unfinished) || since.elapsed() > timeout {
                        return;
                    }
                }
                // State changes are sent at once, and progress is polled.
                tokio::select! {
                    changed = states.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(PROGRESS_EVERY) => {}
                    () = sender.closed() => return,
                }
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    pub(in crate::api::admin) async fn migration_view(
        &self,
        id: MigrationId,
    ) -> Option<MigrationView> {
        let soft = self.backend.soft_of(&[]).await;
        let state = self.state();
        state
            .migrations
            .get(&id)
            .map(|migration| views::migration(&state, &soft, migration))
    }

    pub(in crate::api::admin) async fn migration_limit(
        &self,
        principal: &Principal,
        request: MigrationLimitRequest,
    ) -> Result<MigrationView, Status> {
        let change = parse_change(principal, request.change)?;
        let id = migration_named(principal, &*self.cluster_state()?, &request.migration)?.id;
        let command = Command::LimitMigration {
            migration: id,
            bandwidth_max_bytes_s: request.bandwidth_max_bytes_s,
        };
        self.propose(&change, command).await?;
        self.migration_view(id)
            .await
            .ok_or_else(|| not_found(&self.state(), "migration", &id.to_string()))
    }

    pub(in crate::api::admin) async fn migration_cancel(
        &self,
        principal: &Principal,
        request: MigrationCancelRequest,
    ) -> Result<MigrationView, Status> {
        let change = parse_change(principal, request.change)?;
        let id = migration_named(principal, &*self.cluster_state()?, &request.migration)?.id;
        let reason = if change.reason.is_empty() {
            format!("cancelled by {}", change.actor)
        } else {
            format!("cancelled by {}: {}", change.actor, change.reason)
        };
        self.propose(
            &change,
            Command::AbortMigration {
                migration: id,
                reason,
            },
        )
        .await?;
        metrics::counter!("clusterd_migration_cancelled_total").increment(1);
        self.migration_view(id)
            .await
            .ok_or_else(|| not_found(&self.state(), "migration", &id.to_string()))
    }
}
