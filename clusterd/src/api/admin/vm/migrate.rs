//! The API call that requests a live migration.
//!
//! It resolves names, gathers the nodes' reports, authorizes the caller and proposes the commands.
//! [`plan_migration`] makes the decisions. The leader starts a queued migration, and the nodes' agents perform it.

use cluster_model::migration::request::{
    MigrationPlan, MigrationRequest, SourceMonitor, plan_migration,
};
use cluster_model::scheduling::moves::group_move;
use cluster_model::storage::migration::StorageMove;
use cluster_model::{ClusterState, MigrationOptions, NodeId, Outcome, VmId};
use proto::admin::{Check, VmMigrateReply, VmMigrateRequest};
use tonic::{Code, Status};

use super::spec;
use crate::api::admin::error::{rejected, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, node_named, parse_change, vm_named, volume_named};

impl AdminService {
    pub(in crate::api::admin) async fn vm_migrate(
        &self,
        principal: &Principal,
        request: VmMigrateRequest,
    ) -> Result<VmMigrateReply, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some((_, Outcome::Migration(id))) = self.answered(&change)? {
            return Ok(VmMigrateReply {
                migration: self.migration_view(id).await,
                ..VmMigrateReply::default()
            });
        }
        if request.with_storage || !request.to_volume.is_empty() {
            let vm = vm_named(principal, &*self.cluster_state()?, &request.name)?.id;
            self.await_snapshot_deletions(vm).await;
        }
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?.clone();
        let from = vm
            .ownership
            .owner
            .ok_or_else(|| rejected(&state, &cluster_model::Rejection::NotRunning { vm: vm.id }))?;
        let storage = match request.to_volume.as_str() {
            "" => request.with_storage.then(StorageMove::default),
            text => Some(StorageMove {
                volume: Some(volume_named(&state, text)?.id),
                in_place: false,
            }),
        };
        let named = match request.to.as_str() {
            "" => None,
            text => Some(node_named(&state, text)?.id),
        };
        // A named destination needs no leader: without one, only the prediction is less exact.
        let observed = match named {
            None => self.backend.observed().await?,
            Some(_) => self.backend.soft_of(&[vm.id]).await.observed(),
        };
        let (moved, disks) = (vm.clone(), storage.clone());
        let (group, observed) = self
            .plan(move |state| {
                (
                    group_move(state, &observed, &moved, named, disks.as_ref()),
                    observed,
                )
            })
            .await?;
        let monitor = if vm.pc().is_some() || storage.is_some() {
            self.source_monitor(from, vm.id).await
        } else {
            SourceMonitor::default()
        };
        let migration = MigrationRequest {
            vm: &vm,
            from,
            to: named,
            options: MigrationOptions {
                channels: request.channels,
                bandwidth_max_bytes_s: request.bandwidth_max_bytes_s,
                downtime_max_ms: request.downtime_max_ms,
                hot_guest: spec::hot_guest(request.hot_guest),
                transport: spec::transport(request.transport),
                storage,
            },
            monitor,
        };
        let plan = plan_migration(&state, &observed, migration, group).map_err(|error| {
            let message = format!(
                "no other node can run {}: {}",
                vm.name,
                error.reasons(&state)
            );
            status(Code::FailedPrecondition, "E-NOPLACE", message)
        })?;
        // A preview names the followers too.
        for (follower, _) in &plan.followers {
            principal.may_touch(state.vms.get(follower))?;
        }
        if let Ok(command) = &plan.command {
            principal.may_use(&state, command)?;
        }
        let nic_warnings = self.nic_warnings(&state, &vm, plan.to).await;
        let mut reply = preview(&state, &plan, nic_warnings);
        if request.dry_run {
            return Ok(reply);
        }
        let command = plan.command.map_err(|rejection| match rejection {
            cluster_model::Rejection::SameNode { .. } if !request.to_volume.is_empty() => {
                let (name, volume) = (&vm.name, &request.to_volume);
                let what = format!("the disks of {name} are already on {volume}");
                status(Code::InvalidArgument, "E-SAMENODE", what)
            }
            other => rejected(&state, &other),
        })?;
        let (mut commands, mut followers) = (vec![command], Vec::new());
        for (follower, command) in plan.followers {
            commands.push(command.map_err(|rejection| rejected(&state, &rejection))?);
            followers.push(follower);
        }
        drop(state);
        self.admit(&change, &commands).await?;
        let (_, outcome) = self.propose(&change, commands.remove(0)).await?;
        for (follower, command) in followers.iter().zip(commands) {
            self.propose_part(&change, &follower.to_string(), command)
                .await?;
        }
        if let Outcome::Migration(id) = outcome {
            reply.migration = self.migration_view(id).await;
        }
        Ok(reply)
    }

    pub(in crate::api::admin) async fn source_monitor(
        &self,
        node: NodeId,
        vm: VmId,
    ) -> SourceMonitor {
        let soft = self.backend.soft_of(&[vm]).await;
        soft.monitor(node, vm)
            .map_or_else(SourceMonitor::default, |status| SourceMonitor {
                copies_disks: status.copies_disks,
                blocker: Some(status.move_blocked.clone()).filter(|why| !why.is_empty()),
            })
    }
}

/// Builds the reply to a dry run.
fn preview(
    state: &ClusterState,
    plan: &MigrationPlan,
    nic_warnings: Vec<String>,
) -> VmMigrateReply {
    let checks = plan.checks.iter().map(|(name, result)| Check {
        name: (*name).to_owned(),
        passed: result.is_ok(),
        detail: result
            .as_ref()
            .err()
            .map(|rejection| rejection.in_words(state))
            .unwrap_or_default(),
    });
    VmMigrateReply {
        migration: None,
        checks: checks.collect(),
        predicted_ms: plan.predicted_ms,
        predicted_blackout_ms: plan.downtime_max_ms.into(),
        predicted_from: plan.prediction_basis.clone(),
        warnings: [
            plan.ignored_options.clone(),
            nic_warnings,
            plan.adjustments.clone(),
        ]
        .concat(),
    }
}
