//! The sending half of Raft between nodes: openraft's requests over tonic.
//!
//! Each peer has three connections: one for the log, one for heartbeats and votes (a full pipe must not
//! look like a dead leader), one for snapshots.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::NodeId;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use host_util::lock::MutexExt;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use proto::peer::RaftMessage;
use proto::peer::raft_client::RaftClient;
use tokio::sync::{Notify, oneshot};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::dial::Dial;
use super::piggyback::{CommitPiggyback, LogEnd};
use super::snapshot::SnapshotData;
use super::state::Snapshot;
use super::types::{Member, TypeConfig, Vote};
use super::wire::{self, AppendRequest, VoteMessage};
use crate::MESSAGE_BYTES_MAX;

/// An append or a heartbeat fails after one to two of these without a reply. That tolerates disk stalls.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that refuses an append stream is tried again after this.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);

type RpcError = RPCError<TypeConfig>;
type RpcResult<T> = Result<T, RpcError>;

/// Creates clients for openraft.
pub(super) struct Network {
    pub dialer: Arc<dyn Dial>,
    pub log_end: LogEnd,
}

impl Network {
    fn client(&self, target: u64, node: &Member) -> Client {
        Client {
            target,
            member_address: node.address.clone(),
            dialer: self.dialer.clone(),
            unreachable: AtomicBool::new(false),
            connected: Mutex::new(None),
            log_end: self.log_end.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node)
    }
}

/// A client for one peer, with one connection at a time.
///
/// A peer's address is in two places: the replicated node list, which a moved node updates itself, and Raft's
/// membership, which follows. Either may be stale, because a node that has just started has not applied its whole log.
/// The client therefore switches between them on failure. Otherwise a moved voter would be unreachable until a
/// membership change that may need its vote.
pub(super) struct Client {
    target: u64,
    /// The peer's address in Raft's membership.
    member_address: String,
    dialer: Arc<dyn Dial>,
    /// The last request reached no node, or the wrong one.
    unreachable: AtomicBool,
    /// The address connected to, and the connection.
    connected: Mutex<Option<(String, RaftClient<Channel>)>>,
    log_end: LogEnd,
}

impl Client {
    fn client(&self) -> RpcResult<RaftClient<Channel>> {
        let logged = self.dialer.address_of(NodeId(self.target));
        let mut connected = self.connected.locked();
        let current_address = connected.as_ref().map(|(address, _)| address.as_str());
        let address = next_address(
            current_address,
            logged.as_deref(),
            &self.member_address,
            self.unreachable.swap(false, Ordering::Relaxed),
        );
        if let Some((at, client)) = &*connected
            && at == address
        {
            return Ok(client.clone());
        }
        let channel = self
            .dialer
            .dedicated(address)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        *connected = Some((address.to_owned(), client.clone()));
        Ok(client)
    }

    /// Sends one request and waits for its answer for as long as openraft allows.
    async fn ask<F, Fut>(
        &self,
        option: &RPCOption,
        request: RpcResult<RaftMessage>,
        call: F,
    ) -> RpcResult<Vec<u8>>
    where
        F: FnOnce(RaftClient<Channel>, RaftMessage) -> Fut,
        Fut: Future<Output = Result<tonic::Response<RaftMessage>, Status>>,
    {
        let answered =
            tokio::time::timeout(option.soft_ttl(), call(self.client()?, request?)).await;
        match answered {
            Ok(Ok(answer)) => Ok(answer.into_inner().payload),
            Ok(Err(status)) => Err(self.refused(&status)),
            Err(_) => Err(self.silent(option.soft_ttl())),
        }
    }

    async fn ask_vote(
        &self,
        kind: u8,
        rpc: VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let request = wire::json_request(self.target, kind, &VoteMessage::new(rpc)).map_err(broken);
        let answer = self
            .ask(option, request, |mut client, request| async move {
                client.vote(request).await
            })
            .await?;
        wire::from_json(&answer).map_err(broken)
    }

    fn refused(&self, status: &Status) -> RpcError {
        let text = format!("node-{}: {}", self.target, status.message());
        match status.code() {
            // The peer is absent or is another node, so an immediate retry is useless.
            Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented | Code::Unknown => {
                self.unreachable.store(true, Ordering::Relaxed);
                RPCError::Unreachable(Unreachable::from_string(text))
            }
            _ => RPCError::Network(NetworkError::from_string(text)),
        }
    }

    fn silent(&self, after: Duration) -> RpcError {
        self.unreachable.store(true, Ordering::Relaxed);
        RPCError::Unreachable(Unreachable::from_string(format!(
            "node-{} did not answer within {} ms",
            self.target,
            after.as_millis()
        )))
    }
}

/// Selects the peer's address: the node list's at first, and the other one after each failure.
fn next_address<'a>(
    current_address: Option<&str>,
    logged: Option<&'a str>,
    member: &'a str,
    unreachable: bool,
) -> &'a str {
    let logged = logged.unwrap_or(member);
    match current_address {
        Some(current_address) if unreachable && current_address == logged => member,
        Some(current_address) if !unreachable && current_address == member => member,
        _ => logged,
    }
}

fn broken(error: super::codec::DecodeError) -> RpcError {
    RPCError::Network(NetworkError::new(&error))
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let mut client = self.client()?;
            let target = self.target;
            let sent = Arc::new(AtomicU64::new(0));
            let counter = sent.clone();
            // The connection would keep polling the requests after their answers are abandoned.
            let (open, abandoned) = oneshot::channel();
            let input = CommitPiggyback::new(input, self.log_end.clone()).take_until(abandoned);
            let requests = tokio_stream::StreamExt::map_while(input, move |request| {
                counter.fetch_add(1, Ordering::Relaxed);
                wire::append_request(target, &request)
                    .inspect_err(
                        |error| tracing::error!(%error, "cannot encode a Raft entry for sending"),
                    )
                    .ok()
            });
            // The setup is bounded by the connect timeout and by this one.
            let opened = tokio::time::timeout(
                option.soft_ttl().max(APPEND_TIMEOUT),
                client.append(requests),
            );
            let answers = match opened.await {
                Ok(Ok(answers)) => answers.into_inner(),
                Ok(Err(status)) => {
                    // Delay the error, so that openraft's retries do not flood the peer.
                    tokio::time::sleep(REFUSED_PAUSE).await;
                    return Err(self.refused(&status));
                }
                Err(_) => return Err(self.silent(APPEND_TIMEOUT)),
            };
            let state = Some(Answers {
                answers,
                sent,
                received: 0,
                _open: open,
            });
            let this = &*self;
            let stream: BoxStream<'s, _> =
                Box::pin(futures::stream::unfold(state, move |state| async move {
                    let mut state = state?;
                    let answer = state.next(this).await?;
                    let continues = matches!(answer, Ok(Ok(_)));
                    Some((answer, continues.then_some(state)))
                }));
            Ok(stream)
        })
    }
}

/// The answers of one append stream, and how many are due.
struct Answers {
    answers: Streaming<RaftMessage>,
    sent: Arc<AtomicU64>,
    received: u64,
    /// Dropping it ends the request stream.
    _open: oneshot::Sender<()>,
}

impl Answers {
    async fn next(&mut self, client: &Client) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        loop {
            // An idle stream may be silent forever; one that owes an answer may not.
            let owed = self.sent.load(Ordering::Relaxed) > self.received;
            match tokio::time::timeout(APPEND_TIMEOUT, self.answers.message()).await {
                Ok(Ok(Some(answer))) => {
                    self.received += 1;
                    let answer = wire::parse_append_answer(&answer.payload).map_err(broken);
                    return Some(answer.map(|answer| answer.map_err(Into::into)));
                }
                Ok(Ok(None)) => return None,
                Ok(Err(status)) => return Some(Err(client.refused(&status))),
                Err(_) if owed => return Some(Err(client.silent(APPEND_TIMEOUT))),
                Err(_) => {}
            }
        }
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ask_vote(0, rpc, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ask_vote(1, rpc, &option).await
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let bytes = snapshot.snapshot.0;
        let head = wire::SnapshotHead {
            vote,
            meta: snapshot.meta,
            bytes: bytes.len() as u64,
        };
        let head = wire::json_request(self.target, 0, &head).map_err(broken)?;
        let chunk_bytes = option
            .snapshot_chunk_size()
            .unwrap_or(MESSAGE_BYTES_MAX / 2)
            .clamp(4096, MESSAGE_BYTES_MAX / 2);
        let chunks = futures::stream::unfold(bytes, move |mut rest| async move {
            if rest.is_empty() {
                return None;
            }
            let chunk = rest.split_to(rest.len().min(chunk_bytes));
            Some((
                RaftMessage {
                    payload: chunk.to_vec(),
                },
                rest,
            ))
        });
        // Flow control takes a chunk only when the follower has received earlier ones.
        let progress = Arc::new(Notify::new());
        let taken = progress.clone();
        let chunks = chunks.map(move |chunk| {
            taken.notify_one();
            chunk
        });
        let messages = futures::stream::once(async move { head }).chain(chunks);
        let mut client = self.client()?;
        let sending = pin!(unless_stalled(
            option.soft_ttl(),
            &progress,
            client.snapshot(messages)
        ));
        let cancel = pin!(cancel);
        match futures::future::select(sending, cancel).await {
            futures::future::Either::Left((Some(Ok(answer)), _)) => {
                Ok(wire::from_json(&answer.into_inner().payload).map_err(broken)?)
            }
            futures::future::Either::Left((Some(Err(status)), _)) => {
                Err(self.refused(&status).into())
            }
            futures::future::Either::Left((None, _)) => Err(self.silent(option.soft_ttl()).into()),
            futures::future::Either::Right((closed, _)) => Err(closed.into()),
        }
    }
}

/// Waits for `work`. Returns `None` once `limit` has passed without progress.
async fn unless_stalled<F: Future>(
    limit: Duration,
    progress: &Notify,
    work: F,
) -> Option<F::Output> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return Some(result),
            notified = tokio::time::timeout(limit, progress.notified()) => notified.ok()?,
        }
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = wire::json_request(self.target, 0, &request).map_err(broken);
        let answer = self
            .ask(&option, request, |mut client, request| async move {
                client.transfer_leader(request).await
            })
            .await?;
        wire::from_json(&answer).map_err(broken)
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        // Use the configured backoff.
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Notify, next_address, unless_stalled};

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_snapshot_times_out() {
        for (chunk_s, expected) in [(9, Some(())), (11, None)] {
            let progress = Notify::new();
            let transfer = async {
                for _ in 0..100 {
                    tokio::time::sleep(Duration::from_secs(chunk_s)).await;
                    progress.notify_one();
                }
            };
            let result = unless_stalled(Duration::from_secs(10), &progress, transfer).await;
            assert_eq!(result, expected);
        }
    }

    #[test]
    fn failure_switches_to_the_other_address() {
        let look =
            |current_address, silent| next_address(current_address, Some("new"), "old", silent);
        assert_eq!(look(None, false), "new");
        assert_eq!(look(Some("old"), true), "new");
        assert_eq!(look(Some("new"), true), "old");
        // A working address is kept.
        assert_eq!(look(Some("old"), false), "old");
        assert_eq!(look(Some("new"), false), "new");
        // The peer has moved again, or is not in the node list yet.
        assert_eq!(look(Some("older"), false), "new");
        assert_eq!(next_address(Some("old"), None, "old", true), "old");
    }
}
