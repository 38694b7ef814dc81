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
use crate::volume::parse_handle;

/// What is spoken inside the TLS of a relay, so that no other port is taken for one.
pub const ALPN: &[u8] = b"baton-relay/1";

/// The name in every relay's certificate: which one it is, the certificate itself says.
pub const NAME: &str = "relay";

/// Bytes of a ticket.
pub const TICKET_BYTES: usize = 32;

/// What a caller says first: its ticket, then the server's port (big-endian).
pub const REQUEST_BYTES: usize = TICKET_BYTES + 2;

/// Who may use a relay, and for which volume: whoever has this.
pub type Ticket = [u8; TICKET_BYTES];

/// The ticket that the log has in hexadecimal.
pub fn parse_ticket(text: &str) -> Option<Ticket> {
    parse_handle(text).ok()?[..].try_into().ok()
}

/// Where a relay is, and how the two know each other.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Relay {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its certificate (PEM), which no other has.
    certificate: Arc<str>,
    ticket: Ticket,
}

/// Why a relay makes no connection.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    /// What was said of it is no relay.
    #[error("invalid relay configuration: {problem}")]
    Malformed {
        /// What is wrong.
        problem: String,
    },
    /// Nobody listens there.
    #[error("the relay at {relay} is unreachable: {problem}")]
    Unreachable {
        /// Where it should be.
        relay: SocketAddr,
        /// What the network said.
        problem: String,
    },
    /// It did not answer in time.
    #[error("the relay at {relay} is not responding")]
    Silent {
        /// Where it is.
        relay: SocketAddr,
    },
    /// The connection broke, or somebody else is there.
    #[error("the connection to the relay at {relay} failed: {source}")]
    Broken {
        /// Where it is.
        relay: SocketAddr,
        /// What happened.
        source: io::Error,
    },
    /// It does not reach the server either, or does not know the ticket.
    #[error("the relay at {relay} refused the connection: {reason}")]
    Refused {
        /// Where it is.
        relay: SocketAddr,
        /// Its words.
        reason: String,
    },
}

impl Relay {
    /// Reads what came over the wire.
    ///
    /// # Errors
    /// [`RelayError::Malformed`].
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

    /// Asks it for a connection to the server's `port`. The caller bounds the wait.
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
