//! RPC-with-TLS (RFC 9289): encrypted and authenticated connections to storage servers.
//!
//! ```text
//!  client                                         server
//!    │  NULL, credential AUTH_TLS ───────────────►  │
//!    │  ◄─────────── success, verifier "STARTTLS"   │   nothing is sent unencrypted after this
//!    │  ClientHello (TLS 1.3, ALPN "sunrpc") ────►  │
//!    │  ◄──────────────────────── its certificate   │   must chain to the volume's authority and match the address's host
//!    │  ordinary calls, AUTH_SYS, under TLS  ────►  │
//! ```
//!
//! An attacker on the network path can strip the server's offer, so only the volume's record decides whether TLS is used. If it has
//! a certificate authority, every connection uses TLS or fails.
//!
//! The server's name is verified, and AUTH_SYS is still used inside the session. A client certificate is presented only if one is
//! configured ([`ClientTls::with_certificate`]); nodes have none yet.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

use crate::volume::{NfsTls, VolumeAddress};

pub(crate) mod handshake;
pub mod starttls;
mod stream;

pub use handshake::TlsError;
pub use stream::{ReadHalf, Stream, WriteHalf};

/// The protocol's name in the handshake (RFC 9289, section 5; registered as "sunrpc").
pub const ALPN: &[u8] = b"sunrpc";

/// The limit on an authority's PEM text, which is stored in the Raft log and in every machine file.
pub const CA_BYTES_MAX: usize = 16 << 10;

/// The limit on certificates in one PEM text.
const CA_CERTIFICATES_MAX: usize = 16;

/// The TLS configuration for one server: the trusted authorities, and an optional client certificate.
#[derive(Clone)]
pub struct ClientTls {
    /// Equality and hashing use only this PEM text and the certificate's.
    authority: Arc<str>,
    certificate: Option<Arc<str>>,
    config: Arc<ClientConfig>,
}

/// An invalid TLS configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientTlsError {
    #[error(
        "the certificate authority file has {bytes} bytes, and the limit is {CA_BYTES_MAX}: include only the \
         certificates that sign the storage server's certificate"
    )]
    TooLong { bytes: usize },
    #[error(
        "invalid certificate authority: {problem}; provide certificates in PEM format (`-----BEGIN CERTIFICATE-----`)"
    )]
    Authority { problem: String },
    #[error("invalid client certificate: {problem}")]
    Certificate { problem: String },
    #[error(
        "the volume requires TLS (`tls=require`), but no certificate authority was specified for its server: `clusterctl volume add … --tls-ca FILE`"
    )]
    NoAuthority,
    #[error(
        "a certificate authority was specified for a volume {why}: omit it, or change the address"
    )]
    Pointless { why: &'static str },
    #[error("`{host}` is neither an IP address nor a valid name for a certificate")]
    Host { host: String },
}

impl ClientTls {
    /// Trusts servers whose certificate chains to one of these PEM certificates.
    pub fn trusting(authority: &str) -> Result<ClientTls, ClientTlsError> {
        let config = base(authority)?.with_no_client_auth();
        Ok(ClientTls::finish(authority, None, config))
    }

    /// Like [`ClientTls::trusting`], and presents a certificate chain (PEM, leaf first) to servers that request one.
    pub fn with_certificate(
        authority: &str,
        certificate: &str,
        key: &str,
    ) -> Result<ClientTls, ClientTlsError> {
        let bad = |problem: String| ClientTlsError::Certificate { problem };
        let chain = certificates(certificate).map_err(bad)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|error| bad(format!("invalid private key: {error}")))?;
        let config = base(authority)?
            .with_client_auth_cert(chain, key)
            .map_err(|error| bad(error.to_string()))?;
        Ok(ClientTls::finish(authority, Some(certificate), config))
    }

    fn finish(authority: &str, certificate: Option<&str>, mut config: ClientConfig) -> ClientTls {
        config.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed session would accept a certificate that has since expired or been replaced. Connections are
        // long-lived, so full handshakes cost little.
        config.resumption = Resumption::disabled();
        ClientTls {
            authority: authority.into(),
            certificate: certificate.map(Into::into),
            config: Arc::new(config),
        }
    }

    /// Derives the configuration from a volume's address and its authority (PEM, possibly empty). Returns `None` for
    /// plain TCP, but never for an address that requires TLS.
    ///
    /// # Errors
    /// If the two contradict each other, or the authority is invalid.
    pub fn of_volume(
        url: &VolumeAddress,
        authority: &str,
    ) -> Result<Option<ClientTls>, ClientTlsError> {
        let why = match url {
            VolumeAddress::Nfs(url) => match (url.tls, authority.is_empty()) {
                (Some(NfsTls::Require), true) => return Err(ClientTlsError::NoAuthority),
                (Some(NfsTls::Off) | None, true) => return Ok(None),
                (Some(NfsTls::Require) | None, false) => {
                    server_name(&url.host)?;
                    return ClientTls::trusting(authority).map(Some);
                }
                (Some(NfsTls::Off), false) => "whose address has `tls=off`",
            },
            _ if authority.is_empty() => return Ok(None),
            VolumeAddress::Directory(_) => "that is a directory",
            VolumeAddress::Session(_) => "that is not an NFS volume",
            VolumeAddress::Lun(_) | VolumeAddress::Device(_) => "that is a device",
        };
        Err(ClientTlsError::Pointless { why })
    }

    /// Upgrades a new connection to TLS. Only the probe is sent unencrypted, even on failure.
    pub async fn secure(
        &self,
        stream: impl Into<Stream>,
        host: &str,
        program: (u32, u32),
    ) -> Result<Stream, TlsError> {
        handshake::connect(stream.into(), host, program, self.config.clone()).await
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("authority_bytes", &self.authority.len())
            .field("certificate", &self.certificate.is_some())
            .finish_non_exhaustive()
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        (&self.authority, &self.certificate) == (&other.authority, &other.certificate)
    }
}

impl Eq for ClientTls {}

impl Hash for ClientTls {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.authority.hash(state);
        self.certificate.hash(state);
    }
}

/// Returns the cryptography provider explicitly, so that no process-wide default applies.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub(crate) type NeedsIdentity =
    rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

pub(crate) fn base(authority: &str) -> Result<NeedsIdentity, ClientTlsError> {
    if authority.len() > CA_BYTES_MAX {
        return Err(ClientTlsError::TooLong {
            bytes: authority.len(),
        });
    }
    let bad = |problem: String| ClientTlsError::Authority { problem };
    let roots = roots(authority).map_err(bad)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| bad(error.to_string()))?;
    Ok(builder.with_root_certificates(roots))
}

/// Parses the certificates of a PEM text, in order. There must be at least one.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .take(CA_CERTIFICATES_MAX + 1)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("{error}"))?;
    match certificates.len() {
        0 => Err("it contains no certificate".into()),
        1..=CA_CERTIFICATES_MAX => Ok(certificates),
        _ => Err(format!(
            "it contains more than {CA_CERTIFICATES_MAX} certificates"
        )),
    }
}

/// Parses a PEM text into a store of trusted authorities.
pub fn roots(pem: &str) -> Result<Arc<rustls::RootCertStore>, String> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    Ok(Arc::new(roots))
}

/// Parses a host as an IP address or a DNS name, for certificate verification.
pub fn server_name(host: &str) -> Result<ServerName<'static>, ClientTlsError> {
    ServerName::try_from(host.to_owned()).map_err(|_| ClientTlsError::Host {
        host: host.to_owned(),
    })
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}
