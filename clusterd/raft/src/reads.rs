//! Linearizable reads: one round of heartbeats confirms the leadership for all waiting readers.
//!
//! A round proves that a quorum followed this leader at some time after the round began. A request therefore joins the
//! next round, never one in progress, and shares it with the other requests that arrive meanwhile.
//!
//! The leader relies on this before it grants a node lease, so that a deposed leader grants none.

use std::time::Duration;

use cluster_model::NodeId;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::{mpsc, oneshot};

use super::error::{WaitError, leader_of};
use super::machine::Machine;
use super::service::Raft;

/// The capacity of the request queue. Further readers wait.
const WAITING_MAX: usize = 4_096;

pub(super) type ReadWaiter = oneshot::Sender<Result<Confirmed, ReadError>>;

/// Proof that this node was the leader at some time after the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The term it led in. Two leaders may share a term; the pair (term, node) is unique.
    pub term: u64,
    /// A read that has applied this entry sees everything that was acknowledged before it was asked for.
    pub index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this node is not the leader ({})", leader.map_or_else(|| "no leader is known".to_owned(), |leader| format!("{leader} is")))]
    NotLeader { leader: Option<NodeId> },
    #[error("no quorum of the cluster's voters answered: {why}")]
    NoQuorum { why: String },
    #[error("no linearizable read within {} ms", after.as_millis())]
    TimedOut { after: Duration },
    #[error("this node's Raft log has stopped")]
    Stopped,
}

impl From<WaitError> for ReadError {
    fn from(error: WaitError) -> ReadError {
        match error {
            WaitError::Late { .. } => ReadError::TimedOut {
                after: Duration::ZERO,
            },
            WaitError::Stopped => ReadError::Stopped,
        }
    }
}

/// Starts the task that runs the rounds; it ends with the last sender.
pub(super) fn start<M: Machine>(raft: Raft<M>, patience: Duration) -> mpsc::Sender<ReadWaiter> {
    let (requests, mut waiting) = mpsc::channel::<ReadWaiter>(WAITING_MAX);
    host_util::spawn(async move {
        let mut round = Vec::new();
        while waiting.recv_many(&mut round, WAITING_MAX).await > 0 {
            let confirmed = confirm(&raft, patience).await;
            for waiter in round.drain(..) {
                // The reader may be gone.
                let _ = waiter.send(confirmed.clone());
            }
        }
    });
    requests
}

async fn confirm<M: Machine>(raft: &Raft<M>, patience: Duration) -> Result<Confirmed, ReadError> {
    let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(patience);
    let round = tokio::time::timeout(patience, raft.get_read_log_id(option));
    match round.await {
        Ok(Ok((read, _applied))) => Ok(Confirmed {
            term: read.committed_leader_id().term,
            index: read.index(),
        }),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
            Err(ReadError::NotLeader {
                leader: leader_of(&to),
            })
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(quorum)))) => {
            Err(ReadError::NoQuorum {
                why: quorum.to_string(),
            })
        }
        Ok(Err(RaftError::Fatal(_))) => Err(ReadError::Stopped),
        Err(_) => Err(ReadError::TimedOut { after: patience }),
    }
}
