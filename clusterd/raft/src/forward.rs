//! Forwards proposals and reads from any node to the current leader.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use proto::peer::peer_client::PeerClient;
use proto::peer::{ProposeReply, ProposeRequest, ReadIndexReply, ReadIndexRequest};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::error::ProposeError;
use super::handle::{Applied, RaftHandle, decode, encode};
use super::machine::Machine;
use super::reads::{Confirmed, ReadError};
use crate::MESSAGE_BYTES_MAX;

/// The timeout per attempt, because a leader may be partitioned without knowing it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a retry if the leader has not changed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The outcome of one attempt.
enum Attempt<T, E> {
    Done(T),
    /// A permanent failure.
    Failed(E),
    /// Nothing was written; try again.
    Retry(E),
    /// The command may have been written; try again.
    Uncertain(E),
}

impl<M: Machine> RaftHandle<M> {
    /// Proposes `command` at the leader, and retries across leader changes for `within`. The command's request ID makes
    /// retries idempotent.
    ///
    /// # Errors
    /// `NotLeader` if it surely was not written, `Unknown` if it may have been.
    pub async fn propose_or_forward(
        &self,
        command: &M::Command,
        within: Duration,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.propose_for(command, None, within).await
    }

    /// Like [`RaftHandle::propose_or_forward`], on behalf of a user. The leader checks `credential` if this node may
    /// not act for users.
    pub async fn propose_for(
        &self,
        command: &M::Command,
        credential: Option<&str>,
        within: Duration,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.may_write(command)?;
        let bytes = encode(command)?;
        let deadline = Instant::now() + within;
        let mut unsure = false;
        loop {
            let patience = ATTEMPT_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            let error = match self.try_propose(bytes.clone(), credential, patience).await {
                Attempt::Done((index, answer)) => {
                    return Ok(Applied {
                        index,
                        reply: decode(&answer)?,
                    });
                }
                Attempt::Failed(error) => return Err(error),
                Attempt::Retry(error) => error,
                Attempt::Uncertain(error) => {
                    unsure = true;
                    error
                }
            };
            if !self.wait_for_leader(deadline).await {
                return Err(match (unsure, error) {
                    (true, error @ ProposeError::Unknown { .. }) => error,
                    (true, error) => ProposeError::Unknown {
                        why: error.to_string(),
                    },
                    (false, error) => error,
                });
            }
        }
    }

    async fn try_propose(
        &self,
        bytes: Bytes,
        credential: Option<&str>,
        patience: Duration,
    ) -> Attempt<(u64, Bytes), ProposeError> {
        let leader = self.inner.leadership.borrow().clone();
        if leader.is_me {
            return match self.propose_bytes(bytes, patience).await {
                Ok(done) => Attempt::Done(done),
                Err(error @ ProposeError::NotLeader { .. }) => Attempt::Retry(error),
                Err(error @ ProposeError::Unknown { .. }) => Attempt::Uncertain(error),
                Err(error) => Attempt::Failed(error),
            };
        }
        let not_leader = ProposeError::NotLeader {
            leader: leader.leader,
        };
        let Some(client) = self.peer(leader.address.as_deref()) else {
            return Attempt::Retry(not_leader);
        };
        let request = ProposeRequest {
            command: bytes.to_vec(),
            from_node: self.node().0,
            credential: credential.unwrap_or_default().to_owned(),
        };
        match ask(client, patience, |mut client| async move {
            client.propose(request).await
        })
        .await
        {
            Ok(reply) if reply.not_leader.is_empty() => {
                Attempt::Done((reply.log_index, reply.outcome.into()))
            }
            Ok(_) => Attempt::Retry(not_leader),
            Err(status) => match status.code() {
                Code::InvalidArgument | Code::Unimplemented => {
                    Attempt::Failed(ProposeError::Malformed {
                        why: status.message().to_owned(),
                    })
                }
                _ => Attempt::Uncertain(ProposeError::Unknown {
                    why: status.message().to_owned(),
                }),
            },
        }
    }

    /// Waits until [`RaftHandle::state`] is current enough for a linearizable read, and returns the read index. Works
    /// on any node.
    ///
    /// # Errors
    /// If no leader confirms the index in time.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let patience = self.inner.options.patience;
        let deadline = Instant::now() + patience;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let error = match self.try_read_index(ATTEMPT_TIMEOUT.min(left)).await {
                Attempt::Done(index) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    return match self
                        .wait_applied(index, left)
                        .await
                        .map_err(ReadError::from)
                    {
                        Ok(()) => Ok(index),
                        Err(ReadError::TimedOut { .. }) => {
                            Err(ReadError::TimedOut { after: patience })
                        }
                        Err(error) => Err(error),
                    };
                }
                Attempt::Failed(error) => return Err(error),
                Attempt::Retry(error) | Attempt::Uncertain(error) => error,
            };
            if !self.wait_for_leader(deadline).await {
                return Err(error);
            }
        }
    }

    async fn try_read_index(&self, patience: Duration) -> Attempt<u64, ReadError> {
        let leader = self.inner.leadership.borrow().clone();
        if leader.is_me {
            return match tokio::time::timeout(patience, self.confirm_leadership()).await {
                Ok(Ok(Confirmed { index, .. })) => Attempt::Done(index),
                Ok(Err(ReadError::Stopped)) => Attempt::Failed(ReadError::Stopped),
                Ok(Err(error)) => Attempt::Retry(error),
                Err(_) => Attempt::Retry(ReadError::TimedOut { after: patience }),
            };
        }
        let not_leader = ReadError::NotLeader {
            leader: leader.leader,
        };
        let Some(client) = self.peer(leader.address.as_deref()) else {
            return Attempt::Retry(not_leader);
        };
        match ask(client, patience, |mut client| async move {
            client.read_index(ReadIndexRequest {}).await
        })
        .await
        {
            Ok(reply) if reply.not_leader.is_empty() => Attempt::Done(reply.index),
            Ok(_) => Attempt::Retry(not_leader),
            Err(status) => Attempt::Retry(ReadError::NoQuorum {
                why: status.message().to_owned(),
            }),
        }
    }

    /// Answers a peer's `Peer.Propose`.
    ///
    /// # Errors
    /// `InvalidArgument` guarantees that the command was not written. After other errors, it may have been.
    pub async fn serve_propose(&self, request: ProposeRequest) -> Result<ProposeReply, Status> {
        // Validate before proposing, because an unreadable entry would stop every node.
        let command =
            cluster_model::json::decode::<M::Command>(&request.command).map_err(|error| {
                Status::invalid_argument(format!("the command is malformed: {error}"))
            })?;
        self.may_write(&command)
            .map_err(|refusal| Status::invalid_argument(refusal.to_string()))?;
        match self
            .propose_bytes(request.command.into(), ATTEMPT_TIMEOUT)
            .await
        {
            Ok((log_index, answer)) => Ok(ProposeReply {
                outcome: answer.to_vec(),
                log_index,
                ..ProposeReply::default()
            }),
            Err(error @ ProposeError::NotLeader { leader }) => Ok(ProposeReply {
                not_leader: error.to_string(),
                leader_id: leader.map_or(0, |leader| leader.0),
                ..ProposeReply::default()
            }),
            Err(
                error @ (ProposeError::TooLarge { .. }
                | ProposeError::Malformed { .. }
                | ProposeError::TooNew { .. }),
            ) => Err(Status::invalid_argument(error.to_string())),
            Err(error @ ProposeError::Unknown { .. }) => Err(Status::aborted(error.to_string())),
            Err(error @ ProposeError::Stopped { .. }) => {
                Err(Status::unavailable(error.to_string()))
            }
        }
    }

    /// Answers a peer's `Peer.ReadIndex`.
    ///
    /// # Errors
    /// If this node leads and could not confirm it.
    pub async fn serve_read_index(
        &self,
        _request: ReadIndexRequest,
    ) -> Result<ReadIndexReply, Status> {
        match self.confirm_leadership().await {
            Ok(Confirmed { index, .. }) => Ok(ReadIndexReply {
                index,
                ..ReadIndexReply::default()
            }),
            Err(error @ ReadError::NotLeader { leader }) => Ok(ReadIndexReply {
                not_leader: error.to_string(),
                leader_id: leader.map_or(0, |leader| leader.0),
                ..ReadIndexReply::default()
            }),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    fn peer(&self, address: Option<&str>) -> Option<PeerClient<Channel>> {
        let channel = self.inner.dialer.channel(address?).ok()?;
        Some(
            PeerClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        )
    }

    /// Waits briefly for a leader change. Returns `false` once the deadline has passed.
    async fn wait_for_leader(&self, deadline: Instant) -> bool {
        let mut leadership = self.inner.leadership.clone();
        leadership.mark_unchanged();
        let until = deadline.min(Instant::now() + RETRY_PAUSE);
        if let Ok(Err(_)) = tokio::time::timeout_at(until, leadership.changed()).await {
            // openraft has stopped, so no change will come.
            tokio::time::sleep_until(until).await;
        }
        Instant::now() < deadline
    }
}

async fn ask<T, F, Fut>(
    client: PeerClient<Channel>,
    patience: Duration,
    call: F,
) -> Result<T, Status>
where
    F: FnOnce(PeerClient<Channel>) -> Fut,
    Fut: Future<Output = Result<tonic::Response<T>, Status>>,
{
    match tokio::time::timeout(patience, call(client)).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no answer within {} ms",
            patience.as_millis()
        ))),
    }
}
