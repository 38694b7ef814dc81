//! API calls that list, rename, remove and drain nodes.

pub(super) mod plans;
mod storage;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::cluster::alert::Reader;
use cluster_model::cluster::links;
use cluster_model::scheduling::drain::{Wait, waits};
use cluster_model::scheduling::failback;
use cluster_model::scheduling::forecast::Forecast;
use cluster_model::{
    AlertKind, Call, ClusterState, Command, Liveness, MaintenanceState, MigrationCause,
    MigrationState, NodeId, Object, Observed, Rejection, SchedulingCommand, Vm, VmId, authorise,
    worded,
};
use proto::admin::{
    DrainMove, DrainState, DrainStatus, DrainWait, NodeCheckReply, NodeCheckRequest,
    NodeConfirmOffRequest, NodeCordonRequest, NodeDrainStatusRequest, NodeLabelRequest,
    NodeListReply, NodeListRequest, NodeRemoveRequest, NodeRenameRequest, NodeUncordonReply,
    NodeUncordonRequest,
};
use tonic::{Code, Status};

use self::plans::stranded_warning;
use super::access::visibility;
use super::error::{rejected, status};
use super::pipeline::Recipient;
use super::principal::Principal;
use super::service::{AdminService, name, node_named, parse_change};
use super::views;

/// Removing a voter takes time, because its replacement must catch up.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

impl AdminService {
    pub(super) async fn node_list(
        &self,
        principal: &Principal,
        _: NodeListRequest,
    ) -> Result<NodeListReply, Status> {
        let state = self.cluster_state()?;
        let (soft, reports, ceph) = tokio::join!(
            self.backend.soft_of(&[]),
            self.backend.link_reports(),
            self.ceph_reports()
        );
        let leader = self.backend.raft().and_then(|raft| raft.leadership.leader);
        let mut links = links::statuses(&state, reports.iter().map(|(node, it)| (*node, &it[..])));
        let nodes = state
            .nodes
            .values()
            .map(|node| {
                let mut view = views::node(&state, &soft, leader, node);
                let own = links.remove(&node.id).unwrap_or_default();
                view.links = own.into_iter().map(views::link).collect();
                view.storage = views::servers::of_node(&state, &ceph, node.id);
                visibility::recount_node(principal, &state, &mut view);
                view
            })
            .collect();
        Ok(NodeListReply { nodes })
    }

    pub(super) async fn node_check(
        &self,
        principal: &Principal,
        request: NodeCheckRequest,
    ) -> Result<NodeCheckReply, Status> {
        let state = self.cluster_state()?;
        let named = if request.node.is_empty() {
            self.backend.name()
        } else {
            request.node
        };
        let node = node_named(&state, &named)?.id;
        let mut reply = self.backend.node_check(principal, node).await?;
        let recipient = Recipient::new(&state, principal.who());
        // The finding about a failing part repeats its alert.
        reply.checks.retain(|finding| {
            let alert = AlertKind::PartFailing(node, finding.name.clone());
            recipient.has_role(alert.least_role())
        });
        reply.monitors.retain(|monitor| {
            let vm = state
                .vms
                .records()
                .find(|vm| vm.name.as_str() == monitor.vm);
            principal.sees_records_of(vm)
        });
        Ok(reply)
    }

    pub(super) async fn node_confirm_off(
        &self,
        principal: &Principal,
        request: NodeConfirmOffRequest,
    ) -> Result<proto::admin::Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(proto::admin::Done { log_index: index.0 });
        }
        let state = self.cluster_state()?;
        let known = node_named(&state, &request.node).map_err(|unknown| {
            // Past events still advise this command for a node that has been removed.
            let mut hosts = state.vms.records().filter_map(|vm| vm.unfenced);
            if unknown.code() != Code::NotFound || hosts.all(|it| state.nodes.contains_key(&it.node)) {
                return unknown;
            }
            let message = format!(
                "there is no node {}; if it was removed, make sure that its host is powered off, then release each of its held VMs: clusterctl vm set VM --accept-disks && clusterctl vm start VM",
                request.node
            );
            status(Code::NotFound, "E-NOTFOUND", message)
        })?;
        // The log accepts this for a node with an announced absence, but cannot tell whether the node still answers.
        if known.liveness == Liveness::Up {
            let soft = self.backend.soft_of(&[]).await;
            if !soft.nodes.get(&known.id).is_some_and(|node| node.suspect) {
                let reason =
                    "is not lost: it still responds, so its host is not powered off".into();
                return Err(rejected(
                    &state,
                    &Rejection::NodeInUse {
                        node: known.id,
                        reason,
                    },
                ));
            }
        }
        let command = Command::HostOff {
            node: known.id,
            incarnation: known.incarnation,
            says: format!("confirmed by {}", change.actor),
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(proto::admin::Done { log_index: index.0 })
    }

    pub(super) async fn node_rename(
        &self,
        principal: &Principal,
        request: NodeRenameRequest,
    ) -> Result<proto::admin::Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(proto::admin::Done { log_index: index.0 });
        }
        let command = Command::RenameNode {
            node: node_named(&*self.cluster_state()?, &request.node)?.id,
            name: name(&request.new_name)?,
            frees_old_names: request.free_old_names,
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(proto::admin::Done { log_index: index.0 })
    }

    pub(super) async fn node_remove(
        &self,
        principal: &Principal,
        request: NodeRemoveRequest,
    ) -> Result<proto::admin::Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(proto::admin::Done { log_index: index.0 });
        }
        let state = self.cluster_state()?;
        let known = node_named(&state, &request.node)?;
        let node = known.id;
        // The disks of a lost node cannot be moved any more.
        if !request.force
            && known.liveness == Liveness::Up
            && let Some(problem) = self.removal_problem(&state, node).await
        {
            let reason =
                format!("cannot be removed: {problem}; to remove the node anyway, add --force");
            return Err(rejected(&state, &Rejection::NodeInUse { node, reason }));
        }
        let (index, _) = self.propose(&change, Command::RemoveNode { node }).await?;
        // A voter leaves only after it has given up its vote.
        let mut states = self.backend.state();
        let gone = states.wait_for(|state| !state.nodes.contains_key(&node));
        match tokio::time::timeout(LEAVE_TIMEOUT, gone).await {
            Ok(_) => Ok(proto::admin::Done { log_index: index.0 }),
            Err(_) => Err(status(
                Code::DeadlineExceeded,
                "E-LEAVING",
                format!(
                    "{} is still leaving and has not given up its vote yet; see: clusterctl node list; to cancel: clusterctl uncordon {}",
                    known.name, known.name
                ),
            )),
        }
    }

    /// Names the disks or the storage that still depend on a node's host.
    async fn removal_problem(&self, state: &ClusterState, node: NodeId) -> Option<String> {
        if let Some(problem) = stranded_warning(state, node) {
            return Some(problem);
        }
        if state.volume_servers.is_empty() && state.rbd_volumes().next().is_none() {
            return None;
        }
        let suspect = self.backend.soft_of(&[]).await.suspect_nodes();
        if suspect.contains(&node) {
            return None;
        }
        let storage = self
            .check_storage(state, node, &suspect, &BTreeSet::new())
            .await?;
        Some(storage.problem).filter(|it| !it.is_empty())
    }

    pub(super) async fn node_drain_status(
        &self,
        principal: &Principal,
        request: NodeDrainStatusRequest,
    ) -> Result<DrainStatus, Status> {
        let state = self.cluster_state()?;
        let node = node_named(&state, &request.node)?;
        let mut status = DrainStatus {
            node: node.name.to_string(),
            ..DrainStatus::default()
        };
        let returning = state
            .failbacks
            .get(&node.id)
            .into_iter()
            .flat_map(|record| failback::away(&state, record));
        status.returning = returning.map(|vm| vm.name.to_string()).collect();
        let drain = state.drains.get(&node.id);
        if drain.is_none() && !principal.is_host_hook {
            return Ok(status);
        }
        let soft = self.backend.soft_of(&[]).await;
        let (suspect, planned) = (soft.suspect_nodes(), BTreeSet::new());
        // The host of a shutdown hook stops whether or not a drain has ended.
        let may_stop = principal.is_host_hook || drain.is_some_and(|it| it.ended_at_ms != 0);
        status.storage = if may_stop {
            let _turn = if authorise(principal.who(), Call::NodeDrain, None).is_ok() {
                None
            } else {
                self.viewers_turn.acquire().await.ok()
            };
            self.check_storage(&state, node.id, &suspect, &planned)
                .await
        } else {
            storage::unchecked(&state, node.id)
        };
        let Some(drain) = drain else {
            return Ok(status);
        };
        status.power_off =
            cluster_model::cluster::quorum::may_power_off_without(&state, node.id, &suspect)
                .err()
                .unwrap_or_default();
        storage::add_problem(&mut status.power_off, status.storage.as_ref());
        status.stranded = state
            .stranded_without(node.id)
            .map(|vm| vm.name.to_string())
            .collect();
        let left: Vec<&Vm> = if state.remotes.drains.contains_key(&node.id) {
            state.leaving_with(node.id).collect()
        } else {
            state.owned_by(node.id).collect()
        };
        status.state = match (node.duty, drain.ended_at_ms) {
            (MaintenanceState::Drained, _)
                if left.iter().any(|vm| drain.stuck.contains_key(&vm.id)) =>
            {
                DrainState::Incomplete
            }
            (MaintenanceState::Drained, _) => DrainState::Drained,
            (_, 0) => DrainState::Draining,
            _ => DrainState::Incomplete,
        }
        .into();
        // The pipeline filters the lists, but not the counts.
        let sees = |vm: &VmId| principal.sees_records_of(state.vms.get(vm));
        let machines = || drain.machines.iter().filter(|vm| sees(vm));
        status.machines = u32::try_from(machines().count()).unwrap_or(u32::MAX);
        let gone = machines()
            .filter(|vm| !left.iter().any(|left| left.id == **vm))
            .count();
        status.gone = u32::try_from(gone).unwrap_or(u32::MAX);
        let restarts = state
            .events
            .iter()
            .filter(|event| event.index > drain.since && event.kind == "vm.displaced");
        let restarts = restarts.filter(|event| {
            let is_hidden = |object: &Object| matches!(object, Object::Vm(vm) if !sees(vm));
            event.objects.contains(&Object::Node(node.id)) && !event.objects.iter().any(is_hidden)
        });
        status.shut_down = u32::try_from(restarts.count())
            .unwrap_or(u32::MAX)
            .min(status.gone);
        let now_ms = if drain.ended_at_ms == 0 {
            self.backend.wall_ms()
        } else {
            drain.ended_at_ms
        };
        status.elapsed_ms = now_ms.saturating_sub(drain.started_at_ms);
        for vm in left {
            match state.open_migration(vm.id) {
                Some(migration) if migration.is_active() => {
                    status
                        .moving
                        .push(views::migration(&state, &soft, migration));
                }
                _ if drain.stuck.contains_key(&vm.id) => status.stuck.push(DrainMove {
                    vm: vm.name.to_string(),
                    how: "none".into(),
                    why: worded(&drain.stuck[&vm.id]),
                    ..DrainMove::default()
                }),
                _ => status.waiting.push(vm.name.to_string()),
            }
        }
        let served = state.served_by(node.id).map(|vm| vm.name.to_string());
        status.waiting.extend(served);
        add_waits(&mut status, waits(&state, drain), now_ms);
        status.longest_blackout_us = state
            .migrations
            .values()
            .filter(|migration| {
                migration.cause == MigrationCause::Drain(node.id)
                    && sees(&migration.vm)
                    && migration.queued_at_ms >= drain.started_at_ms
                    && matches!(migration.state, MigrationState::CutOver { .. })
            })
            .map(|migration| views::migration(&state, &soft, migration).blackout_us)
            .max()
            .unwrap_or(0);
        Ok(status)
    }

    pub(super) async fn node_cordon(
        &self,
        principal: &Principal,
        request: NodeCordonRequest,
    ) -> Result<proto::admin::Done, Status> {
        let change = parse_change(principal, request.change)?;
        let node = node_named(&*self.cluster_state()?, &request.node)?.id;
        let command = Command::Scheduling(SchedulingCommand::Cordon { node });
        let (index, _) = self.propose(&change, command).await?;
        Ok(proto::admin::Done { log_index: index.0 })
    }

    pub(super) async fn node_uncordon(
        &self,
        principal: &Principal,
        request: NodeUncordonRequest,
    ) -> Result<NodeUncordonReply, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let node = node_named(&state, &request.node)?.clone();
        // Fetch the reports before any change, so that the reply shows the leader's actual plan.
        let observed = if request.failback {
            self.backend.observed().await?
        } else {
            Observed::default()
        };
        let command = Command::Uncordon {
            node: node.id,
            failback: request.failback,
        };
        self.propose(&change, command).await?;
        let failback = self.plan(move |state| {
            let forecast = Forecast::of(state).with_link_speed(&observed);
            let planned = failback::preview(state, &observed, node.id, &forecast);
            planned
                .iter()
                .filter_map(|vm| proto::plans::drain_move(state, &observed, &forecast, vm))
                .collect()
        });
        Ok(NodeUncordonReply {
            failback: failback.await?,
        })
    }

    pub(super) async fn node_label(
        &self,
        principal: &Principal,
        request: NodeLabelRequest,
    ) -> Result<proto::admin::Done, Status> {
        let change = parse_change(principal, request.change)?;
        let command = Command::Scheduling(SchedulingCommand::SetLabels {
            node: node_named(&*self.cluster_state()?, &request.node)?.id,
            set: request.set,
            remove: request.remove.into_iter().collect(),
        });
        let (index, _) = self.propose(&change, command).await?;
        Ok(proto::admin::Done { log_index: index.0 })
    }
}

/// Adds a drain's waits to its status. One that is stalled makes the drain incomplete until it ends after all.
fn add_waits(status: &mut DrainStatus, waits: Vec<Wait>, now_ms: u64) {
    for wait in waits {
        if wait.is_stalled(now_ms) {
            status.state = DrainState::Incomplete.into();
            status.stuck.push(DrainMove {
                vm: wait.subject,
                how: "none".into(),
                why: wait.reason,
                ..DrainMove::default()
            });
        } else {
            let left_ms = wait.ends_at_ms.map(|ms| ms.saturating_sub(now_ms).max(1));
            status.waits.push(DrainWait {
                subject: wait.subject,
                why: wait.reason,
                left_ms: left_ms.unwrap_or(0),
            });
        }
    }
}
