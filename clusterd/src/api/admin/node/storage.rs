//! Asks the storage that a host serves whether the host may be powered off.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ceph::hosts::anticipate;
use cluster_model::ceph::{CephAnswer, CephRequest};
use cluster_model::storage::noout::orphaned_without;
use cluster_model::storage::power_off::{StopAnswers, StopCheck, StopVerdict, level_warning};
use cluster_model::{ClusterState, NodeId, VolumeId};
use futures::future::join_all;
use proto::admin::DrainStorage;
use tonic::Status;

use crate::api::admin::node_backend::host_identities;
use crate::api::admin::service::AdminService;

/// Allows for two silent nodes, and is shorter than the clients' request timeouts.
const ASK_TIMEOUT: Duration = Duration::from_secs(15);
/// Limits the wait for pools that the leader has not polled yet, which may be external.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl AdminService {
    /// Checks every volume that a node serves, with new answers from Ceph. `planned` would be drained with the node.
    pub(super) async fn check_storage(
        &self,
        state: &ClusterState,
        node: NodeId,
        suspect: &BTreeSet<NodeId>,
        planned: &BTreeSet<NodeId>,
    ) -> Option<DrainStorage> {
        let located = self.with_unrecorded_daemons(state, node).await;
        let state = located.as_deref().unwrap_or(state);
        let mut checks = Vec::new();
        for (volume, daemons) in state.volumes_served_by(node) {
            checks.push(self.stop_verdict(StopCheck {
                state,
                node,
                volume,
                daemons,
                suspect,
                planned,
            }));
        }
        if checks.is_empty() {
            return level_warning(state).map(|warning| DrainStorage {
                warnings: vec![warning],
                ..DrainStorage::default()
            });
        }
        let verdicts = join_all(checks).await;
        let problems: Vec<&str> = verdicts
            .iter()
            .filter_map(|it| it.problem.as_deref())
            .collect();
        let recovery = verdicts.iter().find_map(|it| it.recovery.clone());
        Some(DrainStorage {
            problem: keep_on(state, node, &problems.join("; ")),
            needs_action: verdicts.iter().any(|it| it.needs_action),
            recovery: recovery.unwrap_or_default(),
            warnings: verdicts
                .iter()
                .filter_map(|it| it.warning.clone())
                .collect(),
        })
    }

    /// Adds the daemons that the log lacks until the next poll, such as after a new volume, a join or an upgrade.
    async fn with_unrecorded_daemons(
        &self,
        state: &ClusterState,
        node: NodeId,
    ) -> Option<Box<ClusterState>> {
        let mut pools: Vec<VolumeId> = state.rbd_volumes().collect();
        pools.retain(|pool| state.volumes_served_by(node).all(|(it, _)| it.id != *pool));
        if pools.is_empty() || level_warning(state).is_some() {
            return None;
        }
        let handle = self.backend.node().ok()?;
        let hosts = host_identities(&handle).await?;
        let polled = self.ceph_reports().await;
        let deadline = tokio::time::Instant::now() + FIRST_REPORT_TIMEOUT;
        let mut located: Option<Box<ClusterState>> = None;
        for pool in pools {
            let report = if let Some(observation) = polled.get(&pool) {
                observation.report.clone()
            } else {
                let asking = self.ceph_answer(pool, CephRequest::Report);
                match tokio::time::timeout_at(deadline, asking).await {
                    Ok(CephAnswer::Report(report)) => Arc::new(*report),
                    _ => continue,
                }
            };
            let after = anticipate(located.as_deref().unwrap_or(state), &hosts, pool, &report);
            located = after.map(Box::new).or(located);
        }
        located
    }

    async fn stop_verdict(&self, check: StopCheck<'_>) -> StopVerdict {
        let (volume, mut answers) = (check.volume.id, StopAnswers::default());
        if check.needs_ceph() {
            let may_stop = async {
                let question = check.question()?;
                Some(self.ceph_answer(volume, question).await)
            };
            let (report, may_stop) =
                tokio::join!(self.ceph_answer(volume, CephRequest::Report), may_stop);
            answers.may_stop = may_stop;
            if let CephAnswer::Report(report) = report {
                answers.report = Some(*report);
            }
        }
        check.judge(&answers)
    }

    /// Clears Baton's flags before a removal takes away the last key for them. A dead Ceph must not prevent the removal.
    pub(in crate::api::admin) async fn clear_orphaned_noout(
        &self,
        volume: VolumeId,
    ) -> Result<(), Status> {
        if self.state().noout_flags.is_empty() {
            return Ok(());
        }
        let flags = self
            .plan(move |state| orphaned_without(state, volume))
            .await?;
        let mut requests = Vec::new();
        for flag in flags {
            let request = CephRequest::Noout {
                crush_host: flag.crush_host,
                set: false,
            };
            requests.push(self.ceph_answer(volume, request));
        }
        for answer in join_all(requests).await {
            if answer != CephAnswer::Yes {
                tracing::warn!(?answer, "cannot clear Ceph's noout flag");
            }
        }
        Ok(())
    }

    async fn ceph_answer(&self, volume: VolumeId, request: CephRequest) -> CephAnswer {
        let Some(member) = self.backend.node().ok().and_then(|node| node.member()) else {
            return CephAnswer::Unknown("this node is not in a cluster".into());
        };
        let answer = tokio::time::timeout(ASK_TIMEOUT, member.ask_ceph(volume, &request)).await;
        answer.unwrap_or_else(|_| CephAnswer::Unknown("the request timed out".into()))
    }
}

/// Stands in for the check while a drain runs, so that a silent Ceph delays neither its start nor its progress.
pub(super) fn unchecked(state: &ClusterState, node: NodeId) -> Option<DrainStorage> {
    state.volumes_served_by(node).next()?;
    let reason = "it serves storage, which is checked when the drain ends";
    Some(DrainStorage {
        problem: keep_on(state, node, reason),
        ..DrainStorage::default()
    })
}

/// Appends the storage's reason against a power-off to that of the quorum.
pub(super) fn add_problem(power_off: &mut String, storage: Option<&DrainStorage>) {
    if let Some(storage) = storage.filter(|it| !it.problem.is_empty()) {
        if !power_off.is_empty() {
            power_off.push_str("; ");
        }
        power_off.push_str(&storage.problem);
    }
}

fn keep_on(state: &ClusterState, node: NodeId, reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!("keep {} powered on: {reason}", state.node_label(node)),
    }
}
