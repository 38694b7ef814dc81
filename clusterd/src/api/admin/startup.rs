//! Assembles the services of the admin API, and starts the background work that they rely on.

use std::sync::Arc;

use proto::admin::admin_server::AdminServer;
use tonic::service::Routes;

use super::storage::volumes::{maintenance, record_writer};
use super::{AdminService, NodeBackend};
use super::{access, discovery, mail, monitoring, operations, remotes, replicas};
use crate::member::NodeHandle;
use crate::tasks;

/// Adds the node's API to its routes, and starts its tasks.
pub fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    node.spawn(tasks::operations::run(node.clone(), operations::describe));
    node.spawn(tasks::operations::inspection::run(node.clone()));
    node.spawn(tasks::operations::upkeep::run(node.clone()));
    node.spawn(tasks::replica::run(node.clone()));
    node.spawn(access::directory::recheck::run(node.clone()));
    node.spawn(access::oidc::monitor(node.clone()));
    node.spawn(maintenance::measure(node.clone()));
    node.spawn(maintenance::store_definitions(node.clone()));
    node.spawn(record_writer::run(node.clone()));

    let admin = AdminService::new(Arc::new(NodeBackend::new(node.clone())));
    let routes = remotes::serve(node, monitoring::serve(node, routes));
    operations::serve(node, routes)
        .add_service(AdminServer::new(admin))
        .add_service(replicas::service(node))
        .add_service(access::sessions::service(node))
        .add_service(access::accounts::service(node))
        .add_service(access::sign_in::service(node))
        .add_service(access::quotas::service(node))
        .add_service(mail::service(node))
        .add_service(discovery::health(node))
        .add_service(discovery::reflection(|builder| builder.build_v1()))
        .add_service(discovery::reflection(|builder| builder.build_v1alpha()))
}
