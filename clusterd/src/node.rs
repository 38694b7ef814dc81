//! A node's lifecycle: startup, creating or joining a cluster, and shutdown.
//!
//! ```text
//!  uninitialized ──init_cluster──► member of a new cluster
//!        └────────join──────────► member of an existing cluster
//! ```
//! `<data>/node.json` records which state the node is in. The admin API uses [`NodeHandle`].
//!
//! ```text
//!  start, serve, deferred_service   start the services and the member's tasks
//!  bootstrap, restore, join         create a cluster, restore one from a backup, or join one
//!  predecessor                      the lost cluster whose volumes a new one takes over
//!  handle                           the node's interface to the rest of the daemon
//!  identity, rollback_detection     its stored identity, and whether the data directory is current
//!  member                           the resources of a cluster member
//!  stop                             shutdown
//! ```

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use cluster_model::NodeId;

use crate::host::watchdog::Unusable;
use crate::log::CommandError;
use crate::raft::{ProposeError, StartError};
use crate::trust::{self, CertificateStoreError};

mod bootstrap;
mod deferred_service;
mod handle;
mod identity;
mod join;
mod member;
mod predecessor;
mod reserve;
mod restore;
mod rollback_detection;
mod serve;
mod start;
mod stop;

pub use bootstrap::NewCluster;
pub use handle::{AskError, NodeHandle};
pub use identity::{begin_anew, claim_folder, kept_identity, write_whole};
pub use member::Member;
pub use predecessor::OldVolume;
pub use rollback_detection::{accept_folder, put_back};
pub use start::Node;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use bootstrap::NewCluster as Founded;

/// How long a node that makes or joins a cluster waits for itself to be in the log.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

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
    Metrics(#[from] crate::metrics::MetricsError),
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
    Authority(#[from] trust::authority::AuthorityError),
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
