//! The gRPC service that paired clusters call.

use std::sync::Arc;

use cluster_model::access::{Activity, AuditContext};
use cluster_model::remote::{self, ClusterIdentity, RemoteCommand, protocol};
use cluster_model::replica::protocol as replicas;
use cluster_model::{Command, DiskId, MigrationState, Name, RequestId, Sha256, worded};
use host_util::failpoint;
use proto::peer::remote_server::{Remote, RemoteServer};
use proto::peer::replica_data_server::{ReplicaData, ReplicaDataServer};
use proto::peer::{
    DigestSliceReply, DigestSliceRequest, MoveKey, PairReply, PairRequest, PrepareIncomingReply,
    PrepareIncomingRequest, ReadFileReply, ReadFileRequest, RemoteIncomingRequest, RemoteMessage,
    SourceProgressReply, SumBlocksReply, SumBlocksRequest, WritePassReply, WritePassRequest,
};
use proto::token::Secret;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::base::log::CommandError;
use crate::member::{Member, NodeHandle};
use crate::resources::certificates;
use crate::resources::net::{Caller, Credential};
use crate::tasks::agent::summary;
use crate::tasks::remote::client::exchange;
use crate::tasks::remote::{files, keys, space};
use crate::tasks::replica;

/// The largest identity that a caller without a certificate can have parsed.
const IDENTITY_BYTES_MAX: usize = 512 << 10;
/// The name of a pairing request in the audit log.
const PAIR_METHOD: &str = "RemotePair";

/// A part of a replica's pass, with room for its framing.
const PART_BYTES_MAX: usize = 9 << 20;

/// Adds the services for paired clusters.
pub(crate) fn serve(node: NodeHandle, routes: Routes) -> Routes {
    let replicas = replica::Receiver::default();
    let service = Arc::new(RemoteService { node, replicas });
    routes
        .add_service(RemoteServer::from_arc(service.clone()))
        .add_service(ReplicaDataServer::from_arc(service).max_decoding_message_size(PART_BYTES_MAX))
}

struct RemoteService {
    node: NodeHandle,
    replicas: replica::Receiver,
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

impl RemoteService {
    fn member(&self) -> Result<Arc<Member>, Status> {
        let member = self.node.member();
        member.ok_or_else(|| unavailable("this node is not in a cluster"))
    }
}

/// The calling cluster's ID. The listener has checked that it is paired.
fn cluster_of<T>(request: &Request<T>) -> Result<String, Status> {
    match request.extensions().get::<Caller>().map(|it| &it.shown) {
        Some(Credential::Remote(node)) => Ok(node.cluster.clone()),
        _ => Err(Status::unauthenticated(
            "this call is only for paired clusters",
        )),
    }
}

/// Proposes a command on a peer's behalf. The inner error is the log's rejection.
async fn propose(
    member: &Member,
    peer: &str,
    asked: Option<AuditContext>,
    command: Command,
) -> Result<Result<(), remote::Response>, Status> {
    let request = RequestId(format!("{}/{}", member.me.node, uuid::Uuid::new_v4()));
    match member
        .log
        .propose_audited(&format!("remote/{peer}"), request, asked, command)
        .await
    {
        Ok(_) => Ok(Ok(())),
        Err(CommandError::Rejected(rejection)) => {
            Ok(Err(protocol::refusal(&member.state(), &rejection)))
        }
        Err(error) => Err(unavailable(error)),
    }
}

async fn respond(
    member: &Member,
    cluster: &str,
    request: remote::Request,
) -> Result<remote::Response, Status> {
    let is_commit = matches!(request, remote::Request::Commit { .. });
    let ticket = Sha256(certificates::random().map_err(unavailable)?).to_string();
    let effect = || match &request {
        remote::Request::Replica(it) => replicas::effect(&member.state(), cluster, it),
        other => protocol::effect(&member.state(), cluster, other, &ticket),
    };
    // The guest is paused during a commit. Its entry makes the answer current, so the quorum read is skipped.
    let command = match is_commit.then(effect) {
        Some(Ok(Some(command))) => Ok(Some(command)),
        _ => {
            member.log.raft.read_index().await.map_err(unavailable)?;
            effect()
        }
    };
    if command.is_ok()
        && let Err(shortage) = space::check(member, cluster, &request).await
    {
        return Ok(remote::Response::Refused(shortage.to_string()));
    }
    let [before, after] = match request {
        remote::Request::Offer(_) => ["remote.before_prepare", "remote.after_prepare"],
        remote::Request::Commit { .. } => ["remote.before_commit", "remote.after_commit"],
        _ => ["", ""],
    };
    match command {
        Ok(None) => {}
        Ok(Some(command)) => {
            failpoint::reach(before).await.map_err(unavailable)?;
            let peer = member.state().remotes.label(cluster);
            if let Err(refusal) = propose(member, &peer, None, command).await? {
                return Ok(refusal);
            }
            failpoint::reach(after).await.map_err(unavailable)?;
        }
        Err(refusal) => return Ok(refusal),
    }
    Ok(match &request {
        remote::Request::Replica(it) => replicas::answer(&member.state(), cluster, it),
        other => protocol::answer(&member.state(), cluster, other),
    })
}

/// Pairs with a caller that has a valid token. The inner error is the refusal.
async fn accept(
    member: &Member,
    from: &str,
    request: PairRequest,
) -> Result<Result<(), String>, Status> {
    let identity = (request.identity.len() <= IDENTITY_BYTES_MAX).then_some(&request.identity);
    let identity = identity.and_then(|json| serde_json::from_slice::<ClusterIdentity>(json).ok());
    let Some((name, identity)) = Name::new(request.name).ok().zip(identity) else {
        return Ok(Err("the pairing request is invalid".into()));
    };
    let secret_hash = Sha256(Secret::from_text(&request.secret).hash());
    // Anyone can call this, so a wrong token costs neither a log entry nor a quorum read.
    let (state, now_ms) = (member.state(), member.host.clock.wall_ms());
    let is_first_use = match state.invitation(&name, &secret_hash, &identity.id, now_ms) {
        Ok(invitation) => invitation.used_by.is_none(),
        Err(rejection) => return Ok(Err(rejection.to_string())),
    };
    let peer = name.to_string();
    let command = RemoteCommand::Accept {
        name,
        secret_hash,
        identity,
    };
    // A retry changes nothing, so it gets no audit record.
    let asked = is_first_use.then(|| AuditContext {
        from: from.to_owned(),
        method: PAIR_METHOD.to_owned(),
        ..AuditContext::default()
    });
    let proposed = propose(member, &peer, asked, command.into()).await?;
    Ok(match proposed {
        Err(remote::Response::Refused(why) | remote::Response::Busy(why)) => Err(why),
        _ => Ok(()),
    })
}

crate::base::grpc_methods::unary_service! {
    impl Remote for RemoteService;
    pair(PairRequest) -> PairReply;
    exchange(RemoteMessage) -> RemoteMessage;
    remote_incoming(RemoteIncomingRequest) -> PrepareIncomingReply;
    remote_progress(MoveKey) -> SourceProgressReply;
    read_file(ReadFileRequest) -> ReadFileReply;
}

crate::base::grpc_methods::unary_service! {
    impl ReplicaData for RemoteService;
    sum(SumBlocksRequest) -> SumBlocksReply;
    write(WritePassRequest) -> WritePassReply;
    digest(DigestSliceRequest) -> DigestSliceReply;
}

impl RemoteService {
    async fn sum(
        &self,
        request: Request<SumBlocksRequest>,
    ) -> Result<Response<SumBlocksReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let reply = self.replicas.sum(member, cluster, request.into_inner());
        Ok(Response::new(reply.await?))
    }

    async fn write(
        &self,
        request: Request<WritePassRequest>,
    ) -> Result<Response<WritePassReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        self.replicas
            .write(member, cluster, request.into_inner())
            .await?;
        Ok(Response::new(WritePassReply {}))
    }

    async fn digest(
        &self,
        request: Request<DigestSliceRequest>,
    ) -> Result<Response<DigestSliceReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let reply = self.replicas.digest(member, cluster, request.into_inner());
        Ok(Response::new(reply.await?))
    }

    async fn pair(&self, request: Request<PairRequest>) -> Result<Response<PairReply>, Status> {
        let member = self.member()?;
        let mut reply = PairReply::default();
        let caller = request.extensions().get::<Caller>();
        let from = caller.map(|it| it.from.clone()).unwrap_or_default();
        match accept(&member, &from, request.into_inner()).await? {
            Ok(()) => {
                let state = member.state();
                member.keeper.believe(&state).map_err(unavailable)?;
                let identity = serde_json::to_vec(&protocol::own_identity(&state));
                reply.identity = identity.map_err(unavailable)?;
            }
            Err(why) => {
                self.node.record(Activity {
                    actor: "nobody".to_owned(),
                    from,
                    method: PAIR_METHOD.to_owned(),
                    refused: why.clone(),
                    ..Activity::default()
                });
                reply.refused = why;
            }
        }
        Ok(Response::new(reply))
    }

    async fn exchange(
        &self,
        request: Request<RemoteMessage>,
    ) -> Result<Response<RemoteMessage>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let response = match serde_json::from_slice(&request.get_ref().json) {
            Ok(request) => respond(&member, &cluster, request).await?,
            Err(_) => remote::Response::Refused(
                "it cannot read the request, and probably runs an older release; upgrade it first"
                    .into(),
            ),
        };
        let leader = member.log.raft.leadership().borrow().address.clone();
        Ok(Response::new(RemoteMessage {
            json: serde_json::to_vec(&response).map_err(unavailable)?,
            leader: leader.unwrap_or_default(),
        }))
    }

    async fn remote_incoming(
        &self,
        request: Request<RemoteIncomingRequest>,
    ) -> Result<Response<PrepareIncomingReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let (request, state) = (request.into_inner(), member.state());
        let key = keys::from_wire(request.key);
        let Some((migration, _)) = state.remotes.import(&cluster, key) else {
            // Without a receipt, this node has yet to apply the import.
            let has_ended = state
                .remotes
                .peer(&cluster)
                .is_some_and(|(_, it)| it.receipt(key).is_some());
            return Ok(Response::new(PrepareIncomingReply {
                refused: if has_ended { "the move has ended" } else { "" }.into(),
                ..PrepareIncomingReply::default()
            }));
        };
        // The source may abort on this answer before it hears the cause in another way.
        if let Some(MigrationState::Aborted { reason, .. }) =
            state.migrations.get(&migration).map(|it| &it.state)
        {
            return Ok(Response::new(PrepareIncomingReply {
                refused: worded(reason),
                ..PrepareIncomingReply::default()
            }));
        }
        let request = PrepareIncomingRequest {
            migration_id: migration.0,
            from_node: cluster_model::NodeId::REMOTE.0,
            source_fingerprint: request.source_fingerprint,
        };
        let reply =
            crate::api::peer_service::incoming(&member.me, &state, &member.host.monitors, request)
                .await;
        if reply.ready {
            // The first request finds the source's leader and the second connects to it, so the commit needs one round trip.
            host_util::spawn(async move {
                for _ in 0..2 {
                    let _ =
                        exchange(&member.dialer, &state, &cluster, &remote::Request::Status).await;
                }
            });
        }
        Ok(Response::new(reply))
    }

    async fn remote_progress(
        &self,
        request: Request<MoveKey>,
    ) -> Result<Response<SourceProgressReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let key = keys::from_wire(Some(request.into_inner()));
        if member.state().migration_to(&cluster, key).is_none() {
            return Err(Status::not_found("there is no such move"));
        }
        let progress = summary::of_source(
            &member.log,
            &member.host.monitors,
            &member.measured,
            key.migration,
        )
        .await;
        let progress = progress.and_then(|progress| serde_json::to_vec(&progress).ok());
        Ok(Response::new(SourceProgressReply {
            progress: progress.unwrap_or_default(),
        }))
    }

    async fn read_file(
        &self,
        request: Request<ReadFileRequest>,
    ) -> Result<Response<ReadFileReply>, Status> {
        let (member, cluster) = (self.member()?, cluster_of(&request)?);
        let request = request.into_inner();
        let file = (keys::from_wire(request.key), DiskId(request.file_id));
        let reply = files::read(&member.log, &member.host, &cluster, file, request.offset);
        Ok(Response::new(reply.await?))
    }
}
