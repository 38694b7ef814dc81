//! TLS 1.3 for migration connections, with each side's certificate pinned by the other.
//!
//! A guest that escapes gains whatever its monitor has, so a monitor never holds the node's identity. It generates a key at startup
//! and keeps it only in memory. The daemons exchange the certificates' fingerprints over their own connections. There is no
//! authority, name or expiry to check: a certificate either matches the announced one exactly or is rejected.
//!
//! ```text
//!  source                                        destination
//!  Identity::draw   ── fingerprint (clusterd) ──► ExpectedSource::announce
//!  TlsConnector     ◄── fingerprint (clusterd) ── Identity::draw
//!  ClientHello      ─────────────────────────►    closed if no source is announced
//!                   ◄─────────────────────────    certificate, signature: the source disconnects unless they match
//!  certificate, signature  ──────────────────►    rejected unless they match; from then on no other source is accepted
//!  Hello(ticket)    ─────────────────────────►    admission, which is independent of TLS
//! ```
//!
//! Resumption and early data are disabled, because both would admit a peer that did not sign this handshake.
//!
//! The kernel protects the records if it can ([`kernel_seals`]), and rustls does otherwise. The peer sees no difference.

mod identity;
mod kernel;
pub mod rdma;
mod session;
mod stream;
mod verify;

pub use identity::{Fingerprint, Identity, IdentityError};

use crate::net::{Acceptor, BoxStream, Connector};
use crate::relay::{self, relayed};
use async_trait::async_trait;
use futures::future::BoxFuture;
use host_util::lock::MutexExt;
use kernel::KernelStream;
use rustls::client::UnbufferedClientConnection;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite};
use session::Session;
use std::any::Any;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use stream::TlsStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use verify::{PinnedDestination, PinnedSource};

/// The application protocol name, which prevents confusion with any other TLS service.
pub const ALPN: &[u8] = b"baton-memory/1";

/// The time allowed for a rejected peer to read the alert.
const ALERT_MAX: Duration = Duration::from_millis(300);

/// The most input that is discarded from a rejected peer before closing.
const ALERT_WASTE_BYTES: u64 = 64 << 10;

/// rustls rejected the configuration. This is a fault of the build, not of the peer.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up TLS 1.3: {0}")]
pub struct SetupError(#[from] rustls::Error);

/// Returns the cipher suites, fastest first for this host. The destination follows the source's order.
///
/// With AES instructions, AES-128-GCM is two to three times as fast as ChaCha20-Poly1305; without them, the reverse
/// holds. All three suites are secure, so speed decides.
pub fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    CryptoProvider {
        cipher_suites: suites(aes_is_fast()),
        ..ring::default_provider()
    }
}

fn suites(aes_is_fast: bool) -> Vec<SupportedCipherSuite> {
    use ring::cipher_suite::{
        TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
    };
    let mut suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384];
    let chacha_at = if aes_is_fast { suites.len() } else { 0 };
    suites.insert(chacha_at, TLS13_CHACHA20_POLY1305_SHA256);
    suites
}

/// Whether the processor has instructions for AES and for GCM's multiplication.
fn aes_is_fast() -> bool {
    #[cfg(target_arch = "x86_64")]
    {
        std::arch::is_x86_feature_detected!("aes")
            && std::arch::is_x86_feature_detected!("pclmulqdq")
    }
    #[cfg(not(target_arch = "x86_64"))]
    {
        false
    }
}

/// Whether the kernel protects the records of TCP connections. That needs Linux 6.14, with the `tls` module loaded.
pub fn kernel_seals() -> bool {
    kernel::is_available()
}

/// Returns the TCP socket that carries a TLS stream.
pub(crate) fn tcp_under(stream: &BoxStream) -> Option<&TcpStream> {
    let stream: &dyn Any = &**stream;
    match stream.downcast_ref::<TlsStream>() {
        Some(tls) => relay::tcp(tls.transport()),
        None => stream.downcast_ref::<KernelStream>()?.tcp().ok(),
    }
}

/// Opens the source's TLS connections, only to the announced destination.
pub struct TlsConnector<C> {
    inner: C,
    tls: Arc<ClientConfig>,
    uses_rdma: AtomicBool,
    devices: Option<rdma::Devices>,
}

impl<C> TlsConnector<C> {
    /// Wraps `inner`. Authenticates as `identity`, and requires the certificate `destination`.
    pub fn new(
        inner: C,
        identity: &Identity,
        destination: Fingerprint,
    ) -> Result<TlsConnector<C>, SetupError> {
        let provider = Arc::new(provider());
        let verifier = PinnedDestination::new(destination, &provider);
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(identity.resolver());
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        config.enable_early_data = false;
        config.enable_secret_extraction = true;
        // The server name is only a placeholder.
        config.enable_sni = false;
        Ok(TlsConnector {
            inner,
            tls: Arc::new(config),
            uses_rdma: AtomicBool::new(false),
            devices: None,
        })
    }

    /// Offers RDMA to the destination.
    pub fn by_rdma(mut self, devices: rdma::Devices) -> TlsConnector<C> {
        let mut config = ClientConfig::clone(&self.tls);
        config.alpn_protocols.insert(0, rdma::ALPN.to_vec());
        self.tls = Arc::new(config);
        self.devices = Some(devices);
        self
    }
}

impl<C> fmt::Debug for TlsConnector<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsConnector")
    }
}

#[async_trait]
impl<C: Connector> Connector for TlsConnector<C> {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        let stream = relayed(self.inner.connect(channel).await?);
        let name = ServerName::try_from("monitor").map_err(io::Error::other)?;
        let client = UnbufferedClientConnection::new(self.tls.clone(), name);
        let mut tls = TlsStream::new(stream, Session::Client(client.map_err(io::Error::other)?));
        (tls.handshake().await).map_err(|error| authentication_error("the destination", error))?;
        let (stream, by_rdma) =
            select_transport(tls, self.devices.as_ref(), rdma::End::Source).await?;
        self.uses_rdma.fetch_or(by_rdma, Ordering::Relaxed);
        Ok(stream)
    }

    fn uses_rdma(&self) -> bool {
        self.uses_rdma.load(Ordering::Relaxed)
    }

    fn is_authenticated(&self) -> bool {
        true
    }

    fn send_small_packets(&self) {
        self.inner.send_small_packets();
    }
}

/// Accepts the destination's TLS connections, only from the announced source.
pub struct TlsAcceptor<A> {
    inner: A,
    tls: Arc<ServerConfig>,
    expected: ExpectedSource,
    refused: Arc<AtomicU64>,
    devices: Option<rdma::Devices>,
}

impl<A> TlsAcceptor<A> {
    /// Wraps `inner`. Authenticates as `identity`, and admits the source that is announced to `expected`.
    pub fn new(
        inner: A,
        identity: &Identity,
        expected: ExpectedSource,
    ) -> Result<TlsAcceptor<A>, SetupError> {
        let provider = Arc::new(provider());
        let verifier = PinnedSource::new(expected.clone(), &provider);
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(identity.resolver());
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        config.enable_secret_extraction = true;
        Ok(TlsAcceptor {
            inner,
            tls: Arc::new(config),
            expected,
            refused: Arc::default(),
            devices: None,
        })
    }

    /// Accepts RDMA if the source offers it.
    pub fn by_rdma(mut self, devices: rdma::Devices) -> TlsAcceptor<A> {
        let mut config = ServerConfig::clone(&self.tls);
        config.alpn_protocols.insert(0, rdma::ALPN.to_vec());
        self.tls = Arc::new(config);
        self.devices = Some(devices);
        self
    }
}

impl<A> fmt::Debug for TlsAcceptor<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsAcceptor")
    }
}

#[async_trait]
impl<A: Acceptor> Acceptor for TlsAcceptor<A> {
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>> {
        let securing = self.inner.accept().await?;
        let (tls, expected) = (self.tls.clone(), self.expected.clone());
        let refused = Arc::clone(&self.refused);
        let devices = self.devices.clone();
        Ok(Box::pin(async move {
            let secured = secure(securing, &tls, &expected, devices.as_ref()).await;
            if let Err(error) = &secured {
                // Any client can trigger this at will, so log only at powers of two.
                let times = refused.fetch_add(1, Ordering::Relaxed) + 1;
                if times.is_power_of_two() {
                    tracing::warn!(%error, times, "a migration connection was refused");
                }
            }
            secured
        }))
    }
}

async fn secure(
    securing: BoxFuture<'static, io::Result<BoxStream>>,
    tls: &Arc<ServerConfig>,
    expected: &ExpectedSource,
    devices: Option<&rdma::Devices>,
) -> io::Result<BoxStream> {
    let stream = securing.await?;
    if !expected.is_announced() {
        // Reject before doing any work for an unauthenticated client.
        return Err(refusal("no source has been announced yet"));
    }
    let server = UnbufferedServerConnection::new(tls.clone()).map_err(io::Error::other)?;
    let mut secured = TlsStream::new(relayed(stream), Session::Server(server));
    if let Err(error) = secured.handshake().await {
        let _ = timeout(ALERT_MAX, drain_after_alert(secured.into_parts().0)).await;
        return Err(authentication_error("the client", error));
    }
    let shown = (secured.state())
        .peer_certificates()
        .and_then(|certificates| certificates.first())
        .map(Fingerprint::of);
    // Check again, because another source may have been announced during the handshake.
    if !shown.is_some_and(|shown| expected.prove(&shown)) {
        return Err(refusal("another source was announced during the handshake"));
    }
    Ok(select_transport(secured, devices, rdma::End::Destination)
        .await?
        .0)
}

/// Drains the input, because closing with unread data could destroy the alert.
async fn drain_after_alert(mut stream: BoxStream) {
    if stream.shutdown().await.is_ok() {
        let mut rest = stream.take(ALERT_WASTE_BYTES);
        let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    }
}

fn refusal(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

fn authentication_error(peer: &str, error: io::Error) -> io::Error {
    let why = format!("{peer} did not authenticate as the announced monitor: {error}");
    io::Error::new(error.kind(), why)
}

/// Continues with the negotiated application protocol. Also returns whether the stream uses RDMA.
async fn select_transport(
    tls: TlsStream,
    devices: Option<&rdma::Devices>,
    end: rdma::End,
) -> io::Result<(BoxStream, bool)> {
    match (tls.state().alpn_protocol(), devices) {
        (Some(ALPN), _) => Ok((kernel::offload(tls)?, false)),
        (Some(rdma::ALPN), Some(devices)) => rdma::switch_to_rdma(tls, devices, end).await,
        _ => Err(refusal("the peer does not support the migration protocol")),
    }
}

/// The source that a destination admits. Clones share the state.
///
/// The latest announcement applies until a peer authenticates, because the source's monitor may be replaced before it
/// connects. After that the source is fixed: a second one would mix the memory of two VMs.
#[derive(Clone, Debug, Default)]
pub struct ExpectedSource(Arc<Mutex<Expectation>>);

#[derive(Clone, Copy, Debug, Default)]
enum Expectation {
    #[default]
    Nobody,
    Announced(Fingerprint),
    Proved(Fingerprint),
}

/// Another source has already authenticated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a source with certificate {present} is already connected; cannot also accept {announced}")]
pub struct AlreadyProved {
    /// The source that has authenticated.
    pub present: Fingerprint,
    pub announced: Fingerprint,
}

impl ExpectedSource {
    /// Expects the monitor with this certificate fingerprint. Idempotent.
    ///
    /// # Errors
    /// If another one has connected.
    pub fn announce(&self, announced: Fingerprint) -> Result<(), AlreadyProved> {
        let mut expectation = self.lock();
        match *expectation {
            Expectation::Proved(present) if present != announced => {
                Err(AlreadyProved { present, announced })
            }
            Expectation::Proved(_) => Ok(()),
            Expectation::Nobody | Expectation::Announced(_) => {
                *expectation = Expectation::Announced(announced);
                Ok(())
            }
        }
    }

    fn is_announced(&self) -> bool {
        !matches!(*self.lock(), Expectation::Nobody)
    }

    /// Whether this is the expected certificate.
    fn admits(&self, shown: &Fingerprint) -> bool {
        match *self.lock() {
            Expectation::Nobody => false,
            Expectation::Announced(due) | Expectation::Proved(due) => due == *shown,
        }
    }

    /// Fixes an authenticated peer as the source. Returns `false` if it is not the one expected now.
    fn prove(&self, shown: &Fingerprint) -> bool {
        let mut expectation = self.lock();
        match *expectation {
            Expectation::Announced(due) | Expectation::Proved(due) if due == *shown => {
                *expectation = Expectation::Proved(due);
                true
            }
            _ => false,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Expectation> {
        self.0.locked()
    }
}

#[cfg(test)]
mod tests;
