//! Serves the gRPC services on the network and on the local socket.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::api::https::Https;
use crate::member::NodeHandle;
use crate::resources::{net, trust};

/// Serves the same routes on the network and on the local socket.
pub(super) fn serve(
    node: &NodeHandle,
    listener: TcpListener,
    local: tokio_stream::wrappers::UnixListenerStream,
    routes: Routes,
    stop: &CancellationToken,
) -> tokio::task::JoinHandle<()> {
    let authorizer: net::Authorizer = {
        let node = node.clone();
        Arc::new(move |caller, path| trust::authorize_peer(&node.state(), caller, path))
    };
    let for_peers = {
        let https = node.config().web.enabled.then(|| {
            let store = node.shared.cert_store.clone();
            Https::new(
                node,
                store,
                routes.clone(),
                authorizer.clone(),
                stop.clone(),
            )
        });
        let (tls_listener, authorizer) = (
            (node.shared.tls_listener.with_https(https)).with_proxies(node.clone()),
            authorizer.clone(),
        );
        let (routes, stop) = (routes.clone(), stop.clone());
        async move {
            net::serve(
                listener,
                &tls_listener,
                authorizer,
                routes,
                stop.cancelled_owned(),
            )
            .await
        }
    };
    // This outlasts the member's tasks, because a daemon that is stopping still needs the log. All listeners must stop
    // together, or the peers blame the network of the first.
    let networks = super::networks::keep(node.clone(), routes.clone());
    host_util::spawn(stop.clone().run_until_cancelled_owned(networks));
    let for_host = tonic::transport::Server::builder()
        .layer(net::AuthorizationLayer::new(authorizer))
        .add_routes(routes)
        .serve_with_incoming_shutdown(
            trust::local_connections(local),
            stop.clone().cancelled_owned(),
        );
    let stop = stop.clone();
    host_util::spawn(async move {
        let host = host_util::spawn(async move {
            if let Err(error) = for_host.await {
                tracing::error!(%error, "the local API socket has stopped serving");
            }
        });
        if let Err(error) = for_peers.await {
            tracing::error!(%error, "the network listener has stopped serving");
        }
        stop.cancelled().await;
        // Open `clusterctl` streams must not delay the shutdown.
        host.abort();
    })
}
