//! The handle through which the daemon proposes commands, and reads and watches the state.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_model::cluster::recovery::LogEnd;
use cluster_model::{ClusterState, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::vote::RaftLeaderId;
use proto::peer::raft_server::RaftServer;
use tokio::sync::{mpsc, oneshot, watch};

use super::error::{ProposeError, WaitError, leader_of, stopped};
use super::latency::Histogram;
use super::log::{LogStore, LogThread};
use super::machine::Machine;
use super::proposer::{self, Proposal, Written};
use super::reads::{self, Confirmed, ReadError, ReadWaiter};
use super::service::{Raft, RaftService};
use super::stall;
use super::state::{DigestAt, Published};
use super::status::{self, Leadership, MemberStatus, RaftStatus};
use super::types::{CommandBytes, LeaderId, Member};
use super::{COMMAND_BYTES_MAX, Options};
use crate::dial::Dial;

/// A node's handle to the replicated log. Clones refer to the same node.
#[derive(Debug)]
pub struct RaftHandle<M: Machine = ClusterState> {
    pub(super) inner: Arc<Inner<M>>,
}

impl<M: Machine> Clone for RaftHandle<M> {
    fn clone(&self) -> Self {
        RaftHandle {
            inner: self.inner.clone(),
        }
    }
}

pub(super) struct Inner<M: Machine> {
    pub(super) options: Options,
    pub(super) dialer: Arc<dyn Dial>,
    pub(super) raft: Raft<M>,
    pub(super) reads: mpsc::Sender<ReadWaiter>,
    pub(super) latency: Histogram,
    /// Serializes membership changes, because concurrent ones could leave a joint configuration.
    pub(super) membership: tokio::sync::Mutex<()>,
    pub(super) leadership: watch::Receiver<Leadership>,
    state: watch::Receiver<Arc<M>>,
    applied: watch::Receiver<u64>,
    digest: watch::Receiver<DigestAt>,
    proposals: mpsc::Sender<Proposal>,
    store: LogStore,
    log: LogThread,
}

impl<M: Machine> std::fmt::Debug for Inner<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft")
            .field("node", &self.options.node)
            .finish_non_exhaustive()
    }
}

/// A command that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    pub index: u64,
    pub reply: R,
}

impl<M: Machine> RaftHandle<M> {
    pub(super) fn new(
        options: Options,
        dialer: Arc<dyn Dial>,
        raft: Raft<M>,
        published: Published<M>,
        (store, log): (LogStore, LogThread),
    ) -> RaftHandle<M> {
        let leadership = status::watch_leadership(raft.clone());
        let reads = reads::start(raft.clone(), options.patience);
        let proposals = proposer::start(raft.clone(), options.patience);
        host_util::spawn(stall::supervise(raft.clone(), store.clone()));
        let Published {
            state,
            applied,
            digest,
        } = published;
        RaftHandle {
            inner: Arc::new(Inner {
                options,
                dialer,
                raft,
                reads,
                latency: Histogram::new(),
                membership: tokio::sync::Mutex::new(()),
                leadership,
                state,
                applied,
                digest,
                proposals,
                store,
                log,
            }),
        }
    }

    pub fn node(&self) -> NodeId {
        self.inner.options.node
    }

    /// The service that peers' Raft messages go to; add it to the routes of the server.
    pub fn service(&self) -> RaftServer<RaftService<M>> {
        let Inner { raft, store, .. } = &*self.inner;
        RaftService::server(self.node().0, raft.clone(), store.clone())
    }

    /// Creates a Raft group of only this node. Does nothing if the log already has members.
    ///
    /// # Errors
    /// If the log has stopped.
    pub async fn bootstrap(&self, name: &str, address: &str) -> Result<(), ProposeError> {
        let stopped = |error: &dyn std::fmt::Display| ProposeError::Stopped {
            why: error.to_string(),
        };
        if self
            .inner
            .raft
            .is_initialized()
            .await
            .map_err(|error| stopped(&error))?
        {
            return Ok(());
        }
        let member = Member {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let members = std::collections::BTreeMap::from([(self.node().0, member)]);
        self.inner
            .raft
            .initialize(members)
            .await
            .map_err(|error| stopped(&error))
    }

    /// The newest applied state, published at each apply. Hold the `Arc`, not the borrow.
    pub fn state(&self) -> watch::Receiver<Arc<M>> {
        self.inner.state.clone()
    }

    /// Watches the leader and term.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.leadership.borrow().leader
    }

    /// Whether this node believes that it leads. Only [`RaftHandle::confirm_leadership`] proves it.
    pub fn is_leader(&self) -> bool {
        self.inner.leadership.borrow().is_me
    }

    /// The state's digest at the last multiple of [`super::DIGEST_EVERY`]; the same on every node.
    pub fn digest(&self) -> watch::Receiver<DigestAt> {
        self.inner.digest.clone()
    }

    /// Waits until the entry at `index` has been applied here.
    ///
    /// # Errors
    /// If `within` has passed, or the log has stopped.
    pub async fn wait_applied(&self, index: u64, within: Duration) -> Result<(), WaitError> {
        let mut applied = self.inner.applied.clone();
        let reached = applied.wait_for(|next| *next > index);
        match tokio::time::timeout(within, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(WaitError::Stopped),
            Err(_) => Err(WaitError::Late {
                index,
                applied: self.applied(),
            }),
        }
    }

    /// After a restart: waits until everything that the cluster had committed is applied here. Before that
    /// [`RaftHandle::state`] may be older than what this node once showed.
    ///
    /// # Errors
    /// If `within` expires, for example without a leader, or the log has stopped.
    pub async fn wait_recovered(&self, within: Duration) -> Result<(), WaitError> {
        match self.inner.raft.wait_for_recovery(Some(within)).await {
            Ok(metrics) => {
                let last = metrics.last_applied.map_or(0, |last| last.index);
                // openraft counts an entry as applied a moment before it is published.
                self.wait_applied(last, within).await
            }
            Err(openraft::metrics::WaitError::ShuttingDown) => Err(WaitError::Stopped),
            Err(openraft::metrics::WaitError::Timeout(..)) => {
                let index = self.metrics().last_log.unwrap_or(0);
                Err(WaitError::Late {
                    index,
                    applied: self.applied(),
                })
            }
        }
    }

    /// Returns a member's address (`host:port`).
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .membership()
            .get_node(&node.0)
            .map(|member| member.address.clone())
    }

    /// Returns the end of this node's log, including uncommitted entries.
    pub fn log_end(&self) -> LogEnd {
        let (last, _) = self.inner.store.bounds();
        last.map_or(LogEnd::default(), |last| LogEnd {
            term: last.leader_id.term,
            index: last.index,
        })
    }

    /// The last entry applied here, if any.
    pub fn applied(&self) -> Option<u64> {
        self.inner.applied.borrow().checked_sub(1)
    }

    /// Proposes `command`; works on the leader only. When it answers, [`RaftHandle::state`] shows the effect.
    ///
    /// # Errors
    /// See [`ProposeError`]; after `Unknown` the command may still be applied.
    pub async fn propose(&self, command: &M::Command) -> Result<Applied<M::Reply>, ProposeError> {
        self.may_write(command)?;
        let (index, answer) = self
            .propose_bytes(encode(command)?, self.inner.options.patience)
            .await?;
        Ok(Applied {
            index,
            reply: decode(&answer)?,
        })
    }

    /// Rejects a command that some node cannot read, because that entry would stop the node.
    pub(super) fn may_write(&self, command: &M::Command) -> Result<(), ProposeError> {
        let state = self.inner.state.borrow().clone();
        state
            .may_write(command)
            .map_err(|why| ProposeError::TooNew { why })
    }

    /// Proposes an encoded command; returns the entry's index and the encoded reply.
    pub(super) async fn propose_bytes(
        &self,
        command: Bytes,
        patience: Duration,
    ) -> Result<(u64, Bytes), ProposeError> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes: command.len(),
            });
        }
        let proposing = async {
            let (answer, written) = oneshot::channel();
            let proposal = Proposal { command, answer };
            let proposals = &self.inner.proposals;
            if proposals.send(proposal).await.is_err() {
                return Err(stopped(&Fatal::Stopped));
            }
            // Without a reply the outcome is unknown, because the command may already be in the log.
            written.await.unwrap_or_else(|_| {
                Err(ProposeError::Unknown {
                    why: "the proposal batch ended without a reply".to_owned(),
                })
            })
        };
        self.timed(patience, proposing).await
    }

    /// Proposes `command` only as the leader of `term`, for decisions that rest on that leader's knowledge. Nothing is
    /// written in a later term, even if this node leads again.
    ///
    /// # Errors
    /// See [`ProposeError`]; after `Unknown` the command may still be applied.
    pub async fn propose_in_term(
        &self,
        term: u64,
        command: &M::Command,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.may_write(command)?;
        let command = CommandBytes(encode(command)?);
        let proposing = async {
            let (responder, written) = ProgressResponder::complete_only();
            self.inner
                .raft
                .write(command)
                .with_leader(LeaderId::new(term, self.node().0))
                .responder(responder)
                .await
                .map_err(|fatal| stopped(&fatal))?;
            match written.await {
                Ok(Ok(written)) => Ok((written.log_id.index, written.data.0)),
                Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(ProposeError::NotLeader {
                    leader: leader_of(&to),
                }),
                Ok(Err(other)) => Err(ProposeError::Unknown {
                    why: other.to_string(),
                }),
                Err(_) => Err(stopped(&Fatal::Stopped)),
            }
        };
        let (index, answer) = self.timed(self.inner.options.patience, proposing).await?;
        Ok(Applied {
            index,
            reply: decode(&answer)?,
        })
    }

    /// Awaits a proposal with a timeout, and records its latency.
    async fn timed(&self, patience: Duration, proposing: impl Future<Output = Written>) -> Written {
        if self.inner.store.is_backlogged() {
            let why = "the Raft log's disk is full or does not respond".to_owned();
            return Err(ProposeError::Unknown { why });
        }
        let begun = Instant::now();
        let Ok(written) = tokio::time::timeout(patience, proposing).await else {
            let why = format!("no answer within {} ms", patience.as_millis());
            return Err(ProposeError::Unknown { why });
        };
        if written.is_ok() {
            let took = begun.elapsed();
            self.inner.latency.record(took);
            metrics::histogram!("clusterd_raft_commit_duration_seconds").record(took.as_secs_f64());
        }
        written
    }

    /// Waits until the store has finished its deferred work, so that disk measurements are not disturbed.
    pub async fn settle(&self) {
        self.inner.log.settle().await;
    }

    /// Proves that this node leads: a quorum answers a heartbeat that was sent after this call began. Calls
    /// that wait at the same time share a round.
    pub async fn confirm_leadership(&self) -> Result<Confirmed, ReadError> {
        let (reply, answer) = oneshot::channel();
        self.inner
            .reads
            .send(reply)
            .await
            .map_err(|_| ReadError::Stopped)?;
        answer.await.map_err(|_| ReadError::Stopped)?
    }

    /// The state of this node's log.
    pub fn metrics(&self) -> RaftStatus {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, member)| {
            let replication = metrics
                .replication
                .as_ref()
                .and_then(|replication| replication.get(id));
            let matched = match replication {
                Some(matched) => matched.as_ref().map(|log_id| log_id.index),
                None => None,
            };
            let lag = replication.map(|_| {
                let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
                next(metrics.last_log_index).saturating_sub(next(matched))
            });
            let status = MemberStatus {
                name: member.name.clone(),
                address: member.address.clone(),
                voter: voters.contains(id),
                matched,
                lag,
            };
            (NodeId(*id), status)
        });
        RaftStatus {
            leadership: self.inner.leadership.borrow().clone(),
            last_log: metrics.last_log_index,
            committed: metrics
                .cluster_committed
                .as_ref()
                .map(|log_id| log_id.index),
            applied: self.applied(),
            snapshot: metrics.snapshot.as_ref().map(|log_id| log_id.index),
            purged: metrics.purged.as_ref().map(|log_id| log_id.index),
            members: members.collect(),
            joint: membership.get_joint_config().len() > 1,
            commit_latency: self.inner.latency.summary(),
            digest: *self.digest().borrow(),
            stopped: metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string),
        }
    }

    /// Stops openraft and closes the store, which can then be reopened.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the Raft log did not stop cleanly");
        }
        self.inner.log.close().await;
    }
}

pub(super) fn encode(command: &impl serde::Serialize) -> Result<Bytes, ProposeError> {
    let bytes = cluster_model::json::encode(command).map_err(|error| ProposeError::Malformed {
        why: error.to_string(),
    })?;
    if bytes.len() > COMMAND_BYTES_MAX {
        return Err(ProposeError::TooLarge { bytes: bytes.len() });
    }
    Ok(bytes.into())
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, ProposeError> {
    cluster_model::json::decode(bytes).map_err(|error| ProposeError::Malformed {
        why: error.to_string(),
    })
}
