//! The `Remotes` gRPC service: authenticates each call and passes it to its handler.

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
use tonic::{Code, Request, Response, Status};

use super::error::{not_found, status};
use super::service::answer;
use super::{AdminService, NodeBackend};
use crate::member::NodeHandle;
use crate::remote::{client, driver};
use crate::remote_service;

/// Adds the services for administrators and for paired clusters, and starts the task that sends requests to those.
pub(super) fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    node.spawn(driver::run(node.clone()));
    let remotes = RemotesService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    };
    routes
        .add_service(RemotesServer::new(remotes))
        .add_service(remote_service::service(node.clone()))
}

struct RemotesService {
    admin: AdminService,
    node: NodeHandle,
}

fn refused(message: impl ToString) -> Status {
    status(Code::FailedPrecondition, "E-REMOTE", message.to_string())
}

/// The remote with this name or cluster ID.
fn peer_named<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Peer, Status> {
    let mut peers = state.remotes.peers.iter();
    let found = peers.find(|(name, peer)| name.as_str() == text || peer.identity.id == text);
    let mut invited = state.remotes.invitations.keys();
    found.map(|(_, peer)| peer).ok_or_else(|| match invited.any(|name| name.as_str() == text) {
        true => refused(format!(
            "{text} is not paired yet; run the command that `remote add` printed on that cluster"
        )),
        false => not_found(state, "remote", text),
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

/// Implements the service. Each request message is named after its call.
macro_rules! handlers {
    ($($method:ident($request:ty) -> $reply:ty;)*) => {
        #[tonic::async_trait]
        impl Remotes for RemotesService {
            $(
                async fn $method(&self, request: Request<$request>) -> Result<Response<$reply>, Status> {
                    let name = stringify!($request).trim_end_matches("Request");
                    let principal = self.admin.principal(name, &request).await?.with_content(request.get_ref());
                    let since = self.admin.unconfirmed(name, &request).await?;
                    let reply = RemotesService::$method(self, &principal, request.into_inner()).await?;
                    Ok(answer(reply, since))
                }
            )*
        }
    };
}

handlers! {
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
