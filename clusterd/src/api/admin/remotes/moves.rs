//! API calls that move VMs to other clusters.
//!
//! A handler checks the move with both clusters and proposes it to this cluster's log, which alone decides whether it
//! commits. The leader's `remote::driver` then runs the protocol with the *remote*, the paired destination cluster.

use std::collections::BTreeSet;

use cluster_model::remote::balance::{Balancer, used_permille};
use cluster_model::remote::{MoveKey, RemoteCommand, Request, Response, Target, protocol};
use cluster_model::{
    ClusterState, MigrationCause, MigrationId, MigrationOptions, Name, Outcome, Vm,
};
use futures::StreamExt;
use proto::admin::{
    BalanceRemoteRequest, ClusterShare, MigrationResolveRequest, MigrationView,
    NodeDrainRemoteRequest, RemoteMapping, RemoteMove, RemotePlan, VmMigrateRemoteReply,
    VmMigrateRemoteRequest,
};
use tonic::Status;

use super::{RemotesService, peer_named, refused};
use crate::api::admin::error::{invalid, not_found};
use crate::api::admin::service::{
    migration_named, name, node_named, parse_change, vm_named, volume_named,
};
use crate::api::admin::vm::spec;
use crate::api::admin::{Principal, consent};
use crate::tasks::remote::client;

/// The VMs of a drain that are checked at a time.
const CHECKS_MAX: usize = 8;
/// The moves that one balancing run considers. Each costs a request to its destination.
const PROPOSALS_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("{vm} is already migrating ({migration})")]
    Migrating { vm: Name, migration: MigrationId },
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Unreachable(#[from] client::Unreachable),
    #[error("{remote} refused {vm}: {why}")]
    Refused {
        remote: String,
        vm: Name,
        why: String,
    },
    #[error("{remote} cannot accept {vm} yet: {why}")]
    Busy {
        remote: String,
        vm: Name,
        why: String,
    },
    #[error("{remote} sent an unexpected response")]
    Unexpected { remote: String },
}

pub(in crate::api::admin) fn optional_name(text: &str) -> Result<Option<Name>, Status> {
    (!text.is_empty()).then(|| name(text)).transpose()
}

pub(in crate::api::admin) fn target(
    state: &ClusterState,
    remote: &str,
    mapping: Option<RemoteMapping>,
) -> Result<Target, Status> {
    let mapping = mapping.unwrap_or_default();
    let volumes = mapping.volumes.iter();
    let volumes =
        volumes.map(|(from, to)| Ok((volume_named(state, from)?.name.clone(), name(to)?)));
    Ok(Target {
        cluster: peer_named(state, remote)?.identity.id.clone(),
        with_storage: mapping.with_storage,
        volumes: volumes.collect::<Result<_, Status>>()?,
        networks: mapping.networks,
        ..Target::default()
    })
}

impl RemotesService {
    /// Checks a move on both sides.
    async fn plan(
        &self,
        state: &ClusterState,
        vm: &Vm,
        target: &Target,
        options: &MigrationOptions,
    ) -> RemoteMove {
        let mut plan = RemoteMove {
            vm: vm.name.to_string(),
            remote: state.remotes.label(&target.cluster),
            stopped: vm.ownership.owner.is_none(),
            memory_mib: vm.spec.memory_mib,
            warnings: state.departure_warnings(vm, options),
            ends_backups: !vm.disks.is_empty() && state.has_backup_schedule(vm),
            ..RemoteMove::default()
        };
        if let Err(problem) = self.check(state, vm, (target, options), &mut plan).await {
            plan.problem = problem.to_string();
        } else if plan.ends_backups {
            let warning = format!("no schedule of {} is known to back it up", plan.remote);
            plan.warnings.push(warning);
        }
        plan
    }

    async fn check(
        &self,
        state: &ClusterState,
        vm: &Vm,
        (target, options): (&Target, &MigrationOptions),
        plan: &mut RemoteMove,
    ) -> Result<(), MoveError> {
        if let Some(open) = state.open_migration(vm.id) {
            return Err(MoveError::Migrating {
                vm: vm.name.clone(),
                migration: open.id,
            });
        }
        let key = MoveKey {
            epoch: state.remotes.epoch,
            migration: MigrationId(state.applied.0 + 1),
        };
        let offer = match state.after_fill(vm.id) {
            Some(filled) => {
                let warning = "the move starts after the disks have been filled from their images";
                plan.warnings.push(warning.to_owned());
                filled.offer(vm.id, key, target, options)
            }
            None => state.offer(vm.id, key, target, options),
        };
        let mut offer =
            offer.map_err(|rejection| MoveError::Rejected(rejection.in_words(state)))?;
        if let Some(owner) = vm.ownership.owner
            && vm.pc().is_some()
            && let Err(blocked) = self
                .admin
                .source_monitor(owner, vm.id)
                .await
                .check_unblocked(vm.id, cluster_model::NodeId::REMOTE)
        {
            return Err(MoveError::Rejected(blocked.in_words(state)));
        }
        let movable = self.admin.check_movable(state, vm).await;
        movable.map_err(|refusal| MoveError::Rejected(refusal.message().to_owned()))?;
        if let Some(member) = self.node.member() {
            crate::tasks::remote::space::measure_files(&member, &mut offer).await;
        }
        let request = Request::Check(Box::new(offer));
        let response = client::exchange(self.node.dialer(), state, &target.cluster, &request).await;
        let (remote, vm) = (plan.remote.clone(), vm.name.clone());
        match response? {
            Response::Placement(placement) => {
                plan.node = placement.node.to_string();
                plan.copied_bytes = placement.copied_bytes;
                plan.ends_backups &= !placement.has_backup_schedule;
                plan.mappings = placement.mappings;
                plan.warnings.extend(placement.warnings);
                Ok(())
            }
            Response::Refused(why) => Err(MoveError::Refused { remote, vm, why }),
            Response::Busy(why) => Err(MoveError::Busy { remote, vm, why }),
            _ => Err(MoveError::Unexpected { remote }),
        }
    }

    pub(super) async fn vm_migrate_remote(
        &self,
        principal: &Principal,
        request: VmMigrateRemoteRequest,
    ) -> Result<VmMigrateRemoteReply, Status> {
        let asked_for = request.migration.unwrap_or_default();
        let change = parse_change(principal, asked_for.change)?;
        let mut reply = VmMigrateRemoteReply::default();
        if let Some((_, Outcome::Migration(id))) = self.admin.answered(&change)? {
            reply.migration = self.admin.migration_view(id).await;
            return Ok(reply);
        }
        let id = vm_named(principal, &*self.admin.cluster_state()?, &asked_for.name)?.id;
        self.admin.await_snapshot_deletions(id).await;
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &asked_for.name)?;
        let without_backups = (request.mapping.as_ref()).is_some_and(|it| it.without_backups);
        let mut target = target(&state, &request.remote, request.mapping)?;
        target.node = optional_name(&asked_for.to)?;
        target.name = optional_name(&request.new_name)?;
        target.default_volume = optional_name(&asked_for.to_volume)?;
        target.with_storage |= asked_for.with_storage;
        let is_used = |network: &&String| vm.spec.nics.iter().any(|nic| nic.bridge == **network);
        if let Some(unused) = target.networks.keys().find(|network| !is_used(network)) {
            return Err(invalid(format!("{} has no NIC on {unused:?}", vm.name)));
        }
        let options = MigrationOptions {
            channels: asked_for.channels.min(16),
            bandwidth_max_bytes_s: asked_for.bandwidth_max_bytes_s,
            downtime_max_ms: asked_for.downtime_max_ms.min(60_000),
            hot_guest: spec::hot_guest(asked_for.hot_guest),
            transport: spec::transport(asked_for.transport),
            storage: None,
        };
        let plan = reply
            .plan
            .insert(self.plan(&state, vm, &target, &options).await);
        if asked_for.dry_run {
            return Ok(reply);
        }
        if !plan.problem.is_empty() {
            return Err(refused(&plan.problem));
        }
        if !without_backups {
            consent::keep_backups(plan)?;
        }
        let export = RemoteCommand::Export {
            vm: vm.id,
            target,
            options,
            cause: MigrationCause::Asked,
        };
        if let (_, Outcome::Migration(id)) = self.admin.propose(&change, export.into()).await? {
            plan.migration = id.to_string();
            reply.migration = self.admin.migration_view(id).await;
        }
        Ok(reply)
    }

    pub(super) async fn node_drain_remote(
        &self,
        principal: &Principal,
        request: NodeDrainRemoteRequest,
    ) -> Result<RemotePlan, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let node = node_named(&state, &request.node)?.id;
        let without_backups = (request.mapping.as_ref()).is_some_and(|it| it.without_backups);
        let target = target(&state, &request.remote, request.mapping)?;
        self.status_of(&state, &target.cluster)
            .await
            .map_err(refused)?;
        let options = MigrationOptions::default();
        let checks: Vec<_> = state
            .leaving_with(node)
            .map(|vm| self.plan(&state, vm, &target, &options))
            .collect();
        let moves: Vec<RemoteMove> = futures::stream::iter(checks)
            .buffered(CHECKS_MAX)
            .collect()
            .await;
        if !request.dry_run && self.admin.answered(&change)?.is_none() {
            if !request.allow_quorum_loss {
                let suspect = self.admin.backend.soft_of(&[]).await.suspect_nodes();
                consent::keep_quorum(&state, &BTreeSet::from([node]), &suspect)?;
            }
            if !without_backups {
                moves.iter().try_for_each(consent::keep_backups)?;
            }
        }
        if !request.dry_run {
            let reason = change.reason.clone();
            let drain = RemoteCommand::Drain {
                node,
                reason,
                target,
            };
            self.admin.propose(&change, drain.into()).await?;
        }
        Ok(RemotePlan {
            moves,
            clusters: Vec::new(),
        })
    }

    pub(super) async fn balance_remote(
        &self,
        principal: &Principal,
        request: BalanceRemoteRequest,
    ) -> Result<RemotePlan, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let own = state
            .cluster
            .as_ref()
            .ok_or(super::super::BackendError::NoCluster)?;
        let (mut targets, mut loads, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        for text in &request.clusters {
            match target(&state, text, request.mapping.clone()) {
                Err(_)
                    if *text == own.id
                        || (*text == own.name.as_str() && peer_named(&state, text).is_err()) => {}
                Err(error) => return Err(error),
                Ok(target) if seen.insert(target.cluster.clone()) => {
                    loads.push(
                        self.status_of(&state, &target.cluster)
                            .await
                            .map_err(refused)?
                            .load,
                    );
                    let keeps_reserve = true;
                    targets.push(Target {
                        keeps_reserve,
                        ..target
                    });
                }
                Ok(_) => {}
            }
        }
        if targets.is_empty() {
            return Err(invalid(
                "name at least one remote; see: clusterctl remote list",
            ));
        }
        let without_backups = (request.mapping.as_ref()).is_some_and(|it| it.without_backups);
        let mut balancer = Balancer::new(&state, protocol::own_load(&state), loads);
        let shares = |it: &Balancer| -> Vec<u64> {
            [it.own]
                .iter()
                .chain(&it.peers)
                .map(used_permille)
                .collect()
        };
        let (before, options, mut moves) =
            (shares(&balancer), MigrationOptions::default(), Vec::new());
        for _ in 0..PROPOSALS_MAX {
            let Some(candidate) = balancer.propose() else {
                break;
            };
            let (vm, target) = (&state.vms[&candidate.vm], &targets[candidate.peer]);
            let mut plan = self.plan(&state, vm, target, &options).await;
            if plan.problem.is_empty()
                && !without_backups
                && let Err(refusal) = consent::keep_backups(&plan)
            {
                refusal.message().clone_into(&mut plan.problem);
            }
            if plan.problem.is_empty() {
                balancer.accept(candidate);
                let export = RemoteCommand::Export {
                    vm: vm.id,
                    target: target.clone(),
                    options: options.clone(),
                    cause: MigrationCause::Balance,
                };
                if !request.dry_run {
                    match self
                        .admin
                        .propose_part(&change, &vm.id.to_string(), export.into())
                        .await
                    {
                        Ok((index, _)) => plan.migration = MigrationId(index.0).to_string(),
                        Err(refusal) => plan.problem = refusal.message().to_owned(),
                    }
                }
            }
            moves.push(plan);
        }
        let names = targets
            .iter()
            .map(|it| (state.remotes.label(&it.cluster), it.cluster.clone()));
        let names = [(own.name.to_string(), own.id.clone())]
            .into_iter()
            .chain(names);
        let clusters = names.zip(before.into_iter().zip(shares(&balancer)));
        let clusters =
            clusters.map(
                |((name, cluster_id), (before_permille, after_permille))| ClusterShare {
                    name,
                    cluster_id,
                    before_permille,
                    after_permille,
                },
            );
        Ok(RemotePlan {
            moves,
            clusters: clusters.collect(),
        })
    }

    pub(super) async fn migration_resolve(
        &self,
        principal: &Principal,
        request: MigrationResolveRequest,
    ) -> Result<MigrationView, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let known = migration_named(principal, &state, &request.migration)?;
        let migration = known.id;
        if let Some(remote) = &known.remote
            && state.remotes.imports.contains_key(&migration)
            && state.remotes.obstacle(migration).is_none()
            && self.status_of(&state, &remote.cluster).await.is_ok()
        {
            return Err(refused(format!(
                "{} is reachable and decides this move; to abort it: clusterctl migration cancel {migration}",
                state.remotes.label(&remote.cluster)
            )));
        }
        let resolve = RemoteCommand::Resolve {
            migration,
            keep: request.keep,
            force: request.force,
        };
        self.admin.propose(&change, resolve.into()).await?;
        if request.keep {
            let deletions = state.deletions_after_take_back(migration).into_iter();
            for (number, deletion) in deletions.enumerate() {
                let part = format!("snapshot-{number}");
                self.admin.propose_part(&change, &part, deletion).await?;
            }
            self.admin.wait_for_comparisons().await;
        }
        let view = self.admin.migration_view(migration).await;
        view.ok_or_else(|| not_found(&self.admin.state(), "migration", &request.migration))
    }
}
