//! API calls that plan a drain or a rebalancing.

use std::collections::BTreeSet;

use cluster_model::scheduling::balance;
use cluster_model::{ClusterState, Command, DrainDeadline, NodeId, SchedulingCommand};
use proto::admin::{
    BalancePlan, BalanceRunRequest, BalanceStatusRequest, DrainPlan, NodeDrainRequest,
};
use proto::plans;
use tonic::Status;

use super::storage;
use crate::api::admin::consent;
use crate::api::admin::error::{invalid, rejected};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, node_named, parse_change};

impl AdminService {
    pub(in crate::api::admin) async fn node_drain(
        &self,
        principal: &Principal,
        request: NodeDrainRequest,
    ) -> Result<DrainPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let observed = self.backend.observed().await?;
        let state = self.cluster_state()?;
        self.check_not_shut_down(principal)?;
        let first = node_named(&state, &request.node)?.id;
        let mut nodes = BTreeSet::from([first]);
        for name in &request.other_nodes {
            nodes.insert(node_named(&state, name)?.id);
        }
        if request.shutdown_at_deadline && request.deadline_s == 0 {
            return Err(invalid(
                "shutting VMs down at the deadline needs a deadline",
            ));
        }
        // The host of a shutdown hook stops in any case.
        let is_allowed = request.allow_quorum_loss || request.dry_run || principal.is_host_hook;
        if !is_allowed && self.answered(&change)?.is_none() {
            consent::keep_quorum(&state, &nodes, &observed.silent)?;
        }
        let deadline = Some(DrainDeadline {
            after_s: request.deadline_s,
            shutdown: request.shutdown_at_deadline,
        });
        let (reason, with_storage) = (change.reason.clone(), request.with_storage);
        let command = match (
            nodes.len(),
            deadline.filter(|deadline| deadline.after_s > 0),
        ) {
            (1, None) => Command::StartDrain {
                node: first,
                reason,
                with_storage,
            },
            (_, deadline) => Command::Scheduling(SchedulingCommand::StartDrains {
                nodes: nodes.clone(),
                reason,
                with_storage,
                deadline,
            }),
        };
        let (planned, suspect) = (nodes.clone(), observed.silent.clone());
        let plans = self
            .plan(move |state| plans::drain_plans(state, &observed, &planned, with_storage))
            .await?;
        let mut plans = plans.map_err(|rejection| rejected(&state, &rejection))?;
        for (plan, node) in plans.iter_mut().zip(&nodes) {
            let warnings = self.drain_warnings(&state, &plan.moves).await;
            plan.warnings
                .extend(warnings.into_iter().chain(stranded_warning(&state, *node)));
            plan.started = !request.dry_run;
            plan.storage = if request.dry_run {
                self.check_storage(&state, *node, &suspect, &nodes).await
            } else {
                storage::unchecked(&state, *node)
            };
            storage::add_problem(&mut plan.power_off, plan.storage.as_ref());
            if let Some(storage) = &mut plan.storage {
                plan.warnings.append(&mut storage.warnings);
            }
        }
        drop(state);
        if !request.dry_run {
            self.propose(&change, command).await?;
        }
        let own = plans.remove(nodes.range(..first).count());
        Ok(DrainPlan {
            others: plans,
            ..own
        })
    }

    async fn balance(&self) -> Result<(balance::BalancePlan, BalancePlan), Status> {
        let (observed, now_ms) = (self.backend.observed().await?, self.backend.wall_ms());
        self.plan(move |state| {
            let plan = balance::plan(state, &observed, now_ms);
            let view = plans::balance_plan(state, &observed, &plan);
            (plan, view)
        })
        .await
    }

    pub(in crate::api::admin) async fn balance_status(
        &self,
        _: &Principal,
        _: BalanceStatusRequest,
    ) -> Result<BalancePlan, Status> {
        let (_, plan) = self.balance().await?;
        Ok(plan)
    }

    pub(in crate::api::admin) async fn balance_run(
        &self,
        principal: &Principal,
        request: BalanceRunRequest,
    ) -> Result<BalancePlan, Status> {
        let change = parse_change(principal, request.change)?;
        let (plan, mut view) = self.balance().await?;
        for planned in plan.moves.iter().filter(|_| !request.dry_run) {
            self.propose_part(
                &change,
                &format!("balance/{}", planned.vm),
                planned.command(),
            )
            .await?;
            view.started = true;
        }
        Ok(view)
    }
}

/// Names the stopped VMs whose disks only this node reaches, and the remedy.
pub(in crate::api::admin) fn stranded_warning(
    state: &ClusterState,
    node: NodeId,
) -> Option<String> {
    /// Keeps the message within the size of a gRPC status.
    const NAMES_MAX: usize = 20;
    let mut names: Vec<&str> = state
        .stranded_without(node)
        .map(|vm| vm.name.as_str())
        .collect();
    if names.len() > NAMES_MAX {
        names.splice(NAMES_MAX.., ["and others"]);
    }
    (!names.is_empty()).then(|| {
        format!(
            "stopped VMs have disks that only {} reaches ({}); move each one: clusterctl vm move-storage VM --to-volume VOLUME",
            state.node_label(node),
            names.join(", ")
        )
    })
}
