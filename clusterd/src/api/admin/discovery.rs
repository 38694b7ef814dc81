//! The standard gRPC health and reflection services. Neither needs an access token.

use std::time::Duration;

use futures::{StreamExt, stream};
use proto::admin::{
    accounts_server, admin_server, authentication_server, monitoring_server, operations_server,
    quotas_server, remotes_server, sessions_server,
};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{self, Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::server::{Builder, Error};

use super::service::Answers;
use super::{Backend, BackendError, NodeBackend};
use crate::member::NodeHandle;

/// The services for clients. The others are for nodes.
const SERVICES: [&str; 17] = [
    proto::admin::replicas_server::SERVICE_NAME,
    proto::admin::backup_files_server::SERVICE_NAME,
    admin_server::SERVICE_NAME,
    operations_server::SERVICE_NAME,
    remotes_server::SERVICE_NAME,
    sessions_server::SERVICE_NAME,
    monitoring_server::SERVICE_NAME,
    accounts_server::SERVICE_NAME,
    authentication_server::SERVICE_NAME,
    quotas_server::SERVICE_NAME,
    proto::admin::templates_server::SERVICE_NAME,
    proto::admin::history_server::SERVICE_NAME,
    proto::admin::mail_server::SERVICE_NAME,
    proto::admin::backup_keys_server::SERVICE_NAME,
    proto::admin::disks_server::SERVICE_NAME,
    proto::admin::fills_server::SERVICE_NAME,
    health_server::SERVICE_NAME,
];
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the node is in a cluster and reaches a quorum.
pub(crate) async fn readiness(node: &NodeHandle) -> Result<(), &'static str> {
    let confirmed = NodeBackend::new(node.clone()).confirm().await;
    confirmed.map_err(|error| match error {
        BackendError::NoCluster => "not in a cluster",
        _ => "no quorum",
    })
}

/// One version of the reflection service.
pub(super) fn reflection<S>(build: impl FnOnce(Builder<'static>) -> Result<S, Error>) -> S {
    let builder = Builder::configure()
        .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    let builder = SERVICES
        .into_iter()
        .fold(builder, Builder::with_service_name);
    build(builder).expect("the build wrote valid descriptors")
}

pub(super) fn health(node: &NodeHandle) -> HealthServer<HealthService> {
    HealthServer::new(HealthService(node.clone()))
}

#[derive(Clone)]
pub(super) struct HealthService(NodeHandle);

impl HealthService {
    async fn status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !SERVICES.contains(&service) {
            return ServingStatus::ServiceUnknown;
        }
        readiness(&self.0)
            .await
            .map_or(ServingStatus::NotServing, |()| ServingStatus::Serving)
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Answers<HealthCheckResponse>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service).await {
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
            status => Ok(Response::new(HealthCheckResponse {
                status: status.into(),
            })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(start, |(health, service, sent)| async move {
            loop {
                let status = health.status(&service).await;
                if sent != Some(status) {
                    let response = HealthCheckResponse {
                        status: status.into(),
                    };
                    return Some((Ok(response), (health, service, Some(status))));
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
