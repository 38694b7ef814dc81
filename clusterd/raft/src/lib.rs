//! The replicated log: one Raft group of all nodes, stored in sled and connected by tonic.
//!
//! ```text
//!  propose ─► RaftHandle ─► openraft ─► LogStore ─► log thread ─► sled + fdatasync
//!                             │  ▲
//!                    Network ◄┘  └─ RaftService          (peers, through `Dial`)
//!                             │
//!                             └► StateMachine ─► watch::Receiver<Arc<state>> ─► everyone who reads
//! ```
//! openraft's types stay inside this crate; the daemon uses [`RaftHandle`]. A node whose log is lost or damaged gets a
//! [`StartError::Store`] and does not participate, because it must never vote with a log other than the one it
//! acknowledged. This crate never erases a log.
//!
//! | Module | Purpose |
//! |---|---|
//! | `types` | openraft's type configuration |
//! | `codec` | Binary encoding of entries and votes |
//! | `wire` | Encoding of Raft messages |
//! | `level0` | Converts data from before format levels |
//! | `machine` | The state machine trait |
//! | `files` | File system interface |
//! | `journal` | Write-ahead journal |
//! | `disk` | Durable storage: sled behind the journal |
//! | `snapshot` | Snapshot files |
//! | `piggyback` | Sends commit notifications with the next entries |
//! | `log` | The log store and its writer thread |
//! | `state` | Applies entries and publishes the state |
//! | `dial` | Interface for connecting to peers |
//! | `network` | Sends Raft messages |
//! | `service` | Receives Raft messages |
//! | `error` | Errors of proposals and waits |
//! | `latency` | Commit latency histogram |
//! | `proposer` | Batches proposals |
//! | `reads` | Linearizable reads |
//! | `status` | Leadership and replication status |
//! | `stall` | Moves the leadership away from a full or stalled disk |
//! | `handle` | The daemon's interface |
//! | `forward` | Forwards requests to the leader |
//! | `members` | Membership changes |

#![forbid(unsafe_code)]

mod codec;
#[cfg(test)]
mod crash;
mod dial;
mod disk;
mod error;
mod files;
mod forward;
mod handle;
mod journal;
mod latency;
mod level0;
mod log;
mod machine;
mod members;
mod network;
mod piggyback;
mod proposer;
mod reads;
mod service;
mod snapshot;
mod stall;
mod state;
mod status;
mod types;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::{ClusterState, NodeId};
use openraft::{Config, SnapshotPolicy};

pub use codec::DecodeError;
pub use dial::Dial;
pub use disk::StoreError;
pub use error::{ProposeError, WaitError};
pub use handle::{Applied, RaftHandle};
pub use journal::JOURNAL_BYTES;
pub use latency::LatencySummary;
pub use level0::level0_issuing;
pub use log::single_voter::{StoredLog, create_log_from_state, force_single_voter, inspect_log};
pub use machine::{Machine, digest_json};
pub use members::MembershipError;
pub use reads::{Confirmed, ReadError};
pub use service::RaftService;
pub use snapshot::{read_state, write_state};
pub use state::{DIGEST_EVERY, DigestAt};
pub use status::{Leadership, MemberStatus, RaftStatus};
pub use types::Member as GroupMember;

use disk::{SledDisk, VALUE_BYTES_MAX};
use files::OsFiles;
use log::LogStore;
use network::Network;
use snapshot::SnapshotDir;
use state::StateMachine;

/// The largest message, which holds a batch of entries (1 MiB plus one entry) or a snapshot chunk.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The largest command as JSON. With the entry's header, it stays within the store's value limit.
pub const COMMAND_BYTES_MAX: usize = VALUE_BYTES_MAX - 1024;
/// Replication sends at most this many entries at once.
const ENTRIES_PER_APPEND: u64 = 512;
/// The time allowed for a follower to accept a chunk of a snapshot, or to install it, before the leader retries.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes of a snapshot in one message.
const SNAPSHOT_CHUNK_BYTES: u64 = 1 << 20;

/// Heartbeat and election timing, which determines how fast a lost leader is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The range of the randomized election timeout.
    pub election: (Duration, Duration),
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat: Duration::from_millis(250),
            election: (Duration::from_millis(1_050), Duration::from_millis(1_500)),
        }
    }
}

impl Timing {
    /// For networks and disks without stalls, and for tests.
    pub fn fast() -> Timing {
        Timing {
            heartbeat: Duration::from_millis(80),
            election: (Duration::from_millis(400), Duration::from_millis(600)),
        }
    }

    /// Returns openraft's minimum and maximum election timeouts. Its followers wait for the leader's lease (the
    /// maximum) plus a random time between the two, so `max + min = first` and `max + max = last`.
    fn openraft(&self) -> (u64, u64) {
        let (first, last) = (
            self.election.0.as_millis() as u64,
            self.election.1.as_millis() as u64,
        );
        let max = last / 2;
        (first.saturating_sub(max), max)
    }
}

/// A node's Raft settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's ID, which is bound to one log permanently.
    pub node: NodeId,
    /// A directory that holds only the log and the snapshots.
    pub dir: PathBuf,
    /// Whether to create the log if none ever existed. Set only when creating or joining a cluster.
    pub create: bool,
    pub timing: Timing,
    /// The number of entries between snapshots.
    pub snapshot_every: u64,
    /// The number of entries kept before a snapshot, for slightly lagging followers.
    pub keep: u64,
    /// The timeout for proposals and reads.
    pub patience: Duration,
}

impl Options {
    /// Returns the default settings.
    pub fn new(node: NodeId, dir: impl Into<PathBuf>) -> Options {
        Options {
            node,
            dir: dir.into(),
            create: false,
            timing: Timing::default(),
            snapshot_every: 5_000,
            keep: 1_000,
            patience: Duration::from_secs(5),
        }
    }

    fn config(&self) -> Result<Config, StartError> {
        let (election_timeout_min, election_timeout_max) = self.timing.openraft();
        let config = Config {
            cluster_name: "baton".into(),
            heartbeat_interval: self.timing.heartbeat.as_millis() as u64,
            election_timeout_min,
            election_timeout_max,
            enable_pre_vote: Some(true),
            // A restarted leader must be elected again, because its state may be older than one that it has served.
            enable_leader_restore: Some(false),
            max_payload_entries: ENTRIES_PER_APPEND,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep,
            purge_batch_size: (self.keep / 4).clamp(1, 256),
            snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
            install_snapshot_timeout: SNAPSHOT_TIMEOUT.as_millis() as u64,
            backoff: Some("50ms 100ms 200ms ...1000ms".into()),
            ..Config::default()
        };
        config.validate().map_err(|error| StartError::Settings {
            why: error.to_string(),
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log is lost, damaged or another node's, so this node must not vote. It can be removed and join again with a
    /// new ID.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The settings contradict each other.
    #[error("invalid Raft settings: {why}")]
    Settings { why: String },
    /// openraft did not start.
    #[error("cannot start the Raft log: {why}")]
    Stopped { why: String },
}

/// Opens this node's log and joins the Raft group recorded in it. A new log has no group until
/// [`RaftHandle::bootstrap`], or a leader's [`RaftHandle::add_learner`].
pub async fn start<M: Machine>(
    options: Options,
    dialer: impl Dial + 'static,
) -> Result<RaftHandle<M>, StartError> {
    begin(options, Arc::new(dialer)).await
}

/// [`start`] for the cluster's state. It is not generic, so openraft is instantiated in this crate, with this crate's
/// optimization level.
pub async fn start_cluster(
    options: Options,
    dialer: Arc<dyn Dial>,
) -> Result<RaftHandle<ClusterState>, StartError> {
    begin(options, dialer).await
}

async fn begin<M: Machine>(
    options: Options,
    dialer: Arc<dyn Dial>,
) -> Result<RaftHandle<M>, StartError> {
    let config = Arc::new(options.config()?);
    let (dir, node, create) = (options.dir.clone(), options.node, options.create);
    let opened = host_util::spawn_blocking(move || {
        let (snapshots, snapshot) = SnapshotDir::open::<M>(OsFiles, &dir.join("snapshots"))?;
        let last = snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
        let disk = SledDisk::open(&dir, create)?;
        let (log, thread) = LogStore::open(&dir, node, last, disk)?;
        Ok::<_, StoreError>((snapshots, snapshot, log, thread))
    });
    let (snapshots, snapshot, log, thread) = match opened.await {
        Ok(opened) => opened?,
        // The store panics on some kinds of damage.
        Err(error) => {
            let what = error.to_string();
            return Err(StoreError::Damaged {
                dir: options.dir,
                what,
            }
            .into());
        }
    };
    let (machine, published) = StateMachine::<M>::new(snapshots, snapshot);
    let network = Network {
        dialer: dialer.clone(),
        log_end: log.end(),
    };
    let store = log.clone();
    let raft = openraft::Raft::new(options.node.0, config, network, log, machine).await;
    match raft {
        Ok(raft) => Ok(RaftHandle::new(
            options,
            dialer,
            raft,
            published,
            (store, thread),
        )),
        Err(error) => {
            thread.close().await;
            Err(StartError::Stopped {
                why: error.to_string(),
            })
        }
    }
}
