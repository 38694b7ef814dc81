//! API calls that create the cluster and report its status.

pub(super) mod backups;
pub(super) mod cpus;
pub(super) mod events;
pub(super) mod ha;
mod maintenance;
pub(super) mod rules;
pub(super) mod settings;
pub(super) mod upgrade;

use cluster_model::cluster::alert::ActiveAlert;
use cluster_model::operations::coverage::vms_without_backup;
use cluster_model::scheduling::admission;
use cluster_model::{Liveness, MigrationState, NodeId, NodeRole, Object};
use proto::admin::{
    ClusterInitReply, ClusterInitRequest, ClusterStatusReply, ClusterStatusRequest, Silence,
    VersionReply, VersionRequest,
};
use tonic::{Code, Status};

use super::alerts::{self, NO_QUORUM};
use super::error::invalid;
use super::pipeline::Recipient;
use super::principal::Principal;
use super::service::{AdminService, name, parse_change};
use super::storage::credentials;
use super::storage::volume_security::Security;
use crate::member::OldVolume;
use crate::resources::lease::announcement;

/// Whether only this host reaches an address, `host:port`.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']);
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

/// Alerts shown on the status screen at most.
const ALERTS_MAX: usize = 10;

impl AdminService {
    pub(super) async fn version(
        &self,
        _: &Principal,
        _: VersionRequest,
    ) -> Result<VersionReply, Status> {
        Ok(VersionReply {
            version: env!("CARGO_PKG_VERSION").into(),
        })
    }

    pub(super) async fn cluster_init(
        &self,
        principal: &Principal,
        request: ClusterInitRequest,
    ) -> Result<ClusterInitReply, Status> {
        let change = parse_change(principal, request.change)?;
        let cluster_name = name(&request.name)?;
        let address = self.backend.address();
        if is_loopback(&address) && !request.loopback {
            return Err(super::error::status(
                Code::FailedPrecondition,
                "E-LOOPBACK",
                format!(
                    "this node advertises {address}, which other hosts cannot reach, so no node could join\n  try: set listen = \"ADDRESS:7440\" in clusterd.toml to this host's network address, then restart clusterd;\n       for a single-host cluster: clusterctl cluster init --loopback"
                ),
            ));
        }
        let takes_over = match request.takes_over_url.as_str() {
            "" => None,
            url => {
                let security = Security::settle(user_text::volume::url(url), &request.tls_ca)
                    .map_err(|error| invalid(error.to_string()))?;
                if let Some(account) = credentials::parse(&security.url, request.credentials)? {
                    let broker = self.backend.node()?.broker_without_cluster();
                    credentials::sign_in(&broker, &security.url, &account, false).await?;
                }
                Some(OldVolume {
                    url: security.url,
                    tls_ca: security.authority.unwrap_or_default(),
                })
            }
        };
        let founded = self
            .backend
            .init_cluster(cluster_name, request.fast, takes_over, &change.actor)
            .await?;
        Ok(ClusterInitReply {
            cluster_id: founded.cluster.id,
            node: self.backend.name(),
            recovery_key: founded.recovery_key.reveal(),
            access_token: founded.access_token.line(),
            ca_sha256: founded.access_token.ca_sha256,
        })
    }

    pub(super) async fn cluster_status(
        &self,
        principal: &Principal,
        _: ClusterStatusRequest,
    ) -> Result<ClusterStatusReply, Status> {
        self.cluster_state()?;
        let quorum = self.backend.confirm().await.is_ok();
        let state = self.cluster_state()?;
        let raft = self.backend.raft().ok_or(super::BackendError::NoCluster)?;
        let cluster = state
            .cluster
            .clone()
            .ok_or(super::BackendError::NoCluster)?;
        let members = |voter: bool| -> Vec<String> {
            raft.members
                .iter()
                .filter(|(_, member)| member.voter == voter)
                .map(|(&id, member)| {
                    state
                        .nodes
                        .get(&id)
                        .map_or_else(|| member.name.clone(), |node| node.name.to_string())
                })
                .collect()
        };
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let working: Vec<_> = state
            .nodes
            .values()
            .filter(|node| node.role != NodeRole::Witness && !state.lacks_kvm(node))
            .collect();
        let visible = || state.vms.records().filter(|vm| principal.sees(vm));
        let owned = || visible().filter(|vm| vm.ownership.owner.is_some());
        let migrations = |active: bool| {
            count(
                state
                    .migrations
                    .values()
                    .filter(|migration| principal.sees_records_of(state.vms.get(&migration.vm)))
                    .filter(|migration| {
                        if active {
                            migration.is_active()
                        } else {
                            migration.state == MigrationState::Queued
                        }
                    })
                    .count(),
            )
        };
        let soft = self.backend.soft_of(&[]).await;
        let observed = self.observed_with_health(&soft).await;
        let (not_tolerated, observed) = self
            .plan(move |state| (admission::assess(state, &observed).one_loss, observed))
            .await?;
        let not_tolerated = if quorum {
            not_tolerated
        } else {
            Some("there is no quorum".to_owned())
        };
        let suspect = |node: &NodeId| soft.nodes.get(node).is_some_and(|known| known.suspect);
        let is_up = |node: &&cluster_model::Node| node.liveness == Liveness::Up;
        let member = self.backend.node().ok().and_then(|node| node.member());
        let moved = member.and_then(|member| announcement::mismatch(&member.me, &state));
        let moved = moved.filter(|_| !quorum);
        let moved = moved.map(|says| ActiveAlert::new(NO_QUORUM, &[Object::Cluster], says));
        let recipient = Recipient::new(&state, principal.who());
        let alerts = alerts::current(&state, &soft, &observed, &recipient, self.backend.wall_ms());
        let alerts = moved.into_iter().chain(alerts).take(ALERTS_MAX);
        let alerts = alerts.map(|alert| recipient.alert(alert)).collect();
        let silences = (state.scheduling.silences_at(self.backend.wall_ms()))
            .map(|(kind, ends_at_ms)| Silence {
                kind: kind.into(),
                ends_at_ms,
            })
            .collect();
        let mut uncovered = vms_without_backup(&state, self.backend.wall_ms());
        uncovered.retain(|vm| principal.sees(vm));
        Ok(ClusterStatusReply {
            vms_without_backup: Some(count(uncovered.len())),
            silences,
            shutdown_vms_left: (state.scheduling.shutdown.as_ref()).map(|_| count(owned().count())),
            cluster_id: cluster.id,
            name: cluster.name.to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            node: self.backend.name(),
            quorum,
            leader: raft
                .leadership
                .leader
                .map(|leader| state.node_label(leader))
                .unwrap_or_default(),
            term: raft.leadership.term,
            applied_index: raft.applied.unwrap_or(0),
            // After a restart, the commit index is unknown until a leader sends it.
            commit_index: raft.committed.max(raft.applied).unwrap_or(0),
            voters: members(true),
            learners: members(false),
            nodes_up: count(
                state
                    .nodes
                    .values()
                    .filter(is_up)
                    .filter(|node| !suspect(&node.id))
                    .count(),
            ),
            nodes_all: count(state.nodes.len()),
            vms_running: count(
                owned()
                    .filter(|vm| vm.ownership.activated)
                    .filter(|vm| {
                        // Without a quorum every node is suspect, which stops no VM that has a storage lease.
                        let runs_on = |owner| state.is_isolated(owner) || !suspect(&owner);
                        vm.ownership.owner.is_some_and(runs_on)
                            || (!quorum && state.allows_storage_lease(vm))
                    })
                    .count(),
            ),
            vms_all: count(visible().count()),
            volumes: count(state.volumes.len()),
            leases_held: count(owned().map(|vm| vm.disks.len()).sum()),
            migrations_active: migrations(true),
            migrations_queued: migrations(false),
            memory_mib: working.iter().map(|node| node.facts.memory_mib).sum(),
            memory_committed_mib: working
                .iter()
                .map(|node| state.memory_committed_mib(node.id))
                .sum(),
            cpus: working.iter().map(|node| node.facts.cpus).sum(),
            vcpus_committed: (state.vms.records())
                .filter(|vm| vm.ownership.owner.is_some())
                .map(|vm| vm.spec.vcpus)
                .sum(),
            token_last: state.token_last.0,
            alerts,
            tolerates_one_loss: not_tolerated.is_none(),
            tolerates_why_not: not_tolerated.unwrap_or_default(),
        })
    }
}
