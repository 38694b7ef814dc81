//! The handle through which the admin API and the peer service use the node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::access::Activity;
use cluster_model::{
    ClusterState, Command, LogIndex, Name, NodeId, Observed, Outcome, RequestId, VmId,
};
use host_util::lock::MutexExt;
use proto::peer::ObservedRequest;
use proto::peer::peer_client::PeerClient;
use proto::peer::raft_server::RaftServer;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::Member;
use super::deferred_service::DeferredService;
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::faults::Faults;
use crate::base::log::{CommandError, Log};
use crate::raft::RaftService;
use crate::resources::activity::ActivityQueue;
use crate::resources::certificates::CertificateStore;
use crate::resources::host::broker::Broker;
use crate::resources::host::monitors::Monitor;
use crate::resources::lease::report::Reports;
use crate::resources::net::{self, Dialer, TlsListener};

const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to the leader or another node failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("this node is not in a cluster yet; try: clusterctl cluster init")]
    NotMember,
    #[error("the cluster has no known leader at the moment")]
    NoLeader,
    #[error("{address} does not answer: {why}")]
    Silent { address: String, why: String },
}

/// A handle to the running node, which may not be in a cluster yet.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Clock,
    pub(crate) faults: Faults,
    pub(crate) fence_probes: crate::base::fencing::Probes,
    pub(crate) cert_store: CertificateStore,
    pub(crate) tls_listener: TlsListener,
    pub(crate) dialer: Dialer,
    pub(crate) member: watch::Sender<Option<Arc<Member>>>,
    pub(crate) raft_service: DeferredService<RaftServer<RaftService<ClusterState>>>,
    /// Serializes startup with creating, restoring and joining a cluster.
    pub(crate) initialization: tokio::sync::Mutex<()>,
    /// Cancelled when the node is removed from the cluster.
    pub(crate) removed: CancellationToken,
    /// Cancelled once the node has opened its log, or found that it has none.
    pub(crate) started: CancellationToken,
    pub(crate) tasks: Mutex<JoinSet<()>>,
    pub(crate) activities: ActivityQueue,
    pub(crate) sign_in_links: web::SignInLinks,
    pub(crate) oidc: web::OidcClient,
}

impl NodeHandle {
    /// Returns a client of this host's storage broker, for use before the node is a member.
    pub(crate) fn broker_without_cluster(&self) -> Broker {
        let config = &self.shared.config;
        Broker::new(
            config.broker.clone(),
            &config.data_dir,
            config.storage_source(),
        )
    }

    /// The unused sign-in links of this node's web console.
    pub(crate) fn sign_in_links(&self) -> &web::SignInLinks {
        &self.shared.sign_in_links
    }

    /// The broken optional parts and the expiring certificates of this node.
    pub(crate) fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Returns this node's name in its cluster or, without one, the name under which it would join.
    pub(crate) fn name(&self) -> Name {
        match self.member() {
            Some(member) => member.log.node_name(),
            None => self.config().name.clone(),
        }
    }

    pub fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    pub fn dialer(&self) -> &Dialer {
        &self.shared.dialer
    }

    /// Returns `None` until the node is in a cluster.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.shared.member.borrow().clone()
    }

    /// Waits until [`NodeHandle::member`] tells whether this node is in a cluster.
    pub async fn started(&self) {
        self.shared.started.cancelled().await;
    }

    /// The newest state applied here; empty before the node belongs to a cluster.
    pub fn state(&self) -> Arc<ClusterState> {
        self.member()
            .map(|member| member.state())
            .unwrap_or_default()
    }

    /// Proposes a command for `actor`. Each request ID is applied only once.
    pub async fn propose(
        &self,
        actor: &str,
        request: RequestId,
        command: Command,
    ) -> Result<(LogIndex, Outcome), CommandError> {
        let member = self.member().ok_or(CommandError::Rejected(
            cluster_model::Rejection::NotInitialised,
        ))?;
        member.log.propose(actor, request, command).await
    }

    /// Audits a request that has no log entry of its own. Never waits.
    pub(crate) fn record(&self, activity: Activity) {
        let now_ms = self.clock().wall_ms();
        (self.shared.activities).record(&self.state(), now_ms, activity);
    }

    /// Fetches the nodes' latest reports from the leader.
    pub async fn reports(&self) -> Result<Reports, AskError> {
        self.filtered_reports(None).await
    }

    /// Like [`NodeHandle::reports`], but describes only these VMs and those that migrate or wait for storage.
    pub async fn reports_of(&self, vms: &BTreeSet<VmId>) -> Result<Reports, AskError> {
        self.filtered_reports(Some(vms)).await
    }

    async fn filtered_reports(&self, vms: Option<&BTreeSet<VmId>>) -> Result<Reports, AskError> {
        let member = self.member().ok_or(AskError::NotMember)?;
        if member.log.raft.leadership().borrow().is_me {
            return Ok(member
                .leader
                .detailed_reports(member.host.clock.boottime_ns(), vms));
        }
        let request = ObservedRequest {
            for_plans: false,
            filtered: vms.is_some(),
            vms: vms.into_iter().flatten().map(|vm| vm.0).collect(),
        };
        self.query_leader(&member.log, request).await.map(Arc::new)
    }

    /// Fetches the planners' current input from the leader.
    pub async fn observed(&self) -> Result<Observed, AskError> {
        self.observed_with(true).await
    }

    /// Like [`NodeHandle::observed`]. `with_vms` adds the load of each VM.
    pub(crate) async fn observed_with(&self, with_vms: bool) -> Result<Observed, AskError> {
        let member = self.member().ok_or(AskError::NotMember)?;
        if member.log.raft.leadership().borrow().is_me {
            return Ok(member
                .leader
                .observed(&member.state(), &member.host.clock, with_vms));
        }
        let request = ObservedRequest {
            for_plans: true,
            filtered: !with_vms,
            ..ObservedRequest::default()
        };
        self.query_leader(&member.log, request).await
    }

    async fn query_leader<T: DeserializeOwned>(
        &self,
        log: &Log,
        request: ObservedRequest,
    ) -> Result<T, AskError> {
        let address = log.raft.leadership().borrow().address.clone();
        let address = address.ok_or(AskError::NoLeader)?;
        let mut client = PeerClient::new(self.channel(&address)?)
            .max_decoding_message_size(net::MESSAGE_BYTES_MAX);
        let reply = ask(&address, client.observed(request)).await?;
        if !reply.not_leader.is_empty() {
            return Err(AskError::NoLeader);
        }
        serde_json::from_slice(&reply.observed).map_err(|error| AskError::Silent {
            address,
            why: error.to_string(),
        })
    }

    /// Returns the monitor of a VM that this node owns.
    pub fn monitor_of(&self, vm: VmId) -> Option<Monitor> {
        let member = self.member()?;
        let state = member.state();
        let owned = state.vms.get(&vm)?.ownership.owner == Some(member.me.node);
        let table = member.host.monitors.table().borrow().clone();
        table
            .values()
            .filter(|monitor| owned && monitor.vm() == vm)
            .max_by_key(|monitor| monitor.token())
            .cloned()
    }

    /// Returns a channel for forwarding a request to a VM's owner. `None` if no other node owns it, because forwarding
    /// to this node would loop.
    pub fn owner_channel(&self, vm: VmId) -> Result<Option<Channel>, AskError> {
        let state = self.state();
        let owner = state
            .vms
            .get(&vm)
            .and_then(|vm| vm.ownership.owner)
            .filter(|owner| self.member().is_none_or(|member| member.me.node != *owner))
            .and_then(|owner| state.nodes.get(&owner));
        owner.map(|owner| self.channel(&owner.address)).transpose()
    }

    /// Returns a channel for forwarding a request to a node.
    pub fn node_channel(&self, node: NodeId) -> Result<Channel, AskError> {
        let state = self.state();
        let node = state.nodes.get(&node).ok_or_else(|| AskError::Silent {
            address: node.to_string(),
            why: "the node is not in the cluster".into(),
        })?;
        self.channel(&node.address)
    }

    fn channel(&self, address: &str) -> Result<Channel, AskError> {
        self.shared
            .dialer
            .channel(address)
            .map_err(|error| AskError::Silent {
                address: address.to_owned(),
                why: error.to_string(),
            })
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.shared.tasks.locked();
        // Boxing compiles tokio's task code once for all callers.
        tasks.spawn(futures::FutureExt::boxed(task));
    }

    pub(crate) fn abort_tasks(&self) {
        let mut tasks = self.shared.tasks.locked();
        *tasks = JoinSet::new();
    }
}

async fn ask<T>(
    address: &str,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, AskError> {
    let silent = |why: String| AskError::Silent {
        address: address.to_owned(),
        why,
    };
    match tokio::time::timeout(ASK_TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(silent(status.message().to_owned())),
        Err(_) => Err(silent("no answer in time".to_owned())),
    }
}
