//! Configures TLS 1.3 with certificates that identify the members of a cluster.
//!
//! ```text
//!  root (pinned, or in the log) ──► issuing CA ──► certificate of a node
//!                                                  SAN URI  baton://<cluster>/node/<number>/<role>
//! ```
//! A certificate identifies a node, not an address, so host names are not compared. Every connection is verified in full:
//! there is no session resumption and no early data.

mod chain;
mod identity;
mod remote;
mod verify;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use chain::Usage;
pub use identity::{Identity, IdentityError};
pub use remote::{RemoteAnchors, RemoteNode};
pub use tokio_rustls::{client::TlsStream as ClientStream, server::TlsStream as ServerStream};
pub use verify::{Anchors, Expect, Member};

/// The time limit for a handshake, on both sides.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Only HTTP/2 is supported (RFC 9113 section 3.2).
const ALPN: &[u8] = b"h2";
/// Certificates in a chain at most: leaf, issuing CA, root, and one to spare.
pub const CHAIN_MAX: usize = 4;

/// A node's certificate chain and private key.
pub struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("certificates", &self.chain.len())
            .field("key", &"(secret)")
            .finish()
    }
}

impl Clone for Credentials {
    fn clone(&self) -> Credentials {
        Credentials {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the {what} is not valid PEM: {why}")]
    Pem {
        /// Certificate or key.
        what: &'static str,
        why: String,
    },
    /// The certificate and key do not match, or rustls refuses them.
    #[error("certificate and key cannot be used: {0}")]
    Unusable(#[from] rustls::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Parses a PEM text that has 1 to [`CHAIN_MAX`] certificates.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bad = |why: String| TlsError::Pem {
        what: "certificate",
        why,
    };
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
        .take(CHAIN_MAX + 1)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| bad(error.to_string()))?;
    match chain.len() {
        0 => Err(bad("it contains no certificate".into())),
        count if count > CHAIN_MAX => Err(bad(format!("over {CHAIN_MAX} certificates"))),
        _ => Ok(chain),
    }
}

/// Returns the SHA-256 of a certificate's DER form, which tokens pin.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    sha256(certificate)
}

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    hash
}

impl Credentials {
    /// Parses a chain, leaf first, and the leaf's key (PKCS #8).
    pub fn from_pem(chain: &str, key: &str) -> Result<Credentials, TlsError> {
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| TlsError::Pem {
            // The parser's error could quote the key.
            what: "key",
            why: "it contains no private key".into(),
        })?;
        Ok(Credentials {
            chain: certificates(chain)?,
            key,
        })
    }

    /// Returns the identity in the leaf certificate.
    pub fn identity(&self) -> Result<Identity, IdentityError> {
        let leaf = self.chain.first().ok_or(IdentityError::NoName)?;
        Identity::of(leaf)
    }
}

/// The host's wall clock, including any shift by a test.
#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_nanos(host_util::clock::realtime_ns()))
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let mut provider = rustls::crypto::ring::default_provider();
    // TLS 1.3 alone: the others are not built.
    provider
        .cipher_suites
        .retain(|suite| suite.version() == &rustls::version::TLS13);
    // This suite is the fastest with AES instructions, which every virtualization host has.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// Creates a client configuration that accepts only servers matching `expect`, and presents `credentials` on request.
pub fn client(
    expect: Expect,
    credentials: Option<&Credentials>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = provider();
    let verifier = Arc::new(verify::ServerVerifier::new(expect, &provider));
    let config = ClientConfig::builder_with_details(provider, Arc::new(Clock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match credentials {
        Some(own) => config.with_client_auth_cert(own.chain.clone(), own.key.clone_key())?,
        None => config.with_no_client_auth(),
    };
    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![ALPN.to_vec()];
    // The certificate names a member, not a host.
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// Creates a server configuration. Members present a certificate, which must be valid. Users with access tokens and
/// joining nodes present none.
pub fn server(anchors: Anchors, credentials: &Credentials) -> Result<Arc<ServerConfig>, TlsError> {
    server_with_remotes(anchors, RemoteAnchors::default(), credentials)
}

/// Like [`server`], but also accepts the nodes of paired clusters.
pub fn server_with_remotes(
    anchors: Anchors,
    remotes: RemoteAnchors,
    credentials: &Credentials,
) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = provider();
    let verifier = Arc::new(verify::ClientVerifier::new(anchors, remotes, &provider));
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(Clock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(credentials.chain.clone(), credentials.key.clone_key())?;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}

/// Performs the client's handshake, within [`HANDSHAKE_TIMEOUT`].
pub async fn connect<S>(config: Arc<ClientConfig>, stream: S) -> io::Result<ClientStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // Not sent: SNI is off.
    let name = ServerName::try_from("node.baton.invalid")
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    bounded(TlsConnector::from(config).connect(name, stream)).await
}

/// Performs the server's handshake, within [`HANDSHAKE_TIMEOUT`].
pub async fn accept<S>(config: Arc<ServerConfig>, stream: S) -> io::Result<ServerStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    bounded(TlsAcceptor::from(config).accept(stream)).await
}

async fn bounded<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs()),
            ))
        })
}

/// Parses root certificates from PEM texts.
pub fn root_store<'p>(pems: impl IntoIterator<Item = &'p str>) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for pem in pems {
        for certificate in certificates(pem)? {
            store.add(certificate)?;
        }
    }
    Ok(store)
}
