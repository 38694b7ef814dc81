//! An admin API backend with an in-memory state, and no peers, broker or monitors.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use cluster_model::access::Authority;
use cluster_model::{ClusterState, Envelope, LogIndex, Name, NodeId, Observed, Reply, VmId};
use clusterd::api::admin::soft_state::SoftState;
use clusterd::api::admin::{
    AdminService, Backend, BackendError, ConsoleChunks, DiskAnswers, DiskParts, Principal, Served,
    Wanted,
};
use clusterd::member::{NewCluster, OldVolume};
use clusterd::raft::RaftStatus;
use clusterd::resources::backup::Backups;
use clusterd::resources::certificates::{NodeCertificates, RecoveryKey};
use clusterd::resources::host::broker::Broker;
use clusterd::resources::net::{Caller, Credential};
use clusterd::resources::trust::Prepared;
use proto::admin::admin_server::Admin;
use proto::admin::{
    BalanceStatusRequest, LeaseListRequest, MigrationListRequest, NodeCheckReply,
    NodeDrainStatusRequest, NodeListRequest, RuleListRequest, VmBackupRequest, VmListRequest,
    VolumeListRequest, WhyRequest,
};
use tokio::sync::{mpsc, watch};
use tonic::Request;

#[derive(Debug)]
pub struct MemoryBackend {
    state: watch::Sender<Arc<ClusterState>>,
}

#[async_trait]
impl Backend for MemoryBackend {
    fn name(&self) -> String {
        "n1".into()
    }

    fn wall_ms(&self) -> u64 {
        2_000_000
    }

    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    fn address(&self) -> String {
        "10.0.0.1:7440".into()
    }

    fn has_bridge(&self, _: &str) -> bool {
        true
    }

    fn majority_heard_ms(&self) -> u64 {
        0
    }

    fn raft(&self) -> Option<RaftStatus> {
        None
    }

    async fn soft(&self) -> SoftState {
        SoftState::default()
    }

    async fn observed(&self) -> Result<Observed, BackendError> {
        Ok(Observed::default())
    }

    async fn propose(&self, envelope: Envelope, _: Option<&str>) -> Result<Reply, BackendError> {
        let mut state = ClusterState::clone(&self.state.borrow());
        let reply = state.apply(LogIndex(state.applied.0 + 1), &envelope);
        self.state.send_replace(Arc::new(state));
        Ok(reply)
    }

    async fn confirm(&self) -> Result<(), BackendError> {
        Ok(())
    }

    async fn init_cluster(
        &self,
        _: Name,
        _: bool,
        _: Option<OldVolume>,
        _: &str,
    ) -> Result<NewCluster, BackendError> {
        Err(BackendError::InCluster("c".into()))
    }

    async fn join(&self, _: &str) -> Result<NodeId, BackendError> {
        Err(BackendError::InCluster("c".into()))
    }

    fn papers(&self) -> Option<NodeCertificates> {
        None
    }

    async fn certificate_generations(&self) -> Vec<(NodeId, u64)> {
        Vec::new()
    }

    async fn prepare_rotation(
        &self,
        _: &Authority,
        _: &RecoveryKey,
        _: bool,
    ) -> Result<Prepared, BackendError> {
        Err(BackendError::Failed("there is no key".into()))
    }

    fn backups(&self) -> Backups {
        Backups::of(Path::new("/nonexistent"))
    }

    async fn restore(
        &self,
        _: &Path,
        _: &RecoveryKey,
        _: &str,
        _: bool,
    ) -> Result<Arc<ClusterState>, BackendError> {
        Err(BackendError::InCluster("c".into()))
    }

    fn node(&self) -> Result<clusterd::member::NodeHandle, BackendError> {
        Err(BackendError::Failed("there is no broker".into()))
    }

    fn broker(&self) -> Result<Broker, BackendError> {
        Err(BackendError::Failed("there is no broker".into()))
    }

    async fn node_check(&self, _: &Principal, _: NodeId) -> Result<NodeCheckReply, BackendError> {
        Err(BackendError::Failed("there is no host".into()))
    }

    async fn disk_parts(
        &self,
        _: &Principal,
        _: Wanted,
        _: VmBackupRequest,
    ) -> Result<DiskParts, BackendError> {
        Err(BackendError::NoCluster)
    }

    async fn console(
        &self,
        _: &Principal,
        _: VmId,
        _: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ConsoleChunks, BackendError> {
        Err(BackendError::Failed("there is no console".into()))
    }

    async fn serve(
        &self,
        _: &Principal,
        _: (VmId, Served),
        _: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DiskAnswers, BackendError> {
        Err(BackendError::Failed("there is no console".into()))
    }
}

impl MemoryBackend {
    /// The admin API of a cluster in that state.
    pub fn api(state: ClusterState) -> AdminService {
        let (state, _) = watch::channel(Arc::new(state));
        AdminService::new(Arc::new(MemoryBackend { state }))
    }
}

/// Wraps a request as if root had sent it on the node's Unix socket.
pub fn local<T>(request: T) -> Request<T> {
    let mut request = Request::new(request);
    request.extensions_mut().insert(Caller {
        shown: Credential::Local { uid: 0 },
        from: "local".into(),
    });
    request
}

/// Renders a state through the API's list and explanation calls.
pub async fn render_views(state: &ClusterState) {
    let service = MemoryBackend::api(state.clone());
    let _ = Admin::node_list(&service, local(NodeListRequest::default())).await;
    let _ = Admin::vm_list(&service, local(VmListRequest::default())).await;
    let _ = Admin::volume_list(&service, local(VolumeListRequest::default())).await;
    let _ = Admin::lease_list(&service, local(LeaseListRequest::default())).await;
    let _ = Admin::rule_list(&service, local(RuleListRequest::default())).await;
    let all = MigrationListRequest {
        all: true,
        vm: String::new(),
        ..Default::default()
    };
    let _ = Admin::migration_list(&service, local(all)).await;
    let _ = Admin::balance_status(&service, local(BalanceStatusRequest::default())).await;
    for node in state.nodes.values() {
        let node = node.name.to_string();
        let drained = NodeDrainStatusRequest { node: node.clone() };
        let _ = Admin::node_drain_status(&service, local(drained)).await;
        why(&service, format!("node/{node}")).await;
    }
    for vm in state.vms.records() {
        why(&service, format!("vm/{}", vm.name)).await;
    }
    for migration in state.migrations.keys() {
        why(&service, format!("migration/{migration}")).await;
    }
}

async fn why(service: &AdminService, object: String) {
    let request = WhyRequest {
        object,
        not_on: String::new(),
    };
    let _ = Admin::why(service, local(request)).await;
}
