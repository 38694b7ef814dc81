//! The inputs, results and errors of starting a node and of creating, restoring or joining a cluster.
//!
//! [`crate::node`] implements these steps as methods of the node's handle, and the admin API calls them.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cluster_model::{ClusterInfo, NodeId};
use proto::token::AccessToken;

use crate::base::log::CommandError;
use crate::raft::{ProposeError, StartError};
use crate::resources::certificates::authority::AuthorityError;
use crate::resources::certificates::{CertificateStoreError, RecoveryKey};
use crate::resources::host::watchdog::Unusable;

/// The time that a joining or restoring node waits to appear in its own replica.
pub(crate) const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Watchdog(#[from] Unusable),
    #[error("cannot use the data directory {}: {source}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    #[error("another clusterd is using {}; stop it first", path.display())]
    Locked { path: PathBuf },
    #[error("cannot use the data directory: {} has files that clusterd did not create and would remove; choose another directory with --data-dir", path.display())]
    ForeignFiles { path: PathBuf },
    #[error("{} is damaged: {why}; restore it, or remove this node and join it again", path.display())]
    Identity { path: PathBuf, why: String },
    #[error(
        "the data directory {} may be an outdated copy: {why}. This node could have lost entries that it acknowledged, so it must not vote\n  try: run clusterctl node remove THIS-NODE on another node and clusterd begin-anew here, then join again\n       or, if the whole directory was moved and no clusterd has run since: clusterd accept-folder", path.display()
    )]
    PutBack { path: PathBuf, why: String },
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Trust(#[from] CertificateStoreError),
    #[error(transparent)]
    Metrics(#[from] MetricsError),
}

/// A node cannot create, restore or join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    #[error(
        "this node already belongs to a cluster (as {node}); to move it, remove it from that cluster and empty its data directory"
    )]
    AlreadyMember { node: NodeId },
    #[error(
        "an earlier `cluster init` of cluster {0} was interrupted on this node; repeat it with the same options, including any --takes-over, or stop clusterd, empty its data directory and try again"
    )]
    HalfWay(String),
    #[error("cannot take over {url}: {why}")]
    Predecessor { url: String, why: String },
    #[error(transparent)]
    Settings(#[from] cluster_model::SettingsError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The join token is malformed, or is for another node.
    #[error("{0}")]
    Token(String),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error("cannot join the cluster: {why}")]
    Refused { why: String },
    #[error(
        "a node still answers at {}; stop clusterd there first, or VMs could run twice. If other hosts now use these addresses, stop them during the restore", .0.join(", ")
    )]
    StillThere(Vec<String>),
    #[error(transparent)]
    Backup(#[from] crate::resources::backup::BackupError),
    #[error("{} contains no certificate authority, because its cluster was never fully initialized", .0.display())]
    Unfinished(PathBuf),
    #[error("this node was admitted, but did not receive the Raft log within {} s; check that the members can reach {address}", BEGIN_TIMEOUT.as_secs())]
    NoLog { address: String },
}

impl From<ProposeError> for BeginError {
    fn from(error: ProposeError) -> BeginError {
        BeginError::Command(error.into())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MetricsError {
    #[error("cannot serve metrics on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error("cannot record metrics: {why}")]
    Recorder { why: String },
}

/// A newly created cluster, with the secrets that are shown only once.
#[derive(Debug)]
pub struct NewCluster {
    pub cluster: ClusterInfo,
    /// Decrypts the root CA's key.
    pub recovery_key: RecoveryKey,
    /// The first administrator's token.
    pub access_token: AccessToken,
}

/// A volume of a lost cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldVolume {
    pub url: String,
    /// The CA of the server's certificate, in PEM; empty without TLS.
    pub tls_ca: String,
}
