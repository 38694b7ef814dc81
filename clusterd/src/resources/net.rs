//! Opens and accepts all connections between daemons. Migration streams between monitors use `migration-core` instead.
//!
//! [`Dialer`] connects, and [`serve`] accepts through the TLS listener. The source address, timeouts, keepalive,
//! `TCP_NODELAY`, size limits and peer authentication are therefore configured in one place.

mod breakable;
mod caller;
mod dispatch;
mod keepalive;
mod paths;
mod removed;
mod tls_listener;

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::NodeId;
use cluster_model::replicated::state::NodeAddress;
use futures::stream::{FuturesUnordered, StreamExt};
use host_util::lock::MutexExt;
use hyper_util::rt::TokioIo;
use proto::tls;
use rustls::ClientConfig;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server, Uri};
use tower::Layer;

use self::keepalive::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use crate::resources::certificates::{CertificateStore, CertificateStoreError, TlsClientSetup};

pub use self::breakable::Breakable;
pub use self::caller::{Caller, Credential};
pub(crate) use self::dispatch::TrustedProxies;
pub(crate) use self::keepalive::keepalive;
pub(crate) use self::paths::{Paths, PeerLinks, Route};
pub(crate) use self::removed::removed_status;
pub use self::removed::says_removed;
pub use self::tls_listener::{AuthorizationLayer, Authorizer, TlsConnection, TlsListener};
pub(crate) use self::tls_listener::{HttpsConnection, HttpsServer};
/// The message size limit, set by the Raft log. Node reports are smaller.
pub use raft::MESSAGE_BYTES_MAX;

/// Includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The time that a link has to accept a connection before the next one is tried too.
const LINK_HEAD_START: Duration = Duration::from_millis(250);
/// The time for open requests to finish at shutdown.
const STOP_GRACE: Duration = Duration::from_secs(1);
/// The limit on one peer's concurrent requests. A few dozen are normal.
const STREAMS_MAX: u32 = 1_024;
/// HTTP/2 window, bytes: a whole batch of entries goes out without waiting for an update.
const WINDOW_BYTES: u32 = 4 << 20;
/// The largest HTTP/2 frame that is accepted: efficient for uploads, and short enough not to delay a heartbeat.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// A shared channel is closed after this long without a use, or the keepalives of a cluster would grow with the square of its nodes.
const CHANNEL_IDLE_MAX: Duration = Duration::from_secs(30);
/// The limit on cached channels to paired clusters.
const CHANNELS_MAX: usize = 4_096;
const LINK_CUT: &str = "this link was cut deliberately";
/// The error that ends a connection made without a valid certificate.
const NEW_CERTIFICATE: &str = "reconnecting with this node's new certificate";

/// Connects to other nodes, over the best link to each. Clones share their channels.
#[derive(Clone, Debug)]
pub struct Dialer {
    inner: Arc<DialerInner>,
}

#[derive(Debug)]
struct DialerInner {
    local: IpAddr,
    cert_store: CertificateStore,
    /// Channels by address, with the time of their last use.
    shared: Mutex<HashMap<String, (Channel, Instant)>>,
    /// Channels to paired clusters, by cluster ID and address.
    remote: Mutex<HashMap<(String, String), Channel>>,
    /// The last known address of each paired cluster's leader.
    remote_leaders: Mutex<HashMap<String, String>>,
    links: Links,
    paths: Paths,
}

/// A request that fills a jumbo frame, so that a link with too small an MTU does not deliver it.
pub(crate) fn large_probe() -> proto::peer::LinkTestRequest {
    proto::peer::LinkTestRequest {
        data: vec![0; 9_000],
    }
}

impl Dialer {
    /// Creates a dialer that presents the certificate in `cert_store`. Connections come from the listen address `local`,
    /// so that peers and packet filters know the node by one address on each network.
    pub fn new(local: IpAddr, cert_store: CertificateStore) -> Dialer {
        Dialer {
            inner: Arc::new(DialerInner {
                local,
                cert_store,
                shared: Mutex::default(),
                remote: Mutex::default(),
                remote_leaders: Mutex::default(),
                links: Links::default(),
                paths: Paths::default(),
            }),
        }
    }

    /// Returns the address that a node has announced recently, or else the one in this replica.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.inner.cert_store.address_of(node)
    }

    /// Returns the shared channel to `host:port`, for short requests. It connects on first use and after failures;
    /// while it cannot, requests fail at once with `Unavailable`.
    pub fn channel(&self, address: &str) -> Result<Channel, AddressError> {
        let (mut shared, now) = (self.inner.shared.locked(), Instant::now());
        let channel = match shared.get(address) {
            Some((channel, _)) => channel.clone(),
            None => self.dedicated(address)?,
        };
        shared.retain(|_, (_, used)| now - *used < CHANNEL_IDLE_MAX);
        shared.insert(address.to_owned(), (channel.clone(), now));
        Ok(channel)
    }

    /// Opens a separate connection to `host:port`, for traffic that other requests must not delay.
    pub fn dedicated(&self, address: &str) -> Result<Channel, AddressError> {
        self.over_best_link(address, false)
    }

    /// With `follows_moves`, the connection also ends when a better link returns, and not only when its own fails.
    fn over_best_link(&self, address: &str, follows_moves: bool) -> Result<Channel, AddressError> {
        let (paths, local, peer) = (
            self.inner.paths.clone(),
            self.inner.local,
            address.to_owned(),
        );
        let routes = Arc::new(move || paths.routes(&peer, local, follows_moves));
        self.to_node(address, routes)
    }

    /// Opens a separate connection to the node at `address` over one of its links.
    pub(crate) fn over_link(
        &self,
        address: &str,
        link: &NodeAddress,
    ) -> Result<Channel, AddressError> {
        let route = Route::new(&link.address, self.source_on(&link.network));
        self.to_node(address, Arc::new(move || vec![route.clone()]))
    }

    fn to_node(&self, address: &str, routes: RouteSource) -> Result<Channel, AddressError> {
        let (cert_store, peer) = (self.inner.cert_store.clone(), address.to_owned());
        // Evaluated for each connection, because certificates and node addresses change.
        let introduction = Arc::new(move || cert_store.introduction(&peer));
        channel_over(address, routes, self.inner.links.clone(), introduction)
    }

    fn source_on(&self, network: &str) -> IpAddr {
        self.inner.paths.source_on(network, self.inner.local)
    }

    /// Records the reply to a probe of a link to the node at `address`.
    pub(crate) fn link_replied(&self, address: &str, link: &NodeAddress) {
        if self.inner.paths.replied(address, link) {
            // Requests in progress stay on their link for as long as it works.
            self.inner.shared.locked().remove(address);
        }
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.inner.paths
    }

    /// Opens a separate connection to whichever node of this cluster answers at `host:port`.
    pub(crate) fn any_member(&self, address: &str) -> Result<Channel, AddressError> {
        let cert_store = self.inner.cert_store.clone();
        let introduction = Arc::new(move || cert_store.introduction_to(Vec::new()));
        self.connecting(address, introduction)
    }

    /// Opens a separate connection that only `config` verifies, for a node that has no certificate yet.
    pub fn with_config(
        &self,
        address: &str,
        config: Arc<ClientConfig>,
    ) -> Result<Channel, AddressError> {
        self.connecting(address, Arc::new(move || Ok(config.clone().into())))
    }

    /// The shared channel to a node of a paired cluster.
    pub(crate) fn remote_channel(
        &self,
        cluster: &str,
        address: &str,
    ) -> Result<Channel, AddressError> {
        let key = (cluster.to_owned(), address.to_owned());
        let mut channels = self.inner.remote.locked();
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let (cert_store, cluster) = (self.inner.cert_store.clone(), cluster.to_owned());
        let introduction = Arc::new(move || cert_store.remote_introduction(&cluster));
        let channel = self.connecting(address, introduction)?;
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        Ok(channels.entry(key).or_insert(channel).clone())
    }

    /// Makes the next call to that node use a new connection.
    pub(crate) fn forget_remote_channel(&self, cluster: &str, address: &str) {
        self.inner
            .remote
            .locked()
            .remove(&(cluster.to_owned(), address.to_owned()));
    }

    pub(crate) fn remote_leader(&self, cluster: &str) -> Option<String> {
        self.inner.remote_leaders.locked().get(cluster).cloned()
    }

    pub(crate) fn set_remote_leader(&self, cluster: &str, address: String) {
        self.inner
            .remote_leaders
            .locked()
            .insert(cluster.to_owned(), address);
    }

    fn connecting(&self, address: &str, introduction: TlsSource) -> Result<Channel, AddressError> {
        channel_from(
            self.inner.local,
            address,
            self.inner.links.clone(),
            introduction,
        )
    }

    /// Returns the switches with which tests cut links.
    pub fn links(&self) -> &Links {
        &self.inner.links
    }
}

/// Opens a channel that only `config` verifies, from a host that is not a node.
pub fn stranger(
    local: IpAddr,
    address: &str,
    config: Arc<ClientConfig>,
) -> Result<Channel, AddressError> {
    let introduction: TlsSource = Arc::new(move || Ok(config.clone().into()));
    channel_from(local, address, Links::default(), introduction)
}

/// Lists the routes for a new connection, most preferred first.
type RouteSource = Arc<dyn Fn() -> Vec<Route> + Send + Sync>;

/// Sets up TLS for a new connection. Each type of closure would compile tonic's whole client again.
type TlsSource = Arc<dyn Fn() -> Result<TlsClientSetup, CertificateStoreError> + Send + Sync>;

fn channel_from(
    local: IpAddr,
    address: &str,
    links: Links,
    introduction: TlsSource,
) -> Result<Channel, AddressError> {
    let route = Route::new(address, local);
    let routes = Arc::new(move || vec![route.clone()]);
    channel_over(address, routes, links, introduction)
}

fn channel_over(
    address: &str,
    routes: RouteSource,
    links: Links,
    introduction: TlsSource,
) -> Result<Channel, AddressError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .ok()
        .filter(|endpoint| endpoint.uri().port_u16().is_some())
        .ok_or_else(|| AddressError {
            address: address.to_owned(),
        })?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    Ok(
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            let (links, introduction, routes) = (links.clone(), introduction.clone(), routes());
            async move {
                let connecting = async {
                    let stream = connect_first(routes, &links).await?;
                    let with = introduction().map_err(io::Error::other)?;
                    let stream = tls::connect(with.config, stream).await?;
                    Ok(Breakable::new(stream, with.outdated, NEW_CERTIFICATE))
                };
                match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                    Ok(connected) => connected.map(TokioIo::new),
                    Err(_) => Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        format!(
                            "{} did not answer within {} ms",
                            uri.authority()
                                .map_or("the node", |address| address.as_str()),
                            CONNECT_TIMEOUT.as_millis()
                        ),
                    )),
                }
            }
        })),
    )
}

/// Connects over the first route that answers. Nobody probes the links between some nodes, so all routes are tried.
async fn connect_first(routes: Vec<Route>, links: &Links) -> io::Result<Breakable<TcpStream>> {
    let attempts = routes
        .into_iter()
        .zip(0..)
        .map(|(route, place)| async move {
            if place > 0 {
                tokio::time::sleep(LINK_HEAD_START * place).await;
            }
            let uri: Uri = format!("http://{}", route.address)
                .parse()
                .map_err(io::Error::other)?;
            let stream = connect(&uri, route.source, links).await?;
            Ok::<_, io::Error>(stream.interrupted_by(route.ended))
        });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut first_error = None;
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(stream) => return Ok(stream),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}

/// Whether packets reach a port. A host that refuses the connection has received them.
pub(crate) async fn reaches_port(address: SocketAddr) -> bool {
    let source = match address {
        SocketAddr::V4(_) => IpAddr::from([0; 4]),
        SocketAddr::V6(_) => IpAddr::from([0; 16]),
    };
    let links = Links::default();
    match tokio::time::timeout(CONNECT_TIMEOUT, connect_to(address, source, &links)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

/// Returns the address from which the kernel would send to a host. Sends nothing.
pub(crate) fn source_towards(destination: IpAddr) -> io::Result<IpAddr> {
    let any = match destination {
        IpAddr::V4(_) => IpAddr::from([0; 4]),
        IpAddr::V6(_) => IpAddr::from([0; 16]),
    };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    // Any port but 0 will do.
    socket.connect((destination, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the addresses that accept a TCP connection.
pub async fn listening(local: IpAddr, addresses: impl Iterator<Item = String>) -> Vec<String> {
    let links = Links::default();
    let asked = addresses.map(|address| {
        let links = &links;
        async move {
            let uri: Uri = format!("http://{address}").parse().ok()?;
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(&uri, local, links));
            connected.await.ok()?.ok().map(|_| address)
        }
    });
    let found = futures::future::join_all(asked).await;
    found.into_iter().flatten().collect()
}

/// An address that is not `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{address}` is not an address: use host:port")]
pub struct AddressError {
    pub address: String,
}

async fn connect(uri: &Uri, local: IpAddr, links: &Links) -> io::Result<Breakable<TcpStream>> {
    let bad = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{uri} has no host and port"),
        )
    };
    let host = uri.host().ok_or_else(bad)?.trim_matches(['[', ']']);
    let port = uri.port_u16().ok_or_else(bad)?;
    let mut last = io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
    for address in tokio::net::lookup_host((host, port)).await? {
        match connect_to(address, local, links).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect_to(
    address: SocketAddr,
    local: IpAddr,
    links: &Links,
) -> io::Result<Breakable<TcpStream>> {
    let cut = links.switch(address);
    if cut.load(Ordering::Relaxed) {
        return Err(io::Error::new(io::ErrorKind::ConnectionReset, LINK_CUT));
    }
    let socket = match (address, local) {
        (SocketAddr::V4(_), IpAddr::V4(_)) => TcpSocket::new_v4()?,
        (SocketAddr::V6(_), IpAddr::V6(_)) => TcpSocket::new_v6()?,
        _ => {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                format!("{address} cannot be reached from {local}: one is IPv4, the other IPv6"),
            ));
        }
    };
    if !local.is_unspecified() {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive())?;
    Ok(Breakable::new(stream, cut, LINK_CUT))
}

/// Links that tests have cut. No data passes to or from these addresses.
///
/// A partition requires cutting the link in both nodes' dialers.
#[derive(Clone, Debug, Default)]
pub struct Links {
    switches: Arc<Mutex<HashMap<SocketAddr, Arc<AtomicBool>>>>,
}

impl Links {
    /// Cuts the link to `address`. Open connections fail at their next use.
    pub fn cut(&self, address: SocketAddr) {
        self.switch(address).store(true, Ordering::Relaxed);
    }

    /// Allows new connections to `address`.
    pub fn heal(&self, address: SocketAddr) {
        // Earlier connections stay broken, because they hold the old switch.
        self.switches.locked().remove(&address);
    }

    fn switch(&self, address: SocketAddr) -> Arc<AtomicBool> {
        self.switches.locked().entry(address).or_default().clone()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot serve peers on {address}")]
pub struct ServeError {
    address: SocketAddr,
    #[source]
    source: tonic::transport::Error,
}

/// Serves `routes` to authorized TLS clients until `stop` resolves. Open requests then get one second to finish.
pub async fn serve(
    listener: TcpListener,
    tls_listener: &TlsListener,
    authorizer: Authorizer,
    routes: Routes,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    let address = listener
        .local_addr()
        .unwrap_or_else(|_| SocketAddr::from(([0, 0, 0, 0], 0)));
    let arriving = ReceiverStream::new(tls_listener.open(listener));
    let (stopping, mut stopped) = tokio::sync::watch::channel(false);
    let signal = async move {
        stop.await;
        stopping.send_replace(true);
    };
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX);
    let service = AuthorizationLayer::new(authorizer).layer(routes.prepare());
    let service = tls_listener.dispatch(service);
    let server = server.serve_with_incoming_shutdown(service, arriving, signal);
    let overdue = async move {
        if stopped.wait_for(|stopped| *stopped).await.is_err() {
            // The server has ended by itself and dropped the signal.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(STOP_GRACE).await;
    };
    tokio::select! {
        served = server => served.map_err(|source| ServeError { address, source }),
        () = overdue => {
            tracing::debug!(%address, "peer requests were still in progress at shutdown");
            Ok(())
        }
    }
}

impl raft::Dial for Dialer {
    fn address_of(&self, node: NodeId) -> Option<String> {
        Dialer::address_of(self, node)
    }

    fn channel(&self, address: &str) -> io::Result<Channel> {
        let wrong = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
        Dialer::channel(self, address).map_err(wrong)
    }

    fn dedicated(&self, address: &str) -> io::Result<Channel> {
        let wrong = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
        self.over_best_link(address, true).map_err(wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dialer() -> Dialer {
        let authority = crate::resources::certificates::ephemeral::Authority::new().unwrap();
        let cert_store = authority
            .keeper(cluster_model::NodeId(1), cluster_model::NodeRole::Voter)
            .unwrap();
        Dialer::new(IpAddr::from([127, 0, 0, 1]), cert_store)
    }

    #[tokio::test(start_paused = true)]
    async fn only_channels_in_use_stay_open() {
        let dialer = dialer();
        dialer.channel("127.0.0.2:7").unwrap();
        for open in [2, 1] {
            tokio::time::advance(CHANNEL_IDLE_MAX / 2).await;
            dialer.channel("127.0.0.3:7").unwrap();
            assert_eq!(dialer.inner.shared.locked().len(), open);
        }
    }

    #[tokio::test]
    async fn an_address_without_a_port_is_refused() {
        let dialer = dialer();
        for bad in ["", "127.0.0.1", "host name:7", "a/b"] {
            assert!(dialer.channel(bad).is_err(), "{bad}");
        }
        assert!(dialer.channel("127.0.0.1:7").is_ok());
    }

    #[tokio::test]
    async fn cut_link_breaks_its_connections() {
        use tokio::io::AsyncWriteExt;
        let listener = TcpListener::bind("127.0.0.3:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let links = Links::default();
        let local = IpAddr::from([127, 0, 0, 2]);
        let mut stream = connect_to(address, local, &links).await.unwrap();
        let (_accepted, from) = listener.accept().await.unwrap();
        assert_eq!(from.ip(), local);
        assert!(stream.stream.nodelay().unwrap());
        stream.write_all(b"x").await.unwrap();
        links.cut(address);
        assert!(stream.write_all(b"x").await.is_err());
        assert!(connect_to(address, local, &links).await.is_err());
        links.heal(address);
        assert!(
            stream.write_all(b"x").await.is_err(),
            "a broken connection stays broken"
        );
        assert!(connect_to(address, local, &links).await.is_ok());
    }
}
