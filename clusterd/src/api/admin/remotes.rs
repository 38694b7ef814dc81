//! The `Remotes` gRPC service, and the functions that its handlers share.

mod moves;
mod owners;
mod pairing;
mod volumes;

use std::sync::Arc;

use cluster_model::ClusterState;
use cluster_model::remote::{self, Peer};
use proto::admin::remotes_server::{Remotes, RemotesServer};
use proto::admin::*;
use tonic::service::Routes;
use tonic::{Code, Status};

pub(super) use self::moves::{optional_name, target};
use super::error::{not_found, status};
use super::pipeline::grpc_service;
use super::{AdminService, NodeBackend};
use crate::api::remote_service;
use crate::member::NodeHandle;
use crate::tasks::remote::{client, driver};

/// Adds the services for administrators and for paired clusters, and starts the task that sends requests to those.
pub(super) fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    node.spawn(driver::run(node.clone()));
    let remotes = RemotesService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    };
    remote_service::serve(node.clone(), routes).add_service(RemotesServer::new(remotes))
}

struct RemotesService {
    admin: AdminService,
    node: NodeHandle,
}

pub(super) fn refused(message: impl ToString) -> Status {
    status(Code::FailedPrecondition, "E-REMOTE", message.to_string())
}

/// The remote with this name or cluster ID.
fn peer_named<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Peer, Status> {
    let mut peers = state.remotes.peers.iter();
    let found = peers.find(|(name, peer)| name.as_str() == text || peer.identity.id == text);
    let mut invited = state.remotes.invitations.keys();
    found.map(|(_, peer)| peer).ok_or_else(|| if invited.any(|name| name.as_str() == text) {
        refused(format!(
            "{text} is not paired yet; run the command that `remote add` printed on that cluster"
        ))
    } else {
        not_found(state, "remote", text)
    })
}

#[derive(Debug, thiserror::Error)]
enum StatusError {
    #[error("{label} refused: {why}")]
    Refused { label: String, why: String },
    #[error("{label} sent an unexpected response")]
    Unexpected { label: String },
    #[error(transparent)]
    Unreachable(#[from] client::Unreachable),
}

impl RemotesService {
    /// Asks a remote for its status.
    async fn status_of(
        &self,
        state: &ClusterState,
        cluster: &str,
    ) -> Result<remote::Status, StatusError> {
        let label = state.remotes.label(cluster);
        match client::exchange(self.node.dialer(), state, cluster, &remote::Request::Status).await {
            Ok(remote::Response::Status(status)) => Ok(*status),
            Ok(remote::Response::Refused(why) | remote::Response::Busy(why)) => {
                Err(StatusError::Refused { label, why })
            }
            Ok(_) => Err(StatusError::Unexpected { label }),
            Err(error) => Err(error.into()),
        }
    }
}

grpc_service! {
    impl Remotes for RemotesService via admin;
    unary {
        remote_add(RemoteAddRequest) -> RemoteAddReply;
        remote_set(RemoteSetRequest) -> Done;
        remote_list(RemoteListRequest) -> RemoteListReply;
        remote_remove(RemoteRemoveRequest) -> Done;
        volume_share(VolumeShareRequest) -> Done;
        volume_add_shared(VolumeAddSharedRequest) -> VolumeView;
        vm_migrate_remote(VmMigrateRemoteRequest) -> VmMigrateRemoteReply;
        node_drain_remote(NodeDrainRemoteRequest) -> RemotePlan;
        balance_remote(BalanceRemoteRequest) -> RemotePlan;
        migration_resolve(MigrationResolveRequest) -> MigrationView;
        vm_forget(VmForgetRequest) -> Done;
        remote_take_over(RemoteTakeOverRequest) -> Done;
    }
}
