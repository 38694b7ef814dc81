//! Serves HTTP on connections that the node has accepted, and routes their requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::FutureExt;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::backend::{Backend, Origin};
use crate::body::Unread;
use crate::error::{ApiError, quoted};
use crate::session::Sessions;
use crate::session::links::SignInLinks;
use crate::session::oidc::{OidcClient, OidcConfig, OidcConfigError};
use crate::session::signed_out::SignedOut;
use crate::spool::Spool;
use crate::state::{Peer, Shared};
use crate::{assets, forwarded, headers, rest, sign_in};

/// The time that an HTTP/1.1 connection may be idle, or take to send a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval of HTTP/2 pings, and the time allowed for each reply.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// The server's configuration.
#[derive(Debug)]
pub struct Options {
    /// A private directory for sessions and temporary uploads.
    pub directory: PathBuf,
    /// The OIDC provider to use while the cluster has none.
    pub oidc: Option<OidcConfig>,
    /// The one-time links that the node has issued.
    pub links: SignInLinks,
    /// Closes all connections.
    pub stop: CancellationToken,
}

/// An error from starting the server.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The server's directory is unusable.
    #[error("cannot use {} for web sessions: {source}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The `[oidc]` table is invalid.
    #[error("[oidc]: {0}")]
    Oidc(#[from] OidcConfigError),
}

/// The HTTP version that TLS negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

/// The HTTPS server. Clones share their state.
#[derive(Clone)]
pub struct Server {
    router: Router,
    shared: Arc<Shared>,
}

impl Server {
    /// Loads the stored sessions and builds the routes.
    ///
    /// # Errors
    /// Currently none: unreadable sessions and an unusable OIDC provider disable only themselves.
    pub fn new(backend: Arc<dyn Backend>, options: Options) -> Result<Server, StartError> {
        let directory = &options.directory;
        let shared = Arc::new(Shared {
            backend,
            sessions: Sessions::open(directory.join("sessions")),
            links: options.links,
            signed_out: SignedOut::default(),
            oidc: OidcClient::default(),
            oidc_table: options.oidc,
            spool: Spool::new(directory.join("uploads")),
            stop: options.stop,
        });
        let router = Router::new()
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(readiness))
            .route("/ca.crt", get(roots))
            .merge(rest::router())
            .merge(sign_in::router())
            .method_not_allowed_fallback(wrong_method)
            .route_layer(middleware::from_fn(measure))
            .fallback(file)
            .with_state(shared.clone());
        Ok(Server { router, shared })
    }

    /// Serves one connection until either side closes it.
    pub async fn serve<S>(self, stream: S, protocol: Protocol, peer: SocketAddr)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let stop = self.shared.stop.clone();
        let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
            let response = self.clone().respond(request.map(Body::new), peer);
            response.map(Ok::<_, Infallible>).boxed()
        });
        let stream = TokioIo::new(stream);
        let connection = match protocol {
            Protocol::Http1 => http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(stream, service)
                .with_upgrades()
                .boxed(),
            Protocol::Http2 => http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_INTERVAL)
                .max_concurrent_streams(STREAMS_MAX)
                .serve_connection(stream, service)
                .boxed(),
        };
        if let Some(Err(error)) = stop.run_until_cancelled(connection).await {
            tracing::debug!(%peer, %error, "an HTTP connection failed");
        }
    }

    /// Answers one request from a connection that the gRPC server has accepted.
    pub async fn handle(
        self,
        request: Request<tonic::body::Body>,
        peer: SocketAddr,
    ) -> Response<tonic::body::Body> {
        let response = self.respond(request.map(Body::new), peer).await;
        response.map(tonic::body::Body::new)
    }

    async fn respond(self, mut request: Request, peer: SocketAddr) -> Response {
        let peer = self.identify_client(&mut request, peer);
        // Some gRPC clients also offer HTTP/1.1 in their handshake, and so arrive here.
        let media_type = headers::text(request.headers(), header::CONTENT_TYPE);
        if media_type.is_some_and(|media_type| media_type.starts_with("application/grpc")) {
            let request = request.map(tonic::body::Body::new);
            let response = self.shared.backend.call(Origin::Client(peer), request);
            return response.await.map(Body::new);
        }
        request.extensions_mut().insert(Peer(peer));
        let is_http1 = request.version() < Version::HTTP_2;
        // Reading would invite a client that waits for `100 Continue` to send its body.
        let may_discard = !request.headers().contains_key(header::EXPECT);
        let (parts, body) = request.into_parts();
        let (body, unread) = Unread::share(body);
        let request = Request::from_parts(parts, body);
        let handled = AssertUnwindSafe(self.router.oneshot(request)).catch_unwind();
        let mut response = match handled.await {
            Ok(response) => response.into_response(),
            Err(_) => ApiError::internal("the request failed; see the daemon log").into_response(),
        };
        let is_read = may_discard && unread.discard().await;
        if is_http1 && !is_read && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }
        headers::add_defaults(response.headers_mut());
        response
    }

    /// Returns the client's address. If the peer is a trusted proxy, also notes the origin that the client used.
    fn identify_client(&self, request: &mut Request, peer: SocketAddr) -> SocketAddr {
        let is_trusted = |address| self.shared.backend.is_trusted_proxy(address);
        if let Some(origin) = forwarded::origin(request.headers())
            && is_trusted(peer.ip().to_canonical())
        {
            request.extensions_mut().insert(origin);
        }
        forwarded::client_address(peer, request.headers(), is_trusted)
    }
}

async fn readiness(State(shared): State<Arc<Shared>>) -> Response {
    match shared.backend.readiness().await {
        Ok(()) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn roots(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let media_type = (header::CONTENT_TYPE, "application/x-pem-file");
    ([media_type], shared.backend.roots_pem())
}

async fn file(method: Method, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    let reads = matches!(method, Method::GET | Method::HEAD);
    let found = reads.then(|| assets::serve(uri.path(), &headers)).flatten();
    found.unwrap_or_else(|| {
        Err(ApiError::not_found(format!(
            "there is no route {}; see /v1/openapi.json",
            quoted(uri.path())
        )))
    })
}

async fn wrong_method() -> ApiError {
    let message = "this route does not support the method; see the Allow header";
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "E-INVALID", message)
}

/// Records the time until the response's headers.
async fn measure(route: MatchedPath, request: Request, next: Next) -> Response {
    // Clients can invent methods, and each label value costs memory.
    let method = ["GET", "POST", "PUT", "PATCH", "DELETE"]
        .into_iter()
        .find(|known| request.method() == *known);
    let started = Instant::now();
    let response = next.run(request).await;
    metrics::histogram!(
        "clusterd_api_request_duration_seconds",
        "method" => method.unwrap_or("other"),
        "route" => route.as_str().to_owned(),
        "code" => response.status().as_str().to_owned(),
    )
    .record(started.elapsed());
    response
}
