//! Connects the HTTPS server of the `web` crate to this node's listener and gRPC services.

mod certificates;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cluster_model::Liveness;
use cluster_model::replicated::state::sign_in::{OidcProvider, Session};
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::service::Routes;
use tower::ServiceExt;
use web::{Origin, Protocol, Server};

use self::certificates::Certificates;
use crate::member::NodeHandle;
use crate::resources::certificates::CertificateStore;
use crate::resources::net::{
    Authorizer, Caller, Credential, HttpsConnection, HttpsServer, TrustedProxies,
};

/// The node's HTTPS server.
pub(crate) struct Https {
    backend: Arc<Gateway>,
    certificates: Certificates,
    /// Built at the first request, so that a restart renews the lease sooner.
    server: OnceCell<Server>,
    stop: CancellationToken,
}

impl std::fmt::Debug for Https {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Https").finish_non_exhaustive()
    }
}

impl Https {
    pub(crate) fn new(
        node: &NodeHandle,
        store: CertificateStore,
        routes: Routes,
        authorizer: Authorizer,
        stop: CancellationToken,
    ) -> Https {
        Https {
            certificates: Certificates::new(store.clone(), node.config().web.certificate.clone()),
            backend: Arc::new(Gateway {
                node: node.clone(),
                store,
                routes: routes.prepare(),
                authorizer,
            }),
            server: OnceCell::new(),
            stop,
        }
    }

    async fn server(&self) -> Option<Server> {
        let server = self.server.get_or_try_init(|| self.start()).await;
        let server =
            server.inspect_err(|error| tracing::error!(%error, "cannot start the HTTPS server"));
        server.ok().cloned()
    }

    async fn start(&self) -> io::Result<Server> {
        let (backend, node) = (self.backend.clone(), &self.backend.node);
        let options = web::Options {
            directory: node.config().data_dir.join("web"),
            oidc: node.config().web.oidc.clone(),
            links: node.sign_in_links().clone(),
            stop: self.stop.clone(),
        };
        let built = host_util::spawn_blocking(|| Server::new(backend, options)).await?;
        built.map_err(io::Error::other)
    }
}

#[tonic::async_trait]
impl HttpsServer for Https {
    fn tls_config(&self) -> io::Result<Arc<rustls::ServerConfig>> {
        self.certificates.current().map_err(io::Error::other)
    }

    async fn serve(&self, stream: HttpsConnection, is_http2: bool, from: SocketAddr) {
        let protocol = if is_http2 {
            Protocol::Http2
        } else {
            Protocol::Http1
        };
        if let Some(server) = self.server().await {
            server.serve(stream, protocol, from).await;
        }
    }

    async fn respond(&self, request: Request<Body>, from: SocketAddr) -> Response<Body> {
        if let Some(server) = self.server().await {
            return server.handle(request, from).await;
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response
    }
}

impl TrustedProxies for NodeHandle {
    fn contains(&self, address: IpAddr) -> bool {
        self.state().is_trusted_proxy(address)
    }
}

/// Gives the HTTPS server the same entry to the gRPC services that a network connection has.
struct Gateway {
    node: NodeHandle,
    store: CertificateStore,
    routes: Routes,
    authorizer: Authorizer,
}

#[tonic::async_trait]
impl web::Backend for Gateway {
    async fn call(&self, origin: Origin, mut request: Request<Body>) -> Response<Body> {
        let (shown, from) = match origin {
            Origin::Client(from) => (Credential::Nothing, from),
            Origin::SignIn(from) => (
                Credential::Local {
                    uid: nix::unistd::geteuid().as_raw(),
                },
                from,
            ),
        };
        let caller = Caller {
            shown,
            from: from.to_string(),
        };
        if let Err(refusal) = (self.authorizer)(&caller, request.uri().path()) {
            return refusal.into_http();
        }
        request.extensions_mut().insert(caller);
        let Ok(response) = self.routes.clone().oneshot(request).await;
        response
    }

    async fn readiness(&self) -> Result<(), &'static str> {
        crate::api::admin::readiness(&self.node).await
    }

    fn roots_pem(&self) -> String {
        self.store
            .papers()
            .map(|it| it.roots.concat())
            .unwrap_or_default()
    }

    fn wall_ms(&self) -> u64 {
        self.node.clock().wall_ms()
    }

    fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        self.node.state().is_trusted_proxy(address)
    }

    fn session(&self, token_id: &str) -> Option<Arc<Session>> {
        self.node.state().sign_in.sessions.get(token_id).cloned()
    }

    fn oidc_provider(&self) -> Option<Arc<OidcProvider>> {
        self.node.state().sign_in.oidc.clone()
    }

    /// Uses the advertised addresses. A name that is merely guessed could send a handover code to another host.
    fn other_consoles(&self) -> Vec<(String, String)> {
        let (state, own) = (self.node.state(), self.node.name());
        let mut others: Vec<_> = state.nodes.values().filter(|it| it.name != own).collect();
        others.sort_by_key(|it| (it.liveness != Liveness::Up, it.id));
        (others.iter())
            .map(|it| (it.name.to_string(), format!("https://{}", it.address)))
            .collect()
    }
}
