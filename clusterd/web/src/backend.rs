//! The interface between the HTTPS server and the node that runs it.

use std::net::SocketAddr;

use async_trait::async_trait;
use axum::http::{Request, Response};
use tonic::body::Body;

/// On whose behalf a gRPC call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client, which has only the rights of the token in the request.
    Client(SocketAddr),
    /// The node itself, which creates or revokes the token of a client's session.
    SignIn(SocketAddr),
}

/// The node, as the HTTPS server sees it.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Passes a request to the node's gRPC services.
    async fn call(&self, origin: Origin, request: Request<Body>) -> Response<Body>;
    /// Whether the node can serve confirmed reads and changes.
    ///
    /// # Errors
    /// The reason if it cannot.
    async fn readiness(&self) -> Result<(), &'static str>;
    /// The cluster's root certificates, in PEM.
    fn roots_pem(&self) -> String;
    /// The wall clock, in ms since the Unix epoch.
    fn wall_ms(&self) -> u64;
}
