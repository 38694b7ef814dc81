//! Accepts TLS connections from the network, and authorizes each request before it reaches a service.
//!
//! Handshakes run in separate tasks, with a timeout and with limits per source and in total, so slow or numerous
//! clients cannot delay others. A client that offers only HTTP/2 goes to the gRPC server, and all others to the HTTPS
//! server. Each server passes on the requests that are for the other.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use cluster_model::NodeId;
use futures::future::{Either, Ready, ready};
use host_util::lock::MutexExt;
use proto::tls::{self, Member, Usage};
use rustls::pki_types::UnixTime;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::codegen::http::{StatusCode, header};
use tonic::transport::server::Connected;

use super::dispatch::{Dispatch, TrustedProxies};
use super::{Breakable, Caller, Credential};
use crate::resources::certificates::CertificateStore;

/// Concurrent handshakes from addresses other than the nodes'. Each costs a descriptor and a few kilobytes.
const HANDSHAKES_MAX: usize = 256;
/// A node opens about ten connections to another at once.
const HANDSHAKES_PER_SOURCE_MAX: usize = 64;
/// Concurrent gRPC connections from clients without a certificate, and from paired clusters.
const ANONYMOUS_MAX: usize = 256;
const ANONYMOUS_PER_SOURCE_MAX: usize = 128;
/// HTTPS connections. They have their own limit, so that browsers cannot lock `clusterctl` out.
const HTTPS_MAX: usize = 2_048;
/// HTTPS connections of one source, which may be a proxy.
const HTTPS_PER_SOURCE_MAX: usize = 512;
/// Connections that the server has not taken yet.
const PENDING_CONNECTIONS_MAX: usize = 64;
/// The pause after `accept` failed (descriptors may be short for a moment).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Counts open connections, for each source and in total.
#[derive(Debug, Default)]
struct ConnectionCounter {
    all: AtomicUsize,
    of: Mutex<HashMap<IpAddr, usize>>,
}

/// Counts as one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    count: Arc<ConnectionCounter>,
    source: IpAddr,
}

impl ConnectionCounter {
    /// Takes a slot for `source`, unless a limit is reached.
    fn acquire(
        self: &Arc<Self>,
        source: IpAddr,
        per_source_max: usize,
        all_max: usize,
    ) -> Option<ConnectionSlot> {
        let mut of = self.of.locked();
        let here = of.get(&source).copied().unwrap_or(0);
        if here >= per_source_max || self.all.load(Ordering::Relaxed) >= all_max {
            return None;
        }
        of.insert(source, here + 1);
        self.all.fetch_add(1, Ordering::Relaxed);
        Some(ConnectionSlot {
            count: self.clone(),
            source,
        })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut of = self.count.of.locked();
        if let Some(here) = of.get_mut(&self.source) {
            *here -= 1;
            if *here == 0 {
                of.remove(&self.source);
            }
        }
        self.count.all.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An HTTPS connection that has completed its handshake.
pub(crate) type HttpsConnection = Breakable<tls::ServerStream<TcpStream>, ConnectionSlot>;

/// Serves the connections of browsers and REST clients.
#[tonic::async_trait]
pub(crate) trait HttpsServer: std::fmt::Debug + Send + Sync {
    fn tls_config(&self) -> io::Result<Arc<rustls::ServerConfig>>;
    async fn serve(&self, stream: HttpsConnection, is_http2: bool, from: SocketAddr);
    /// Answers one request from a connection of the gRPC server.
    async fn respond(&self, request: HttpRequest, from: SocketAddr) -> HttpResponse;
}

/// Accepts TLS connections on the node's port. Clones share the connection limits.
#[derive(Clone, Debug)]
pub struct TlsListener {
    cert_store: CertificateStore,
    /// Connections of each node, to be broken when it is removed.
    of_nodes: Arc<Mutex<HashMap<NodeId, Vec<Weak<AtomicBool>>>>>,
    /// The nodes' addresses, which other clients must not be able to crowd out.
    nodes_at: Arc<Mutex<HashSet<IpAddr>>>,
    https: Option<Arc<dyn HttpsServer>>,
    https_connections: Arc<ConnectionCounter>,
    proxies: Option<Arc<dyn TrustedProxies>>,
}

impl TlsListener {
    /// Creates a listener that uses the certificate in `cert_store`.
    pub fn new(cert_store: CertificateStore) -> TlsListener {
        TlsListener {
            cert_store,
            of_nodes: Arc::default(),
            nodes_at: Arc::default(),
            https: None,
            https_connections: Arc::default(),
            proxies: None,
        }
    }

    /// A listener that passes browsers and REST clients to `https`.
    pub(crate) fn with_https(&self, https: Option<impl HttpsServer + 'static>) -> TlsListener {
        TlsListener {
            https: https.map(|server| Arc::new(server) as Arc<dyn HttpsServer>),
            ..self.clone()
        }
    }

    /// A listener that lets `proxies` name the clients of their gRPC requests.
    pub(crate) fn with_proxies(self, proxies: impl TrustedProxies + 'static) -> TlsListener {
        TlsListener {
            proxies: Some(Arc::new(proxies)),
            ..self
        }
    }

    /// Wraps the service that handles this listener's gRPC connections.
    pub(super) fn dispatch<S>(&self, grpc: S) -> Dispatch<S> {
        Dispatch {
            https: self.https.clone(),
            proxies: self.proxies.clone(),
            grpc,
        }
    }

    /// Sets the nodes' addresses. Each has its own handshake limit, regardless of other clients.
    pub fn expect(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        *self.nodes_at.locked() = addresses.into_iter().collect();
    }

    /// Accepts connections and delivers them after their handshakes, until the receiver is dropped.
    pub fn open(&self, listener: TcpListener) -> mpsc::Receiver<io::Result<TlsConnection>> {
        let (connections, taken) = mpsc::channel(PENDING_CONNECTIONS_MAX);
        host_util::spawn(self.clone().accept_loop(listener, connections));
        taken
    }

    async fn accept_loop(
        self,
        listener: TcpListener,
        connections: mpsc::Sender<io::Result<TlsConnection>>,
    ) {
        let (of_nodes, of_others) = (
            Arc::<ConnectionCounter>::default(),
            Arc::<ConnectionCounter>::default(),
        );
        let anonymous = Arc::<ConnectionCounter>::default();
        loop {
            let accepted = tokio::select! {
                () = connections.closed() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (count, all_max) = if self.nodes_at.locked().contains(&from.ip()) {
                (&of_nodes, usize::MAX)
            } else {
                (&of_others, HANDSHAKES_MAX)
            };
            let Some(counted) = count.acquire(from.ip(), HANDSHAKES_PER_SOURCE_MAX, all_max) else {
                metrics::counter!("clusterd_connections_refused_total", "reason" => "handshakes")
                    .increment(1);
                continue;
            };
            let (tls_listener, connections, anonymous) =
                (self.clone(), connections.clone(), anonymous.clone());
            host_util::spawn(async move {
                let result = tls_listener.handshake(stream, from, &anonymous);
                let result = tokio::time::timeout(tls::HANDSHAKE_TIMEOUT, result).await;
                drop(counted);
                match result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                    // The server may be stopping.
                    Ok(Some(connection)) => drop(connections.send(Ok(connection)).await),
                    Ok(None) => {}
                    Err(error) => {
                        metrics::counter!("clusterd_connections_refused_total", "reason" => "tls")
                            .increment(1);
                        tracing::debug!(%from, %error, "refused a connection");
                    }
                }
            });
        }
    }

    /// Completes the handshake. Returns a gRPC connection, or `None` for one that the HTTPS server has taken.
    async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        anonymous: &Arc<ConnectionCounter>,
    ) -> io::Result<Option<TlsConnection>> {
        let config = self
            .cert_store
            .server_config()
            .ok_or_else(|| io::Error::other("this node is not in a cluster yet"))?;
        stream.set_nodelay(true)?;
        socket2::SockRef::from(&stream).set_tcp_keepalive(&crate::resources::net::keepalive())?;
        let handshake = tokio_rustls::LazyConfigAcceptor::new(Default::default(), stream).await?;
        let protocols = handshake
            .client_hello()
            .alpn()
            .map(|mut all| all.any(|it| it == b"http/1.1"));
        if let Some(https) = self.https.clone().filter(|_| protocols.unwrap_or(true)) {
            let counted =
                self.https_connections
                    .acquire(from.ip(), HTTPS_PER_SOURCE_MAX, HTTPS_MAX);
            let counted = counted.ok_or_else(|| io::Error::other("too many HTTPS connections"))?;
            let stream = handshake.into_stream(https.tls_config()?).await?;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            // The stream carries the count, because a WebSocket outlives its HTTP connection.
            let stream = Breakable::of(counted, stream, Arc::default(), "");
            host_util::spawn(async move { https.serve(stream, is_http2, from).await });
            return Ok(None);
        }
        let stream = handshake.into_stream(config).await?;
        let shown = self.shown(&stream)?;
        let counted = match shown {
            // Another cluster must not be able to use up this node's descriptors.
            Credential::Nothing | Credential::Remote(_) => Some(
                anonymous
                    .acquire(from.ip(), ANONYMOUS_PER_SOURCE_MAX, ANONYMOUS_MAX)
                    .ok_or_else(|| {
                        io::Error::other("too many connections without a certificate")
                    })?,
            ),
            Credential::Local { .. } | Credential::Node(_) | Credential::Foreign(_) => None,
        };
        let broken = Arc::new(AtomicBool::new(false));
        if let Credential::Node(identity) = &shown {
            let mut of_nodes = self.of_nodes.locked();
            let of_node = of_nodes.entry(identity.node).or_default();
            of_node.retain(|other| other.strong_count() > 0);
            of_node.push(Arc::downgrade(&broken));
        }
        let remote = RemotePeer {
            caller: Caller {
                shown,
                from: from.to_string(),
            },
            _counted: counted,
        };
        let why = "its node was removed from the cluster";
        Ok(Some(Breakable::of(remote, stream, broken, why)))
    }

    /// Determines the cluster and node of the client's certificate, which TLS has already verified.
    fn shown(&self, stream: &tls::ServerStream<TcpStream>) -> io::Result<Credential> {
        let Some([leaf, above @ ..]) = stream.get_ref().1.peer_certificates() else {
            return Ok(Credential::Nothing);
        };
        let gone = || io::Error::other("this node's certificates were removed");
        let now = UnixTime::since_unix_epoch(Duration::from_nanos(host_util::clock::realtime_ns()));
        if let Ok(node) = self
            .cert_store
            .remotes()
            .node(leaf, above, Usage::Client, now)
        {
            return Ok(Credential::Remote(node));
        }
        let member = self
            .cert_store
            .anchors()
            .ok_or_else(gone)?
            .member(leaf, above, Usage::Client, now)
            .map_err(io::Error::other)?;
        Ok(match member {
            Member::Ours(identity) => Credential::Node(identity),
            Member::Foreign(name, _) => Credential::Foreign(name),
        })
    }

    /// Closes the connections of every node for which `removed` returns true.
    pub fn break_removed(&self, removed: impl Fn(NodeId) -> bool) {
        self.of_nodes.locked().retain(|node, connections| {
            let removed = removed(*node);
            if removed {
                for connection in connections.iter().filter_map(Weak::upgrade) {
                    connection.store(true, Ordering::Relaxed);
                }
            }
            !removed
        });
    }
}

/// The client of an accepted connection.
#[derive(Debug)]
pub struct RemotePeer {
    caller: Caller,
    _counted: Option<ConnectionSlot>,
}

/// A connection that has completed its TLS handshake.
pub type TlsConnection = Breakable<tls::ServerStream<TcpStream>, RemotePeer>;

impl Connected for TlsConnection {
    type ConnectInfo = Caller;
    fn connect_info(&self) -> Caller {
        self.whose().caller.clone()
    }
}

/// Decides whether a caller may make a call, given as `/service/Method`.
pub type Authorizer = Arc<dyn Fn(&Caller, &str) -> Result<(), Status> + Send + Sync>;

/// Runs an [`Authorizer`] before every service.
#[derive(Clone)]
pub struct AuthorizationLayer {
    authorizer: Authorizer,
}

impl AuthorizationLayer {
    pub fn new(authorizer: Authorizer) -> AuthorizationLayer {
        AuthorizationLayer { authorizer }
    }
}

impl<S> tower::Layer<S> for AuthorizationLayer {
    type Service = Authorized<S>;
    fn layer(&self, inner: S) -> Authorized<S> {
        Authorized {
            authorizer: self.authorizer.clone(),
            inner,
        }
    }
}

/// A service behind an [`Authorizer`].
#[derive(Clone)]
pub struct Authorized<S> {
    authorizer: Authorizer,
    inner: S,
}

pub(super) type HttpRequest = tonic::codegen::http::Request<tonic::body::Body>;
pub(super) type HttpResponse = tonic::codegen::http::Response<tonic::body::Body>;

pub(super) fn is_grpc(request: &HttpRequest) -> bool {
    let media_type = request.headers().get(header::CONTENT_TYPE);
    media_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

impl<S> tower::Service<HttpRequest> for Authorized<S>
where
    S: tower::Service<HttpRequest, Response = HttpResponse>,
{
    type Response = HttpResponse;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<HttpResponse, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: HttpRequest) -> Self::Future {
        // gRPC reports errors with status 200, which any other client would take for success.
        if !is_grpc(&request) {
            let mut response = HttpResponse::new(tonic::body::Body::empty());
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return Either::Right(ready(Ok(response)));
        }
        let caller = request.extensions().get::<Caller>();
        let judged = match caller {
            Some(caller) => (self.authorizer)(caller, request.uri().path()),
            None => Err(Status::unauthenticated("cannot identify the caller")),
        };
        match judged {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => {
                metrics::counter!("clusterd_calls_refused_total").increment(1);
                Either::Right(ready(Ok(status.into_http())))
            }
        }
    }
}
