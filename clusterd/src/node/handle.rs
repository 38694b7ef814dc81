//! The handle through which the admin API and the peer service use the node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster_model::{ClusterState, Command, LogIndex, NodeId, Observed, Outcome, RequestId, VmId};
use proto::peer::ObservedRequest;
use proto::peer::peer_client::PeerClient;
use proto::peer::raft_server::RaftServer;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::deferred_service::DeferredService;
use super::{BeginError, Member};
use crate::clock::Clock;
use crate::config::Config;
use crate::host::monitors::Monitor;
use crate::lease::report::Reports;
use crate::log::{CommandError, Log};
use crate::net::{self, Dialer};
use crate::raft::RaftService;
use crate::trust::{CertificateStore, TlsListener};

/// How long a question to another node may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Why soft state is not known.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// This node is in no cluster.
    #[error("this node is not in a cluster yet; try: clusterctl cluster init")]
    NotMember,
    /// Nobody leads.
    #[error("the cluster has no known leader at the moment")]
    NoLeader,
    /// The other node does not answer.
    #[error("{address} does not answer: {why}")]
    Silent {
        /// Which.
        address: String,
        /// Why.
        why: String,
    },
}

/// What the admin API and the peer service work with. Clones are the same node.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: Arc<Config>,
    pub(super) clock: Clock,
    pub(super) keeper: CertificateStore,
    pub(super) tls_listener: TlsListener,
    pub(super) dialer: Dialer,
    pub(super) member: watch::Sender<Option<Arc<Member>>>,
    pub(super) raft_service: DeferredService<RaftServer<RaftService<ClusterState>>>,
    /// One beginning at a time.
    pub(super) beginning: tokio::sync::Mutex<()>,
    /// The cluster has taken this node out.
    pub(super) removed: CancellationToken,
    /// Cancelled once the node has opened its log, or found that it has none.
    pub(super) started: CancellationToken,
    pub(super) tasks: Mutex<JoinSet<()>>,
    pub(super) sign_in_links: web::SignInLinks,
}

impl NodeHandle {
    /// The unused sign-in links of this node's web console.
    pub(crate) fn sign_in_links(&self) -> &web::SignInLinks {
        &self.shared.sign_in_links
    }

    /// What this node was started with.
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Its clocks.
    pub fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// Its way to other nodes.
    pub fn dialer(&self) -> &Dialer {
        &self.shared.dialer
    }

    /// Its membership, once it belongs to a cluster.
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

    /// Proposes a command for `actor`; done once for one `request`.
    ///
    /// # Errors
    /// See [`CommandError`].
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

    /// What nodes reported to the leader lately.
    ///
    /// # Errors
    /// See [`AskError`].
    pub async fn reports(&self) -> Result<Reports, AskError> {
        self.filtered_reports(None).await
    }

    /// The same, describing only these VMs and those that migrate or wait for storage.
    ///
    /// # Errors
    /// See [`AskError`].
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
        self.told_by_leader(&member.log, request)
            .await
            .map(Arc::new)
    }

    /// What the leader's planners are fed with at the moment.
    ///
    /// # Errors
    /// See [`AskError`].
    pub async fn observed(&self) -> Result<Observed, AskError> {
        let member = self.member().ok_or(AskError::NotMember)?;
        if member.log.raft.leadership().borrow().is_me {
            return Ok(member
                .leader
                .observed(&member.state(), &member.host.clock, true));
        }
        let request = ObservedRequest {
            for_plans: true,
            ..ObservedRequest::default()
        };
        self.told_by_leader(&member.log, request).await
    }

    async fn told_by_leader<T: DeserializeOwned>(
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

    /// This node's monitor of a machine that it owns, for its console.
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

    /// The channel to the node that owns a machine, to pass a request on to it. `None` if no other node owns it:
    /// a request that this node forwarded to itself would loop.
    ///
    /// # Errors
    /// When its address cannot be.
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

    /// The channel to a node, to pass a request on to it.
    ///
    /// # Errors
    /// When there is none of that number, or its address cannot be.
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
        let mut tasks = self
            .shared
            .tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        tasks.spawn(task);
    }

    pub(super) fn abort_tasks(&self) {
        let mut tasks = self
            .shared
            .tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *tasks = JoinSet::new();
    }
}

/// Brings a beginning to its end, whether or not whoever asked for it still waits: half of one would hold the log and stand in
/// the way of the next.
pub(super) async fn to_its_end<T: Send + 'static>(
    beginning: impl Future<Output = Result<T, BeginError>> + Send + 'static,
) -> Result<T, BeginError> {
    match tokio::spawn(beginning).await {
        Ok(ended) => ended,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The program ends, and this with it.
            Err(_) => std::future::pending().await,
        },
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
