//! The gRPC service that other nodes call.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::access::Sha256;
use cluster_model::ceph::CephRequest;
use cluster_model::{ClusterState, Envelope, MigrationId, NodeId, VmId, VolumeId};
use proto::peer::peer_server::{Peer, PeerServer};
use proto::peer::{
    AccountKeyReply, AccountKeyRequest, AnnounceReply, AnnounceRequest, HeartbeatReply,
    HeartbeatRequest, HostFactsReply, HostFactsRequest, IssuingKeyReply, IssuingKeyRequest,
    JoinCheckReply, JoinCheckRequest, JoinReply, JoinRequest, LetThroughReply, LetThroughRequest,
    LinkTestReply, LinkTestRequest, LogEndReply, LogEndRequest, MeasureVolumeReply,
    MeasureVolumeRequest, ObservedReply, ObservedRequest, PingReply, PingRequest,
    PrepareIncomingReply, PrepareIncomingRequest, ProposeReply, ProposeRequest, ReadIndexReply,
    ReadIndexRequest, RelayCephReply, RelayCephRequest, RenewReply, RenewRequest, ShareLoadReply,
    ShareLoadRequest, SourceProgressReply, SourceProgressRequest, StorageHeartbeatReply,
    StorageHeartbeatRequest,
};
use tonic::{Request, Response, Status};

use crate::base::identity::Identity;
use crate::member::{Member, NodeHandle};
use crate::resources::host::monitors::{MonitorError, Monitors};
use crate::resources::host::networks::addresses_on;
use crate::resources::host::{accounts, storage_paths};
use crate::resources::lease::{announcement, leader};
use crate::resources::net::{Caller, Credential, MESSAGE_BYTES_MAX};
use crate::resources::{check, trust};
use crate::tasks::agent::summary;
use crate::tasks::{load, remote};

/// A working leader confirms its quorum within this time.
const LED_WITHIN: Duration = Duration::from_secs(2);

/// The service, for the routes of [`crate::resources::net::serve`].
pub fn service(node: NodeHandle) -> PeerServer<PeerService> {
    PeerServer::new(PeerService { node })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[derive(Debug)]
pub struct PeerService {
    node: NodeHandle,
}

impl PeerService {
    fn member(&self) -> Result<Arc<Member>, Status> {
        self.node.member().ok_or_else(|| {
            Status::unavailable("this node is not in a cluster yet; try: clusterctl node add")
        })
    }
}

/// Returns the caller that the listener attached to the request.
fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    request
        .extensions()
        .get::<Caller>()
        .cloned()
        .ok_or_else(|| Status::unauthenticated("cannot identify the caller"))
}

/// Checks that the caller's certificate matches the node ID in its request.
fn node_of<T>(request: &Request<T>, says: u64) -> Result<NodeId, Status> {
    match caller(request)?.shown {
        Credential::Node(identity) if identity.node.0 == says => Ok(identity.node),
        Credential::Node(identity) => {
            tracing::warn!(node = %identity.node, says, "a node sent a request on behalf of another node");
            Err(Status::permission_denied(format!(
                "{} cannot act on behalf of {}",
                identity.node,
                NodeId(says)
            )))
        }
        Credential::Local { .. }
        | Credential::Foreign(_)
        | Credential::Remote(_)
        | Credential::Nothing => Err(Status::unauthenticated(
            "a node certificate is required to act as a node",
        )),
    }
}

crate::base::grpc_methods::unary_service! {
    impl Peer for PeerService;
    heartbeat(HeartbeatRequest) -> HeartbeatReply;
    propose(ProposeRequest) -> ProposeReply;
    read_index(ReadIndexRequest) -> ReadIndexReply;
    prepare_incoming(PrepareIncomingRequest) -> PrepareIncomingReply;
    source_progress(SourceProgressRequest) -> SourceProgressReply;
    join(JoinRequest) -> JoinReply;
    join_check(JoinCheckRequest) -> JoinCheckReply;
    host_facts(HostFactsRequest) -> HostFactsReply;
    announce(AnnounceRequest) -> AnnounceReply;
    log_end(LogEndRequest) -> LogEndReply;
    let_through(LetThroughRequest) -> LetThroughReply;
    renew(RenewRequest) -> RenewReply;
    issuing_key(IssuingKeyRequest) -> IssuingKeyReply;
    account_key(AccountKeyRequest) -> AccountKeyReply;
    ping(PingRequest) -> PingReply;
    share_load(ShareLoadRequest) -> ShareLoadReply;
    link_test(LinkTestRequest) -> LinkTestReply;
    measure_volume(MeasureVolumeRequest) -> MeasureVolumeReply;
    storage_heartbeat(StorageHeartbeatRequest) -> StorageHeartbeatReply;
    relay_ceph(RelayCephRequest) -> RelayCephReply;
    observed(ObservedRequest) -> ObservedReply;
}

impl PeerService {
    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        let member = self.member()?;
        node_of(&request, request.get_ref().node_id)?;
        Ok(Response::new(
            leader::answer(
                &member.log,
                &member.leader,
                &member.host.clock,
                request.into_inner(),
            )
            .await,
        ))
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeReply>, Status> {
        let member = self.member()?;
        let from = node_of(&request, request.get_ref().from_node)?;
        let request = request.into_inner();
        may_propose(&member.state(), member.host.clock.wall_ms(), from, &request)?;
        let reply = member.log.raft.serve_propose(request).await?;
        Ok(Response::new(reply))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexReply>, Status> {
        let member = self.member()?;
        let reply = member
            .log
            .raft
            .serve_read_index(request.into_inner())
            .await?;
        Ok(Response::new(reply))
    }

    async fn prepare_incoming(
        &self,
        request: Request<PrepareIncomingRequest>,
    ) -> Result<Response<PrepareIncomingReply>, Status> {
        let member = self.member()?;
        node_of(&request, request.get_ref().from_node)?;
        let reply = incoming(
            &member.me,
            &member.state(),
            &member.host.monitors,
            request.into_inner(),
        )
        .await;
        Ok(Response::new(reply))
    }

    async fn source_progress(
        &self,
        request: Request<SourceProgressRequest>,
    ) -> Result<Response<SourceProgressReply>, Status> {
        let member = self.member()?;
        let migration = MigrationId(request.into_inner().migration_id);
        let progress = summary::of_source(
            &member.log,
            &member.host.monitors,
            &member.measured,
            migration,
        )
        .await
        .map(|progress| serde_json::to_vec(&progress).unwrap_or_default())
        .unwrap_or_default();
        Ok(Response::new(SourceProgressReply { progress }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let member = self.member()?;
        let from = caller(&request)?.from;
        let reply = trust::answer_join(
            &member.log,
            &member.keeper,
            &member.host.clock,
            request.into_inner(),
            &from,
        )
        .await;
        Ok(Response::new(reply))
    }

    async fn join_check(
        &self,
        request: Request<JoinCheckRequest>,
    ) -> Result<Response<JoinCheckReply>, Status> {
        let member = self.member()?;
        let from = caller(&request)?.from;
        let reply = check::answer::answer_join_check(
            &member.state(),
            &member.me.config,
            &member.host.clock,
            request.into_inner(),
            &from,
        )
        .await;
        Ok(Response::new(reply))
    }

    async fn host_facts(
        &self,
        request: Request<HostFactsRequest>,
    ) -> Result<Response<HostFactsReply>, Status> {
        let member = self.member()?;
        let config = &member.me.config;
        let bridges = check::bridges::describe(config, &request.into_inner().bridges).await;
        Ok(Response::new(HostFactsReply {
            bridges: bridges.unwrap_or_default(),
            ..check::node::host_facts(config, &member.host.clock).await
        }))
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceReply>, Status> {
        let member = self.member()?;
        let from = node_of(&request, request.get_ref().node_id)?;
        let address = request.into_inner().address;
        announcement::answer(&member.log, &member.keeper, from, address).map(Response::new)
    }

    async fn log_end(
        &self,
        _request: Request<LogEndRequest>,
    ) -> Result<Response<LogEndReply>, Status> {
        let member = self.member()?;
        let raft = &member.log.raft;
        let end = raft.log_end();
        // A follower remembers its leader long after that has failed. Only a quorum read proves that there is one.
        let led = tokio::time::timeout(LED_WITHIN, raft.read_index()).await;
        let leader = raft.leader().filter(|_| matches!(led, Ok(Ok(_))));
        Ok(Response::new(LogEndReply {
            term: end.term,
            index: end.index,
            leader_id: leader.map_or(0, |leader| leader.0),
        }))
    }

    async fn let_through(
        &self,
        request: Request<LetThroughRequest>,
    ) -> Result<Response<LetThroughReply>, Status> {
        let member = self.member()?;
        if !matches!(caller(&request)?.shown, Credential::Node(_)) {
            return Err(Status::unauthenticated(
                "only cluster nodes may redirect storage I/O through a node",
            ));
        }
        let (me, config) = (member.me.node, &member.me.config);
        let offer = storage_paths::let_through(me, config, &member.state(), &member.host).await;
        let offer = offer.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(offer))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewReply>, Status> {
        let member = self.member()?;
        Ok(Response::new(trust::answer_renew(
            &member.keeper,
            &member.state(),
            member.host.clock.wall_ms(),
            request.get_ref(),
        )))
    }

    async fn issuing_key(
        &self,
        request: Request<IssuingKeyRequest>,
    ) -> Result<Response<IssuingKeyReply>, Status> {
        let member = self.member()?;
        let caller = caller(&request)?;
        Ok(Response::new(trust::answer_issuing_key(
            &member.keeper,
            &member.state(),
            request.get_ref(),
            &caller,
        )))
    }

    async fn account_key(
        &self,
        request: Request<AccountKeyRequest>,
    ) -> Result<Response<AccountKeyReply>, Status> {
        let member = self.member()?;
        let (state, volume) = (member.state(), VolumeId(request.get_ref().volume));
        let account = match caller(&request)?.shown {
            Credential::Node(identity) if volume.0 == 0 => {
                accounts::for_sign_in(&state, identity.node)
                    .chain(accounts::for_backups(&state, identity.node))
                    .find(|it| it.key == request.get_ref().key)
            }
            Credential::Node(identity) => accounts::for_node(&state, identity.node, volume),
            _ => None,
        };
        let account = account
            .ok_or_else(|| Status::permission_denied("the caller does not need that key"))?;
        let key = member.keeper.account_key(account);
        let key = key.ok_or_else(|| Status::not_found("this node lacks the key too"))?;
        Ok(Response::new(AccountKeyReply { key: key.to_vec() }))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        Ok(Response::new(if request.get_ref().with_ports {
            check::links::migration_ports(self.node.config(), &self.node.state())
        } else {
            PingReply::default()
        }))
    }

    async fn share_load(
        &self,
        request: Request<ShareLoadRequest>,
    ) -> Result<Response<ShareLoadReply>, Status> {
        let member = self.member()?;
        node_of(&request, request.get_ref().node_id)?;
        load::sharing::answer(&member, request.get_ref()).map(Response::new)
    }

    async fn link_test(
        &self,
        _: Request<LinkTestRequest>,
    ) -> Result<Response<LinkTestReply>, Status> {
        Ok(Response::new(LinkTestReply {}))
    }

    async fn measure_volume(
        &self,
        request: Request<MeasureVolumeRequest>,
    ) -> Result<Response<MeasureVolumeReply>, Status> {
        let member = self.member()?;
        if !matches!(caller(&request)?.shown, Credential::Node(_)) {
            return Err(Status::permission_denied(
                "only a node may measure a volume",
            ));
        }
        let reply = remote::space::measure_here(&member, request.get_ref()).await;
        Ok(Response::new(reply))
    }

    async fn storage_heartbeat(
        &self,
        request: Request<StorageHeartbeatRequest>,
    ) -> Result<Response<StorageHeartbeatReply>, Status> {
        let member = self.member()?;
        let StorageHeartbeatRequest { volume, node_id } = *request.get_ref();
        let state = member.state();
        let is_voter = matches!(caller(&request)?.shown, Credential::Node(it) if state.voters.contains(&it.node));
        if !is_voter {
            return Err(Status::permission_denied(
                "only a voter may read heartbeats",
            ));
        }
        let volume = (state.volumes.get(&VolumeId(volume)))
            .filter(|it| it.takes_heartbeats() && it.reaches(member.me.node))
            .ok_or_else(|| Status::not_found("this node does not use that volume"))?;
        let read = member
            .host
            .broker
            .read_heartbeat(&state, volume, NodeId(node_id))
            .await;
        let heartbeat = read.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(StorageHeartbeatReply {
            heartbeat: heartbeat.unwrap_or_default(),
        }))
    }

    async fn relay_ceph(
        &self,
        request: Request<RelayCephRequest>,
    ) -> Result<Response<RelayCephReply>, Status> {
        let member = self.member()?;
        let state = member.state();
        let asked: CephRequest = cluster_model::json::decode(&request.get_ref().request)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let from = match caller(&request)?.shown {
            Credential::Node(identity) => state.nodes.get(&identity.node),
            _ => None,
        };
        let only_reads = matches!(asked, CephRequest::Report | CephRequest::MayStop { .. });
        if !from.is_some_and(|it| only_reads || it.role.may_lead()) {
            return Err(Status::permission_denied(
                "the caller may not send that request to Ceph",
            ));
        }
        let volume = (state.volumes.get(&VolumeId(request.get_ref().volume)))
            .filter(|it| accounts::for_node(&state, member.me.node, it.id).is_some())
            .ok_or_else(|| Status::not_found("this node does not use that volume"))?;
        let answer = member.host.broker.ask_ceph(&volume.url, &asked).await;
        let answer = cluster_model::json::encode(&answer)
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(RelayCephReply { answer }))
    }

    async fn observed(
        &self,
        request: Request<ObservedRequest>,
    ) -> Result<Response<ObservedReply>, Status> {
        let member = self.member()?;
        let leadership = member.log.raft.leadership().borrow().clone();
        let reply = if leadership.is_me {
            let (request, clock) = (request.into_inner(), &member.host.clock);
            let observed = if request.for_plans {
                serde_json::to_vec(&member.leader.observed(
                    &member.state(),
                    clock,
                    !request.filtered,
                ))
            } else {
                let vms = request
                    .filtered
                    .then(|| request.vms.into_iter().map(VmId).collect());
                serde_json::to_vec(
                    &*member
                        .leader
                        .detailed_reports(clock.boottime_ns(), vms.as_ref()),
                )
            };
            ObservedReply {
                observed: observed.map_err(|error| Status::internal(error.to_string()))?,
                ..ObservedReply::default()
            }
        } else {
            ObservedReply {
                not_leader: format!("{} is not the leader", member.me.node),
                ..ObservedReply::default()
            }
        };
        Ok(Response::new(reply))
    }
}

/// Checks that a node may forward this command, by the model's rules.
fn may_propose(
    state: &ClusterState,
    now_ms: u64,
    from: NodeId,
    request: &ProposeRequest,
) -> Result<(), Status> {
    let envelope: Envelope = cluster_model::json::decode(&request.command)
        .map_err(|error| Status::invalid_argument(format!("the command is malformed: {error}")))?;
    let shown = proto::token::parse_bearer(&request.credential);
    let who = match shown {
        None => None,
        Some((id, secret)) => Some(
            state
                .bearer(id, &Sha256(secret.hash()), now_ms)
                .map_err(|refusal| Status::unauthenticated(refusal.to_string()))?,
        ),
    };
    state
        .may_propose(from, who.as_ref(), &envelope)
        .map_err(|refusal| {
            tracing::warn!(node = %from, %refusal, "refused an unauthorized proposal from a node");
            // `InvalidArgument` tells the caller that nothing was written and a retry is useless.
            Status::invalid_argument(refusal.to_string())
        })
}

/// Gives an incoming migration's monitor the source's fingerprint, and returns its addresses. The reply is "not ready"
/// until this replica has applied the migration's start and the agent has started the monitor.
pub(crate) async fn incoming(
    me: &Identity,
    state: &ClusterState,
    monitors: &Monitors,
    request: PrepareIncomingRequest,
) -> PrepareIncomingReply {
    let id = MigrationId(request.migration_id);
    let refused = |why: String| PrepareIncomingReply {
        refused: why,
        ..PrepareIncomingReply::default()
    };
    match state.may_arrive(id, me.node, NodeId(request.from_node)) {
        Ok(true) => {}
        Ok(false) => return PrepareIncomingReply::default(),
        Err(never) => return refused(never.to_string()),
    }
    let table = monitors.table().borrow().clone();
    let Some(monitor) = table
        .values()
        .find(|monitor| monitor.incoming == Some(id))
        .filter(|monitor| !monitor.status.incoming_addresses.is_empty())
    else {
        let networks = state.migration_networks();
        if !networks.none_named() && addresses_on(&networks).is_empty() {
            // No monitor will start, so report the cause now.
            let networks = &state.settings.migration_networks;
            return refused(format!(
                "it has no address on the migration networks ({networks})"
            ));
        }
        return PrepareIncomingReply::default();
    };
    match monitor.expect_source(id, request.source_fingerprint).await {
        Ok(()) => {}
        Err(error) if is_final(&error) => return refused(error.to_string()),
        Err(error) => {
            // The monitor is busy or exiting, and the source will retry.
            tracing::debug!(%error, migration = %id, "cannot pass the migration source to the incoming monitor");
            return PrepareIncomingReply::default();
        }
    }
    let addresses = monitor.status.incoming_addresses.iter();
    let advertised = me.config.migration_advertise.as_ref();
    // `migration-advertise` replaces only the configured addresses, not those on the cluster's migration networks.
    let started_with = monitor.status.incoming_addresses.iter().all(|address| {
        let address: Option<SocketAddr> = address.parse().ok();
        address.is_some_and(|address| me.config.migration_listen.contains(&address.ip()))
    });
    let addresses = match advertised.filter(|_| started_with) {
        None => addresses.cloned().collect(),
        Some(host) => addresses
            .filter_map(|address| Some(format!("{host}:{}", address.rsplit_once(':')?.1)))
            .collect(),
    };
    PrepareIncomingReply {
        ready: true,
        addresses,
        refused: String::new(),
        destination_fingerprint: monitor.status.channel_fingerprint.clone(),
    }
}

/// Whether a retry would get the same refusal.
fn is_final(error: &MonitorError) -> bool {
    use tonic::Code::{FailedPrecondition, InvalidArgument};
    matches!(error, MonitorError::Refused { status, .. }
        if matches!(status.code(), FailedPrecondition | InvalidArgument))
}
