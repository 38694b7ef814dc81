//! Keeps each node's history on two other nodes, its *mirrors*.
//!
//! A source forwards its new points at once. In addition, every node regularly compares what it holds with the other
//! replicas, and sends the tracks that differ. That fills a node that was away, is new or has lost its disk.

use std::time::Duration;

use cluster_model::{ClusterState, Liveness, NodeId, NodeRole};
use futures::future::join_all;
use proto::peer::history_copies_client::HistoryCopiesClient;
use proto::peer::history_copies_server::{HistoryCopies, HistoryCopiesServer};
use proto::peer::{
    CompareTracksReply, CompareTracksRequest, ReadTracksReply, ReadTracksRequest, StoreTracksReply,
    StoreTracksRequest,
};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::track::{Key, Tracks};
use super::{History, codec, now_s};
use crate::member::{Member, NodeHandle};

/// With the source, this makes three copies, so that two remain while a node is being replaced.
const MIRRORS: usize = 2;
const REPAIR_INTERVAL: Duration = Duration::from_secs(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The nodes that follow `source` in the order of IDs, wrapping around, and can hold a copy.
fn mirrors(candidates: impl Iterator<Item = NodeId>, source: NodeId) -> Vec<NodeId> {
    let mut others: Vec<NodeId> = candidates.filter(|id| *id != source).collect();
    others.sort_unstable_by_key(|id| id.0.wrapping_sub(source.0));
    others.truncate(MIRRORS);
    others
}

/// The available nodes that should hold a source's history. A witness holds only its own.
fn replicas(state: &ClusterState, source: NodeId) -> Vec<NodeId> {
    let nodes = state.nodes.values();
    let present = nodes.filter(|it| matches!(it.liveness, Liveness::Up | Liveness::Quarantined));
    let present: Vec<_> = present.map(|it| (it.id, it.role)).collect();
    let candidates = present.iter().filter(|it| it.1 != NodeRole::Witness);
    let mut replicas = mirrors(candidates.map(|it| it.0), source);
    replicas.extend(present.iter().map(|it| it.0).find(|id| *id == source));
    replicas
}

pub(super) fn client(
    member: &Member,
    node: NodeId,
) -> Result<HistoryCopiesClient<Channel>, Status> {
    let state = member.state();
    let channel = (state.nodes.get(&node)).and_then(|it| member.dialer.channel(&it.address).ok());
    let channel = channel.ok_or_else(|| Status::unavailable("the node has no usable address"))?;
    Ok(HistoryCopiesClient::new(channel))
}

async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let reply = tokio::time::timeout(CALL_TIMEOUT, call).await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("the node did not answer"))?;
    Ok(reply?.into_inner())
}

async fn send(member: &Member, to: NodeId, source: NodeId, tracks: Vec<u8>) -> Result<(), Status> {
    let (mut client, source) = (client(member, to)?, source.0);
    in_time(client.store_tracks(StoreTracksRequest { source, tracks })).await?;
    Ok(())
}

/// Sends this node's new points to its mirrors.
pub(super) async fn forward(member: &Member, mut samples: mpsc::Receiver<Tracks>) {
    let me = member.me.node;
    while let Some(tracks) = samples.recv().await {
        let mut bytes = Vec::new();
        for (key, points) in &tracks {
            codec::encode(*key, points, &mut bytes);
        }
        let mut mirrors = replicas(&member.state(), me);
        mirrors.retain(|it| *it != me);
        // The next repair makes up for a failure.
        join_all(
            mirrors
                .into_iter()
                .map(|to| send(member, to, me, bytes.clone())),
        )
        .await;
    }
}

/// Completes the other replicas' copies, and hands over the tracks that this node no longer has to keep.
pub(super) async fn repair(member: &Member, history: &History) {
    let me = member.me.node;
    loop {
        tokio::time::sleep(REPAIR_INTERVAL).await;
        let sources = history.lock().sources();
        for source in sources {
            let replicas = replicas(&member.state(), source);
            let hands_over = source != me && !replicas.is_empty() && !replicas.contains(&me);
            let mut is_complete = true;
            for to in replicas.into_iter().filter(|it| *it != me) {
                if let Err(status) = complete(member, history, (source, to), hands_over).await {
                    // A node of an older release does not have these calls.
                    tracing::debug!(%status, %to, "cannot copy the usage history");
                    is_complete = false;
                }
            }
            if hands_over && is_complete {
                history.lock().retain(|key| key.source != source);
            }
        }
    }
}

/// Sends the tracks of `source` in which `to` differs, or `all` of them.
async fn complete(
    member: &Member,
    history: &History,
    (source, to): (NodeId, NodeId),
    all: bool,
) -> Result<(), Status> {
    let now_s = now_s(&member.host.clock);
    let digests = history.with(move |store| store.digests(source, now_s));
    let digests = digests.await.ok_or_else(stopping)?;
    let request = CompareTracksRequest {
        source: source.0,
        now_s,
        digests: digests.keys().copied().collect(),
    };
    let mut client = client(member, to)?;
    let unknown = in_time(client.compare_tracks(request)).await?.unknown;
    let mut keys: Vec<Key> = if all {
        history.lock().keys()
    } else {
        Vec::from_iter(unknown.iter().filter_map(|it| digests.get(it).copied()))
    };
    keys.retain(|key| key.source == source);
    while !keys.is_empty() {
        let batch = history.lock().next_batch(&mut keys);
        send(member, to, source, batch).await?;
    }
    Ok(())
}

fn stopping() -> Status {
    Status::unavailable("the daemon is stopping")
}

/// The service for other nodes. The listener admits only members of the cluster.
pub(crate) fn service(node: NodeHandle, history: History) -> HistoryCopiesServer<CopiesService> {
    HistoryCopiesServer::new(CopiesService { node, history })
}

pub(crate) struct CopiesService {
    node: NodeHandle,
    history: History,
}

impl CopiesService {
    /// Refuses tracks that this node would not keep, so that the sender does not drop its own copy.
    fn accept(&self, source: u64) -> Result<NodeId, Status> {
        let (source, me) = (NodeId(source), self.node.member().map(|it| it.me.node));
        if !me.is_some_and(|me| replicas(&self.node.state(), source).contains(&me)) {
            return Err(Status::failed_precondition(
                "this node does not keep that history",
            ));
        }
        if self.history.lock().is_full() {
            return Err(Status::resource_exhausted("this node's history is full"));
        }
        Ok(source)
    }
}

crate::base::grpc_methods::unary_service! {
    impl HistoryCopies for CopiesService;
    store_tracks(StoreTracksRequest) -> StoreTracksReply;
    compare_tracks(CompareTracksRequest) -> CompareTracksReply;
    read_tracks(ReadTracksRequest) -> ReadTracksReply;
}

impl CopiesService {
    async fn store_tracks(
        &self,
        request: Request<StoreTracksRequest>,
    ) -> Result<Response<StoreTracksReply>, Status> {
        let source = self.accept(request.get_ref().source)?;
        let tracks = codec::decode(&request.get_ref().tracks)
            .filter(|tracks| tracks.iter().all(|(key, _)| key.source == source))
            .ok_or_else(|| Status::invalid_argument("the tracks are malformed"))?;
        let now_s = now_s(self.node.clock());
        let merging = self.history.with(move |store| store.merge(tracks, now_s));
        merging.await.ok_or_else(stopping)?;
        Ok(Response::new(StoreTracksReply {}))
    }

    async fn compare_tracks(
        &self,
        request: Request<CompareTracksRequest>,
    ) -> Result<Response<CompareTracksReply>, Status> {
        let request = request.into_inner();
        let (source, now_s) = (self.accept(request.source)?, request.now_s);
        let own = self.history.with(move |store| store.digests(source, now_s));
        let own = own.await.ok_or_else(stopping)?;
        let mut unknown = request.digests;
        unknown.retain(|digest| !own.contains_key(digest));
        Ok(Response::new(CompareTracksReply { unknown }))
    }

    async fn read_tracks(
        &self,
        request: Request<ReadTracksRequest>,
    ) -> Result<Response<ReadTracksReply>, Status> {
        let request = request.into_inner();
        let (subject, tier) = codec::subject_of(request.kind, request.id)
            .zip(codec::tier_of(request.tier))
            .ok_or_else(|| Status::invalid_argument("the subject or the tier is unknown"))?;
        let found = self.history.lock().read(subject, tier, request.after_s);
        let mut tracks = Vec::new();
        for (key, points) in &found {
            codec::encode(*key, points, &mut tracks);
        }
        Ok(Response::new(ReadTracksReply { tracks }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_two_nodes_are_the_mirrors() {
        let of = |nodes: &[u64], source| {
            let found = mirrors(nodes.iter().copied().map(NodeId), NodeId(source));
            Vec::from_iter(found.into_iter().map(|it| it.0))
        };
        assert_eq!(of(&[1, 4, 7, 9], 1), [4, 7]);
        assert_eq!(of(&[1, 4, 7, 9], 7), [9, 1]);
        assert_eq!(of(&[1, 4, 9], 7), [9, 1]);
        assert_eq!(of(&[1, 4], 4), [1]);
        assert!(of(&[1], 1).is_empty());
    }
}
