//! Opens a TLS 1.3 channel to a node of the cluster whose root certificate the access token pins.
//!
//! The server must prove that it belongs to that cluster before the token is sent.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proto::tls::{ClientStream, Expect};
use proto::token::AccessToken;
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

use super::CliError;
use super::tls_error::{TlsError, find_tls_error, innermost};

/// Limits the TCP connect. The TLS handshake has its own limit.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval and the timeout of HTTP/2 pings.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Connects to `host:port`. The channel reconnects if the connection breaks.
pub(super) async fn channel(address: &str, token: &AccessToken) -> Result<Channel, CliError> {
    let root = token
        .root()
        .map_err(|error| CliError::BadToken(error.to_string()))?;
    pinned_channel(address, root).await
}

/// Like [`channel`], with the fingerprint of the root certificate instead of a token.
pub(super) async fn pinned_channel(address: &str, root: [u8; 32]) -> Result<Channel, CliError> {
    let config = proto::tls::client(Expect::Root(root), None).map_err(CliError::local)?;
    let uri = |scheme: &str| {
        format!("{scheme}://{address}")
            .parse::<Uri>()
            .map_err(|_| CliError::Address(address.to_owned()))
    };
    let host_and_port = address.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let (address, config) = (host_and_port.clone(), config.clone());
        async move { handshake(&address, config).await.map(TokioIo::new) }
    });
    // The connector does TLS itself, so only the requests' origin may have the scheme `https`.
    Endpoint::from(uri("http")?)
        .origin(uri("https")?)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .max_frame_size(proto::unix::FRAME_BYTES_MAX)
        .connect_with_connector(connector)
        .await
        .map_err(|error| refused(address, &error))
}

pub(super) async fn handshake(
    address: &str,
    config: Arc<ClientConfig>,
) -> Result<ClientStream<TcpStream>, TlsError> {
    let late = |_| {
        let words = format!("no connection within {} s", CONNECT_TIMEOUT.as_secs());
        TlsError::Network(io::Error::new(io::ErrorKind::TimedOut, words))
    };
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(late)?
        .map_err(TlsError::Network)?;
    stream.set_nodelay(true).map_err(TlsError::Network)?;
    let stream = proto::tls::connect(config, stream)
        .await
        .map_err(classify)?;
    match stream.get_ref().1.alpn_protocol() {
        Some(b"h2") => Ok(stream),
        _ => Err(TlsError::WrongProtocol(
            "it does not speak HTTP/2 inside TLS",
        )),
    }
}

/// Classifies a failed handshake.
fn classify(error: io::Error) -> TlsError {
    let tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(why)) => TlsError::Untrusted(match why {
            CertificateError::Expired => {
                "its certificate has expired; check the clocks of both hosts".into()
            }
            CertificateError::NotValidYet => {
                "its certificate is not valid yet; check the clocks of both hosts".into()
            }
            CertificateError::Other(other) => other.0.to_string(),
            _ => "its certificate was not issued by that cluster".into(),
        }),
        Some(rustls::Error::InvalidMessage(_)) => TlsError::WrongProtocol("it does not speak TLS"),
        Some(_) => TlsError::WrongProtocol("it does not speak TLS 1.3 with a node's parameters"),
        // A node outside a cluster has no certificate. It closes the connection, or resets it if the hello has arrived.
        None if matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        ) =>
        {
            TlsError::Network(io::Error::new(
                error.kind(),
                "the server closed the connection during the TLS handshake; it is not in a cluster, is not a clusterd, or has too many connections\n  if a node's data directory was wiped, run this on a member: clusterctl node remove NAME, then clusterctl node add NAME",
            ))
        }
        None => TlsError::Network(error),
    }
}

pub(super) fn refused(address: &str, error: &(dyn Error + 'static)) -> CliError {
    match find_tls_error(error) {
        Some(TlsError::Untrusted(why)) => CliError::Trust {
            server: address.to_owned(),
            why: why.clone(),
        },
        Some(TlsError::WrongProtocol(why)) => CliError::Stranger((*why).to_owned()),
        Some(TlsError::Network(network)) => CliError::Connect {
            server: address.to_owned(),
            cause: network.to_string(),
        },
        None => CliError::Connect {
            server: address.to_owned(),
            cause: innermost(error),
        },
    }
}
