//! Redirected I/O: connects to a storage server through another node, when this node cannot reach it.
//!
//! ```text
//!  monitor or broker                    relay: the storage broker of a node that reaches the server        server
//!    │  TLS 1.3, with the relay's certificate pinned ─────────────────────►│                                 │
//!    │  ticket, port  ────────────────────────────────────────────────────►│  the ticket selects the server  │
//!    │  ◄──────────────────────────────── 0, or the length of a reason ────│──── TCP ───────────────────────►│
//!    │  ◄═══════════════ from here on the server's own bytes, both ways ═══════════════════════════════════► │
//! ```
//!
//! A relay does not interpret the traffic. Every call carries the fencing token, so the server rejects a former owner on any route.
//! A volume's TLS remains end to end.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsConnector, TlsStream};

use crate::tls::{Stream, base};

/// The relay's ALPN protocol, which prevents mistaking another service for a relay.
pub const ALPN: &[u8] = b"baton-relay/1";

/// The name in every relay's certificate. Clients identify a relay by pinning the certificate.
pub const NAME: &str = "relay";

pub const TICKET_BYTES: usize = 32;

/// The size of a client's first message: its ticket, then the server's port (big-endian).
pub const REQUEST_BYTES: usize = TICKET_BYTES + 2;

/// A secret that lets its holder reach one volume's server through a relay.
pub type Ticket = [u8; TICKET_BYTES];

/// Parses a ticket in hexadecimal, as the Raft log stores it.
pub fn parse_ticket(text: &str) -> Option<Ticket> {
    hex::decode(text).ok()?.try_into().ok()
}

/// A relay's address, and the credentials with which it and the client authenticate each other.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Relay {
    pub address: SocketAddr,
    /// The pinned certificate (PEM).
    certificate: Arc<str>,
    ticket: Ticket,
}

/// A failure to connect through a relay.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("invalid relay configuration: {problem}")]
    Malformed { problem: String },
    #[error("the relay at {relay} is unreachable: {problem}")]
    Unreachable { relay: SocketAddr, problem: String },
    #[error("the relay at {relay} is not responding")]
    Silent { relay: SocketAddr },
    /// The connection broke, or the peer is not the expected relay.
    #[error("the connection to the relay at {relay} failed: {source}")]
    Broken {
        relay: SocketAddr,
        source: io::Error,
    },
    /// The relay cannot reach the server either, or does not know the ticket.
    #[error("the relay at {relay} refused the connection: {reason}")]
    Refused { relay: SocketAddr, reason: String },
}

impl Relay {
    /// Parses and validates the fields of a request.
    pub fn parse(address: &str, certificate: &str, ticket: &str) -> Result<Relay, RelayError> {
        let malformed = |problem: String| RelayError::Malformed { problem };
        let address = address
            .parse()
            .map_err(|_| malformed(format!("`{address}` is not an IP address and a port")))?;
        let ticket = parse_ticket(ticket).ok_or_else(|| {
            malformed(format!(
                "the ticket is not {TICKET_BYTES} bytes in hexadecimal"
            ))
        })?;
        base(certificate).map_err(|error| malformed(error.to_string()))?;
        Ok(Relay {
            address,
            certificate: certificate.into(),
            ticket,
        })
    }

    /// Requests a connection to the server's `port`. The caller must apply a timeout.
    pub(crate) async fn ask(
        &self,
        stream: impl Into<Stream>,
        port: u16,
    ) -> Result<Stream, RelayError> {
        let relay = self.address;
        let broken = |source| RelayError::Broken { relay, source };
        let mut config = base(&self.certificate)
            .map_err(|error| RelayError::Malformed {
                problem: error.to_string(),
            })?
            .with_no_client_auth();
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        let name = ServerName::try_from(NAME).map_err(|error| broken(io::Error::other(error)))?;
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream.into());
        let mut stream = Stream::from(TlsStream::from(connecting.await.map_err(broken)?));
        let mut request = [0; REQUEST_BYTES];
        request[..TICKET_BYTES].copy_from_slice(&self.ticket);
        request[TICKET_BYTES..].copy_from_slice(&port.to_be_bytes());
        let asked = async {
            stream.write_all(&request).await?;
            stream.flush().await?;
            let mut reason = vec![0; stream.read_u8().await?.into()];
            stream.read_exact(&mut reason).await?;
            Ok(reason)
        };
        let reason = asked.await.map_err(broken)?;
        if reason.is_empty() {
            return Ok(stream);
        }
        let reason = String::from_utf8_lossy(&reason);
        Err(RelayError::Refused {
            relay,
            reason: reason.chars().filter(|c| !c.is_control()).collect(),
        })
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Relay({})", self.address)
    }
}
