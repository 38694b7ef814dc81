//! Connects the HTTPS server of the `web` crate to this node's listener and gRPC services.

mod certificates;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tower::ServiceExt;
use web::{Origin, Protocol, Server};

use self::certificates::Certificates;
use crate::certificates::CertificateStore;
use crate::member::NodeHandle;
use crate::net::{Authorizer, Caller, Credential, HttpsConnection, HttpsServer};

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

    async fn start(&self) -> io::Result<Server> {
        let (backend, node) = (self.backend.clone(), &self.backend.node);
        let options = web::Options {
            directory: node.config().data_dir.join("web"),
            oidc: node.config().web.oidc.clone(),
            links: node.sign_in_links().clone(),
            stop: self.stop.clone(),
        };
        let built = tokio::task::spawn_blocking(|| Server::new(backend, options)).await?;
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
        match self.server.get_or_try_init(|| self.start()).await {
            Ok(server) => server.clone().serve(stream, protocol, from).await,
            Err(error) => tracing::error!(%error, "cannot start the HTTPS server"),
        }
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
        crate::admin::readiness(&self.node).await
    }

    fn roots_pem(&self) -> String {
        self.store
            .papers()
            .map(|papers| papers.roots.concat())
            .unwrap_or_default()
    }

    fn wall_ms(&self) -> u64 {
        self.node.clock().wall_ms()
    }
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use crate::option_types::{CertificateError, OwnCertificate};
