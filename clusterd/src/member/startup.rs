//! The inputs, results and errors of starting a node and of creating, restoring or joining a cluster.
//!
//! [`crate::node`] implements these steps as methods of the node's handle, and the admin API calls them.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cluster_model::{ClusterInfo, NodeId};
use proto::token::AccessToken;

use crate::certificates::authority::AuthorityError;
use crate::certificates::{CertificateStoreError, RecoveryKey};
use crate::host::watchdog::Unusable;
use crate::log::CommandError;
use crate::raft::{ProposeError, StartError};

/// How long a node that makes or joins a cluster waits for itself to be in the log.
pub(crate) const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// This host's watchdog cannot be armed.
    #[error(transparent)]
    Watchdog(#[from] Unusable),
    /// Its folder cannot be used.
    #[error("cannot use the data directory {}: {source}", path.display())]
    DataDir {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Another daemon uses the folder.
    #[error("another clusterd is using {}; stop it first", path.display())]
    Locked {
        /// Which.
        path: PathBuf,
    },
    /// What it keeps of itself is damaged.
    #[error("{} is damaged: {why}; restore it, or remove this node and join it again", path.display())]
    Identity {
        /// Which file.
        path: PathBuf,
        /// How.
        why: String,
    },
    /// The folder is not what the node left there.
    #[error(
        "the data directory {} may be an outdated copy: {why}. This node could have lost entries that it acknowledged, so it must not vote\n  try: run clusterctl node remove THIS-NODE on another node and clusterd begin-anew here, then join again\n       or, if the whole directory was moved and no clusterd has run since: clusterd accept-folder", path.display()
    )]
    PutBack {
        /// Which.
        path: PathBuf,
        /// How that is known.
        why: String,
    },
    /// It cannot be reached.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Where.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// Its log does not start.
    #[error(transparent)]
    Raft(#[from] StartError),
    /// Its certificate or key cannot be used.
    #[error(transparent)]
    Trust(#[from] CertificateStoreError),
    /// Metrics cannot be served.
    #[error(transparent)]
    Metrics(#[from] MetricsError),
}

/// Why a node does not come to belong to a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    /// It belongs to one already.
    #[error(
        "this node already belongs to a cluster (as {node}); to move it, remove it from that cluster and empty its data directory"
    )]
    AlreadyMember {
        /// As whom.
        node: NodeId,
    },
    /// An earlier try got half-way, as another cluster.
    #[error(
        "an earlier `cluster init` of cluster {0} was interrupted on this node; repeat it with the same options, including any --takes-over, or stop clusterd, empty its data directory and try again"
    )]
    HalfWay(String),
    /// The volume of the cluster whose place is to be taken says nothing of one.
    #[error("cannot take over {url}: {why}")]
    Predecessor {
        /// The volume.
        url: String,
        /// What is wrong.
        why: String,
    },
    /// The settings cannot be.
    #[error(transparent)]
    Settings(#[from] cluster_model::SettingsError),
    /// It did not start.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The log did not take it.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The line is not a join token, or one for another node.
    #[error("{0}")]
    Token(String),
    /// No certificate could be made.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// No member lets it in.
    #[error("cannot join the cluster: {why}")]
    Refused {
        /// What each of them says.
        why: String,
    },
    /// Nodes of the backup's cluster may run its machines.
    #[error(
        "a node still answers at {}; stop clusterd there first, or VMs could run twice. If other hosts now use these addresses, stop them during the restore", .0.join(", ")
    )]
    StillThere(Vec<String>),
    /// The backup.
    #[error(transparent)]
    Backup(#[from] crate::backup::BackupError),
    /// It is one of a cluster that was never finished.
    #[error("{} contains no certificate authority, because its cluster was never fully initialized", .0.display())]
    Unfinished(PathBuf),
    /// The log did not come.
    #[error("this node was admitted, but did not receive the Raft log within {} s; check that the members can reach {address}", BEGIN_TIMEOUT.as_secs())]
    NoLog {
        /// Where this node says it is.
        address: String,
    },
}

impl From<ProposeError> for BeginError {
    fn from(error: ProposeError) -> BeginError {
        BeginError::Command(error.into())
    }
}

/// Why metrics are not served.
#[derive(Debug, thiserror::Error)]
pub enum MetricsError {
    /// The address cannot be used.
    #[error("cannot serve metrics on {address}: {source}")]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The recorder cannot be set up.
    #[error("cannot record metrics: {why}")]
    Recorder {
        /// The cause.
        why: String,
    },
}

/// A newly created cluster, with the secrets that are shown only once.
#[derive(Debug)]
pub struct NewCluster {
    /// The cluster.
    pub cluster: ClusterInfo,
    /// Opens its root's key.
    pub recovery_key: RecoveryKey,
    /// The first administrator's.
    pub access_token: AccessToken,
}

/// Where a cluster that is gone is looked for: one of its volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldVolume {
    /// Its address.
    pub url: String,
    /// The authority (PEM) that vouches for its server; empty without TLS.
    pub tls_ca: String,
}
