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
//! Kernel TLS (`CONFIG_TLS`) would save a copy, but not every kernel has it, so records are always encrypted here.
//! [`kernel_seals`] reports whether a host supports it.

mod identity;
pub mod rdma;
mod verify;

pub use identity::{Fingerprint, Identity, IdentityError};

use crate::net::{Acceptor, BoxStream, Connector};
use async_trait::async_trait;
use futures::future::BoxFuture;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite};
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tokio_rustls::TlsStream;
use verify::{PinnedDestination, PinnedSource};

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::identity::IdentityError as DrawError;

/// What is spoken inside, so that a TLS port of something else is never taken for this one.
pub const ALPN: &[u8] = b"baton-memory/1";

/// Sealed bytes that wait for the network at most: a whole frame, so that it leaves in few system calls.
const SEALED_BYTES_MAX: usize = 1 << 20;

/// Bytes taken from the network at once: the record layer alone would ask for 4 KiB at a time.
const READ_AHEAD_BYTES: usize = 128 << 10;

/// How long who failed the handshake may take to read the alert.
const ALERT_MAX: Duration = Duration::from_millis(300);

/// What who failed the handshake may still send before the connection is dropped.
const ALERT_WASTE_BYTES: u64 = 64 << 10;

/// The stack refuses to be set up as it must be; a fault of the build, not of the peer.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up TLS 1.3: {0}")]
pub struct SetupError(#[from] rustls::Error);

/// The algorithms, the fastest here first; the destination takes the source's order.
///
/// With AES instructions AES-128-GCM seals two to three times as fast as ChaCha20-Poly1305, without them it is
/// the other way round. All three are beyond breaking, so speed decides.
pub fn provider() -> CryptoProvider {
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

/// Whether this host's kernel offers to seal TLS records (kTLS). Nothing here depends on it.
pub fn kernel_seals() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_ulp")
        .is_ok_and(|names| names.split_whitespace().any(|name| name == "tls"))
}

/// Makes a source's connections and seals them; talks to the announced destination only.
pub struct TlsConnector<C> {
    inner: C,
    tls: tokio_rustls::TlsConnector,
    uses_rdma: AtomicBool,
    devices: Option<rdma::Devices>,
}

impl<C> TlsConnector<C> {
    /// Over `inner`'s connections, as `identity`, to the monitor whose certificate is `destination`.
    ///
    /// # Errors
    /// See [`SetupError`].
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
        // The name below is nobody's.
        config.enable_sni = false;
        Ok(TlsConnector {
            inner,
            tls: Arc::new(config).into(),
            uses_rdma: AtomicBool::new(false),
            devices: None,
        })
    }

    /// The same, which asks the destination to take the bytes by RDMA.
    pub fn by_rdma(mut self, devices: rdma::Devices) -> TlsConnector<C> {
        let mut config = ClientConfig::clone(self.tls.config());
        config.alpn_protocols.insert(0, rdma::ALPN.to_vec());
        self.tls = Arc::new(config).into();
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
        let stream = self.inner.connect(channel).await?;
        let stream = BufReader::with_capacity(READ_AHEAD_BYTES, stream);
        let name = ServerName::try_from("monitor").map_err(io::Error::other)?;
        let tls = self
            .tls
            .connect_with(name, stream, |session| {
                session.set_buffer_limit(Some(SEALED_BYTES_MAX));
            })
            .await
            .map_err(|error| unproved("the destination", error))?;
        let (stream, by_rdma) = go_on(tls.into(), self.devices.as_ref(), rdma::End::Source).await?;
        self.uses_rdma.fetch_or(by_rdma, Ordering::Relaxed);
        Ok(stream)
    }

    fn uses_rdma(&self) -> bool {
        self.uses_rdma.load(Ordering::Relaxed)
    }

    fn send_small_packets(&self) {
        self.inner.send_small_packets();
    }
}

/// Takes a destination's connections and seals them; lets in the announced source only.
pub struct TlsAcceptor<A> {
    inner: A,
    tls: tokio_rustls::TlsAcceptor,
    expected: ExpectedSource,
    refused: Arc<AtomicU64>,
    devices: Option<rdma::Devices>,
}

impl<A> TlsAcceptor<A> {
    /// Over `inner`'s connections, as `identity`, from the monitor that `expected` is told of.
    ///
    /// # Errors
    /// See [`SetupError`].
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
        Ok(TlsAcceptor {
            inner,
            tls: Arc::new(config).into(),
            expected,
            refused: Arc::default(),
            devices: None,
        })
    }

    /// The same, which takes the bytes by RDMA from a source that asks for it.
    pub fn by_rdma(mut self, devices: rdma::Devices) -> TlsAcceptor<A> {
        let mut config = ServerConfig::clone(self.tls.config());
        config.alpn_protocols.insert(0, rdma::ALPN.to_vec());
        self.tls = Arc::new(config).into();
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
                // Anybody can make this happen as often as they like: the log grows with its logarithm.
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
    tls: &tokio_rustls::TlsAcceptor,
    expected: &ExpectedSource,
    devices: Option<&rdma::Devices>,
) -> io::Result<BoxStream> {
    let stream = securing.await?;
    if !expected.is_announced() {
        // Before any work is done for a stranger.
        return Err(refusal("no source has been announced yet"));
    }
    let stream = BufReader::with_capacity(READ_AHEAD_BYTES, stream);
    let accepting = tls.accept_with(stream, |session| {
        session.set_buffer_limit(Some(SEALED_BYTES_MAX));
    });
    let secured = match accepting.into_fallible().await {
        Ok(secured) => secured,
        Err((error, stream)) => {
            let _ = timeout(ALERT_MAX, let_read(stream)).await;
            return Err(unproved("the client", error));
        }
    };
    let session = secured.get_ref().1;
    let shown = session
        .peer_certificates()
        .and_then(|certificates| certificates.first())
        .map(Fingerprint::of);
    // Asked again: another source may have been announced during this handshake.
    if !shown.is_some_and(|shown| expected.prove(&shown)) {
        return Err(refusal("another source was announced during the handshake"));
    }
    Ok(go_on(secured.into(), devices, rdma::End::Destination)
        .await?
        .0)
}

/// Closing with bytes unread would take the alert away from under the peer.
async fn let_read(mut stream: BufReader<BoxStream>) {
    if stream.shutdown().await.is_ok() {
        let mut rest = stream.take(ALERT_WASTE_BYTES);
        let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    }
}

fn refusal(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

fn unproved(who: &str, error: io::Error) -> io::Error {
    let why = format!("{who} did not authenticate as the announced monitor: {error}");
    io::Error::new(error.kind(), why)
}

/// What follows the handshake, by the protocol that both know. Also returns whether the stream uses RDMA.
async fn go_on(
    tls: TlsStream<BufReader<BoxStream>>,
    devices: Option<&rdma::Devices>,
    end: rdma::End,
) -> io::Result<(BoxStream, bool)> {
    match (tls.get_ref().1.alpn_protocol(), devices) {
        (Some(ALPN), _) => Ok((Box::new(tls), false)),
        (Some(rdma::ALPN), Some(devices)) => rdma::detour(tls, devices, end).await,
        _ => Err(refusal("the peer does not support the migration protocol")),
    }
}

/// Which source a destination lets in. Clones are the same one.
///
/// The last announcement counts until a peer has proved to be the one announced. A source's node announces the
/// monitor that it will have send; should that monitor have been replaced before it connected, the node's later
/// word is the right one. Once one has proved its key the attempt is that monitor's, and a second one would mix
/// two machines' memory: from then on only a repetition is taken.
#[derive(Clone, Debug, Default)]
pub struct ExpectedSource(Arc<Mutex<Expectation>>);

#[derive(Clone, Copy, Debug, Default)]
enum Expectation {
    #[default]
    Nobody,
    Announced(Fingerprint),
    Proved(Fingerprint),
}

/// Another source has proved its key already.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a source with certificate {present} is already connected; cannot also accept {announced}")]
pub struct AlreadyProved {
    /// The one that is connected, or was.
    pub present: Fingerprint,
    /// The one announced.
    pub announced: Fingerprint,
}

impl ExpectedSource {
    /// Expects the monitor whose certificate has this fingerprint. Saying it again changes nothing.
    ///
    /// # Errors
    /// When another one has connected.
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

    /// Whether that is the one.
    fn admits(&self, shown: &Fingerprint) -> bool {
        match *self.lock() {
            Expectation::Nobody => false,
            Expectation::Announced(due) | Expectation::Proved(due) => due == *shown,
        }
    }

    /// Notes that a peer has proved this certificate; answers whether it is the one that is expected now.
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
