//! The embedded server's TLS configuration: its certificate, and whether clients need one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use storage_disk::tls::{ALPN, Stream, certificates, provider, roots};

mod self_signed;

pub use self_signed::SelfSignedError;

/// The largest certificate, key or authority file read.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The timeout for the handshake. Without it, stalled clients could use up all connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The embedded server's TLS options. By default, TLS is disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct TlsArgs {
    /// Offer TLS with this certificate (PEM: the server certificate, then its chain)
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Offer TLS with a self-signed certificate stored in this directory; pass its `ca.pem`
    /// to `clusterctl volume add --tls-ca`
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["tls_cert", "tls_key"])]
    pub tls_self_signed: Option<PathBuf>,
    /// Add a name or address to the self-signed certificate, besides the listen address
    #[arg(long, value_name = "NAME", requires = "tls_self_signed")]
    pub tls_name: Vec<String>,
    /// Require a client certificate signed by one of these authorities (PEM), and reject calls without TLS
    #[arg(long, value_name = "FILE")]
    pub tls_client_ca: Option<PathBuf>,
    /// Reject calls without TLS (AUTH_TOOWEAK)
    #[arg(long)]
    pub tls_only: bool,
}

/// An invalid TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum ServerTlsError {
    #[error("cannot read {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} cannot be used: {problem}", path.display())]
    Unusable { path: PathBuf, problem: String },
    #[error(
        "{flag} needs a server certificate: specify either --tls-cert and --tls-key, or --tls-self-signed"
    )]
    NoCertificate { flag: &'static str },
    #[error(transparent)]
    SelfSigned(#[from] SelfSignedError),
}

/// The server's loaded TLS configuration.
#[derive(Clone)]
pub struct ServerTls {
    acceptor: TlsAcceptor,
    only: bool,
    pub(crate) handshake_timeout: Duration,
}

impl std::fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerTls")
            .field("only", &self.only)
            .finish_non_exhaustive()
    }
}

/// Loads the configured files, first generating a self-signed certificate for `listen` if one is requested and missing.
/// Returns `None` if TLS is not configured. Blocks.
pub fn server_tls(args: &TlsArgs, listen: IpAddr) -> Result<Option<ServerConfig>, ServerTlsError> {
    let (certificate, key) = match (&args.tls_self_signed, &args.tls_cert, &args.tls_key) {
        (Some(directory), None, None) => {
            let names = self_signed::names(listen, &args.tls_name)?;
            self_signed::ensure(directory, &names)?
        }
        (None, Some(certificate), Some(key)) => (certificate.clone(), key.clone()),
        (None, None, None) if args.tls_only => {
            return Err(ServerTlsError::NoCertificate { flag: "--tls-only" });
        }
        (None, None, None) if args.tls_client_ca.is_some() => {
            let flag = "--tls-client-ca";
            return Err(ServerTlsError::NoCertificate { flag });
        }
        (None, None, None) => return Ok(None),
        _ => {
            return Err(ServerTlsError::NoCertificate {
                flag: "this combination of TLS options",
            });
        }
    };
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| unusable(&certificate, error))?;
    let builder = match &args.tls_client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let authorities = roots(&read(path)?).map_err(|error| unusable(path, error))?;
            let verifier =
                WebPkiClientVerifier::builder_with_provider(authorities, provider()).build();
            builder.with_client_cert_verifier(verifier.map_err(|error| unusable(path, error))?)
        }
    };
    let chain =
        certificates(&read(&certificate)?).map_err(|error| unusable(&certificate, error))?;
    // The parser's error does not contain the key.
    let secret = PrivateKeyDer::from_pem_slice(read(&key)?.as_bytes())
        .map_err(|error| unusable(&key, error))?;
    let mut config = builder
        .with_single_cert(chain, secret)
        .map_err(|error| unusable(&certificate, error))?;
    // Connections are long-lived and Baton's clients never resume, so a ticket would only be one more secret.
    config.send_tls13_tickets = 0;
    Ok(Some(config))
}

impl ServerTls {
    /// Like [`server_tls`], with the ALPN protocol and options for NFS.
    pub fn load(args: &TlsArgs, listen: IpAddr) -> Result<Option<ServerTls>, ServerTlsError> {
        let Some(mut config) = server_tls(args, listen)? else {
            return Ok(None);
        };
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Some(ServerTls {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            only: args.tls_only || args.tls_client_ca.is_some(),
            handshake_timeout: HANDSHAKE_TIMEOUT,
        }))
    }

    /// Whether calls without TLS are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.only
    }

    /// Performs the server's side of the handshake.
    pub(crate) async fn accept(&self, stream: TcpStream) -> std::io::Result<Stream> {
        let secured = self.acceptor.accept(Stream::from(stream)).await?;
        Ok(Stream::from(tokio_rustls::TlsStream::from(secured)))
    }
}

fn unusable(path: &Path, problem: impl ToString) -> ServerTlsError {
    ServerTlsError::Unusable {
        path: path.into(),
        problem: problem.to_string(),
    }
}

fn read(path: &Path) -> Result<String, ServerTlsError> {
    use std::io::Read as _;
    let failed = |source| ServerTlsError::Read {
        path: path.into(),
        source,
    };
    let mut text = String::new();
    std::fs::File::open(path)
        .map_err(failed)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_string(&mut text)
        .map_err(failed)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(unusable(
            path,
            format!("it is longer than {FILE_BYTES_MAX} bytes"),
        ));
    }
    Ok(text)
}
