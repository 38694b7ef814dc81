//! The interface between the HTTPS server and the node that runs it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use axum::http::{Request, Response};
use cluster_model::replicated::state::sign_in::{OidcProvider, Session};
use tonic::body::Body;

/// On whose behalf a gRPC call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client, which has only the rights of the token in the request.
    Client(SocketAddr),
    /// The node itself, which vouches for a user of its Unix socket, or revokes the token of a client's session.
    SignIn(SocketAddr),
}

/// A request extension that ends a call after the check of its caller's token and role, with the status OK and no reply.
#[derive(Clone, Copy, Debug)]
pub struct RoleCheck;

/// A request extension that gives the viewer role to this user of the node's Unix socket, who signed in while the
/// cluster could not issue a token. Only this process can set an extension.
#[derive(Clone, Debug)]
pub struct LocalViewer(pub String);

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
    /// Whether a reverse proxy at this address may name its clients.
    fn is_trusted_proxy(&self, _address: IpAddr) -> bool {
        false
    }
    /// The cluster's record of the session that has this token, if the token is a session's.
    fn session(&self, _token_id: &str) -> Option<Arc<Session>> {
        None
    }
    /// The cluster's OIDC provider, which takes precedence over the one in the server's options.
    fn oidc_provider(&self) -> Option<Arc<OidcProvider>> {
        None
    }
    /// The name and console URL of each other node.
    fn other_consoles(&self) -> Vec<(String, String)> {
        Vec::new()
    }
}
