//! The interface between the admin API and the node that serves it.

mod error;

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use cluster_model::access::Authority;
use cluster_model::{ClusterState, Envelope, NodeId, Observed, Reply, VmId};
use proto::admin::{NodeCheckReply, VmBackupPart, VmBackupRequest, VmConsoleOutput, VmDisksOutput};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::principal::Principal;
use super::soft_state::SoftState;
use crate::backup::Backups;
use crate::certificates::{NodeCertificates, RecoveryKey};
use crate::host::broker::{Broker, DiskPart};
use crate::member::{NewCluster, NodeHandle, OldVolume};
use crate::raft::RaftStatus;
use crate::trust::Prepared;

pub use error::BackendError;

/// Parts of a disk, or why there are no more.
pub type DiskParts = mpsc::Receiver<Result<VmBackupPart, Status>>;

/// What is read of a machine.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// Whose disk.
    pub vm: VmId,
    /// Which, and from where on.
    pub part: DiskPart,
}

/// Output of a console, or why it ended.
pub type ConsoleChunks = mpsc::Receiver<Result<VmConsoleOutput, Status>>;

/// What a program hears that has disks, or why that ended.
pub type DiskAnswers = mpsc::Receiver<Result<VmDisksOutput, Status>>;

/// What a program has of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// Its disks, by NBD.
    Disks,
    /// Its screen, by RFB.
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
    /// The nodes' soft state: the leader's, or where no leader answers what this node knows itself; then it says
    /// so ([`SoftState::unknown`]).
    async fn soft(&self) -> SoftState;
    /// The same, which may omit all VMs but these and those that migrate or wait for storage.
    async fn soft_of(&self, _vms: &[VmId]) -> SoftState {
        self.soft().await
    }
    /// What the leader's planners are fed with: a plan that is shown is the one that it would carry out.
    async fn observed(&self) -> Result<Observed, BackendError>;
    /// Hands a command to the leader and waits until it was applied here too.
    /// `credential`: what the person behind it showed.
    async fn propose(
        &self,
        envelope: Envelope,
        credential: Option<&str>,
    ) -> Result<Reply, BackendError>;
    /// Whether a quorum confirms, now, that what this node has applied is current.
    async fn confirm(&self) -> Result<(), BackendError>;
    /// Makes a cluster of this node.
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
    /// The generation of the CA that made its certificate, of each node of which it is known.
    async fn certificate_generations(&self) -> Vec<(NodeId, u64)>;
    /// Makes a new issuing CA, and a new root if asked, and keeps its key here until the log lets it sign.
    async fn prepare_rotation(
        &self,
        authority: &Authority,
        recovery: &RecoveryKey,
        new_root: bool,
    ) -> Result<Prepared, BackendError>;
    /// Where this node says that it is reached, `host:port`.
    fn address(&self) -> String;
    /// Whether this host has the bridge that machines call so.
    fn has_bridge(&self, name: &str) -> bool;
    /// When this node last heard that most voters are there, ms since the Unix epoch.
    fn majority_heard_ms(&self) -> u64;
    /// The backups that this node keeps.
    fn backups(&self) -> Backups;
    /// Makes a cluster of this node from a backup on its host.
    async fn restore(
        &self,
        backup: &Path,
        recovery: &RecoveryKey,
        reason: &str,
        hosts_are_off: bool,
    ) -> Result<Arc<ClusterState>, BackendError>;
    /// The running node behind this.
    fn node(&self) -> Result<NodeHandle, BackendError>;
    /// This node's storage broker.
    fn broker(&self) -> Result<Broker, BackendError>;
    /// Looks at the host of a node, there.
    async fn node_check(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<NodeCheckReply, BackendError>;
    /// What a machine's disk held at a snapshot, read by whoever can; `request` is what it was asked for with.
    async fn disk_parts(
        &self,
        principal: &Principal,
        wanted: Wanted,
        request: VmBackupRequest,
    ) -> Result<DiskParts, BackendError>;
    /// The serial console of a machine, wherever it runs; what arrives on `typed` is sent to it.
    async fn console(
        &self,
        principal: &Principal,
        vm: VmId,
        typed: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ConsoleChunks, BackendError>;
    /// One program that has a machine's disks or its screen, wherever it runs: what it says comes on `asks`.
    async fn serve(
        &self,
        principal: &Principal,
        what: (VmId, Served),
        asks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DiskAnswers, BackendError>;
}
