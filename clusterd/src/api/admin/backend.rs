//! The interface between the admin API and the node that serves it.

mod error;

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use cluster_model::access::{Activity, Authority};
use cluster_model::cluster::links::LinkReport;
use cluster_model::{ClusterState, Envelope, NodeId, Observed, Reply, VmId};
use proto::admin::{NodeCheckReply, VmBackupPart, VmBackupRequest, VmConsoleOutput, VmDisksOutput};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::principal::Principal;
use super::soft_state::SoftState;
use crate::member::{NewCluster, NodeHandle, OldVolume};
use crate::raft::RaftStatus;
use crate::resources::backup::Backups;
use crate::resources::certificates::{NodeCertificates, RecoveryKey};
use crate::resources::host::broker::{Broker, DiskPart};
use crate::resources::trust::Prepared;

pub use error::BackendError;

/// A stream of disk contents.
pub type DiskParts = mpsc::Receiver<Result<VmBackupPart, Status>>;

/// The part of a VM's disk to read.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub vm: VmId,
    pub part: DiskPart,
}

/// A stream of console output.
pub type ConsoleChunks = mpsc::Receiver<Result<VmConsoleOutput, Status>>;

/// The server's side of an NBD or RFB connection.
pub type DiskAnswers = mpsc::Receiver<Result<VmDisksOutput, Status>>;

/// The service of a VM to which a client connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// The disks, over NBD.
    Disks,
    /// The screen, over RFB.
    Screen,
}

/// The node, as the admin API sees it.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// This node's name.
    fn name(&self) -> String;
    /// Waits until the node has opened its log after a start. Before that, it looks like a node without a cluster.
    async fn started(&self) {}
    /// The wall clock, ms since the Unix epoch.
    fn wall_ms(&self) -> u64;
    /// The replicated state as this node has applied it.
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;
    /// The log's status here; `None` while the node is in no cluster.
    fn raft(&self) -> Option<RaftStatus>;
    /// Returns the leader's soft state. Without a leader, it covers only this node and sets [`SoftState::unknown`].
    async fn soft(&self) -> SoftState;
    /// Like [`Backend::soft`], but may omit VMs other than these and those that migrate or wait for storage.
    async fn soft_of(&self, _vms: &[VmId]) -> SoftState {
        self.soft().await
    }
    /// Returns each node's view of its links to the others; nothing without a leader.
    async fn link_reports(&self) -> Vec<(NodeId, Vec<LinkReport>)> {
        Vec::new()
    }
    /// Returns the input of the leader's planners, so that a displayed plan matches the leader's.
    async fn observed(&self) -> Result<Observed, BackendError>;
    /// Proposes a command with the caller's `credential`, and waits until this node has applied it.
    async fn propose(
        &self,
        envelope: Envelope,
        credential: Option<&str>,
    ) -> Result<Reply, BackendError>;
    /// Audits a refusal, or a call that changes nothing. Never waits.
    fn record(&self, _activity: Activity) {}
    /// Confirms with a quorum that this node's state is current.
    async fn confirm(&self) -> Result<(), BackendError>;
    /// Creates a cluster with this node as its first member.
    async fn init_cluster(
        &self,
        name: cluster_model::Name,
        fast: bool,
        takes_over: Option<OldVolume>,
        actor: &str,
    ) -> Result<NewCluster, BackendError>;
    /// Joins the cluster that made the join token.
    async fn join(&self, token: &str) -> Result<NodeId, BackendError>;
    /// This node's certificates; `None` before it belongs to a cluster.
    fn papers(&self) -> Option<NodeCertificates>;
    /// Returns the issuing CA's generation for each node that has reported its certificate.
    async fn certificate_generations(&self) -> Vec<(NodeId, u64)>;
    /// Creates an issuing CA and optionally a root, and stores the key until the log activates it.
    async fn prepare_rotation(
        &self,
        authority: &Authority,
        recovery: &RecoveryKey,
        new_root: bool,
    ) -> Result<Prepared, BackendError>;
    /// Returns the advertised `host:port`.
    fn address(&self) -> String;
    /// Whether this host has the bridge that VMs know by this name.
    fn has_bridge(&self, name: &str) -> bool;
    /// Returns the time of this node's last contact with a quorum, since the Unix epoch.
    fn majority_heard_ms(&self) -> u64;
    /// The backups that this node keeps.
    fn backups(&self) -> Backups;
    /// Restores a cluster from a backup on this host.
    async fn restore(
        &self,
        backup: &Path,
        recovery: &RecoveryKey,
        reason: &str,
        hosts_are_off: bool,
    ) -> Result<Arc<ClusterState>, BackendError>;
    fn node(&self) -> Result<NodeHandle, BackendError>;
    /// This node's storage broker.
    fn broker(&self) -> Result<Broker, BackendError>;
    /// Runs the host checks on the given node.
    async fn node_check(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<NodeCheckReply, BackendError>;
    /// Reads a disk snapshot. If another node must read it, `request` is forwarded there.
    async fn disk_parts(
        &self,
        principal: &Principal,
        wanted: Wanted,
        request: VmBackupRequest,
    ) -> Result<DiskParts, BackendError>;
    /// Attaches to a VM's serial console on any node. `typed` carries the input.
    async fn console(
        &self,
        principal: &Principal,
        vm: VmId,
        typed: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ConsoleChunks, BackendError>;
    /// Connects a client to a VM's disks or screen on any node. `asks` carries the client's bytes.
    async fn serve(
        &self,
        principal: &Principal,
        what: (VmId, Served),
        asks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DiskAnswers, BackendError>;
}
