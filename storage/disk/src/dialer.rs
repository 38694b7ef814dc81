//! The one place where connections to storage servers are made.
//!
//! The kernel chooses the source address unless one is configured, and the source port is a [`reserved`] one where possible.
//! A volume with a certificate authority is only ever reached over TLS. A node that has lost its path to a server connects
//! through another node ([`Relay`]).

pub mod reserved;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use nfs3_types::{mount as mount3, nfs3};
use tokio::net::{TcpSocket, TcpStream};

use crate::lun::channel::Channel;
use crate::lun::wire;
use crate::relay::{Relay, RelayError};
use crate::tls::starttls::Answer;
use crate::tls::{ClientTls, Stream, TlsError, handshake};

/// The default timeout for name resolution and connecting together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings for connections to storage servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dialer {
    /// The address to bind to; `None` leaves it to the kernel. A loopback address applies only to loopback destinations.
    pub source: Option<IpAddr>,
    /// Whether to fail if no reserved source port is available, instead of using an ordinary one.
    pub privileged_port: bool,
    /// The timeout for resolving and connecting, and separately for the TLS handshake.
    pub connect_timeout: Duration,
    /// The TLS configuration; `None` for plain TCP.
    pub tls: Option<ClientTls>,
    /// The relay to connect through; `None` for a direct connection.
    pub relay: Option<Relay>,
}

/// The RPC service that a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Looks up a port. Never uses TLS: the reply is not secret, and a forged one leads to a port where the server must
    /// still authenticate itself.
    Portmapper,
    /// Looks up an export's root handle.
    Mount,
    Nfs,
}

impl Service {
    /// Returns the program and version for the TLS probe, which must match the calls that follow (RFC 9289, section
    /// 4.1). Returns `None` for a service without TLS.
    fn program(self) -> Option<(u32, u32)> {
        match self {
            Service::Portmapper => None,
            Service::Mount => Some((mount3::PROGRAM, mount3::VERSION)),
            Service::Nfs => Some((nfs3::PROGRAM, nfs3::VERSION)),
        }
    }
}

impl Default for Dialer {
    fn default() -> Self {
        Dialer {
            source: None,
            privileged_port: false,
            connect_timeout: CONNECT_TIMEOUT,
            tls: None,
            relay: None,
        }
    }
}

/// A failure to connect to a storage server.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("cannot connect to {host} port {port}: {source}; {advice}")]
    Connect {
        host: String,
        port: u16,
        source: io::Error,
        advice: &'static str,
    },
    #[error("cannot connect to {host} port {port} through another node: {source}")]
    Relay {
        host: String,
        port: u16,
        source: RelayError,
    },
    #[error("cannot establish TLS with {host} port {port}: {source}")]
    Tls {
        host: String,
        port: u16,
        source: TlsError,
    },
}

impl Dialer {
    /// Creates a dialer that binds every connection to `source`.
    pub fn from_source(source: IpAddr) -> Dialer {
        Dialer {
            source: Some(source),
            ..Dialer::default()
        }
    }

    /// Returns a copy that uses a volume's TLS configuration.
    pub fn with_tls(&self, tls: Option<ClientTls>) -> Dialer {
        Dialer {
            tls,
            ..self.clone()
        }
    }

    /// Returns a copy that connects through `relay`, or directly for `None`.
    pub fn through(&self, relay: Option<Relay>) -> Dialer {
        Dialer {
            relay,
            ..self.clone()
        }
    }

    /// Connects to `host` with TCP_NODELAY, and with TLS if it is configured.
    ///
    /// # Errors
    /// If the name does not resolve, the connection times out, the source address cannot be bound, or the server fails
    /// authentication.
    pub async fn connect(
        &self,
        host: &str,
        port: u16,
        service: Service,
    ) -> Result<Stream, DialError> {
        let stream = match &self.relay {
            None => Stream::Plain(self.connect_plain(host, port).await?),
            Some(relay) => self.connect_through(relay, host, port).await?,
        };
        let (Some(tls), Some(program)) = (&self.tls, service.program()) else {
            return Ok(stream);
        };
        let securing = tls.secure(stream, host, program);
        let secured = tokio::time::timeout(self.connect_timeout, securing).await;
        secured
            .unwrap_or(Err(TlsError::TimedOut))
            .map_err(|source| DialError::Tls {
                host: host.to_owned(),
                port,
                source,
            })
    }

    /// Probes whether the NFS server offers TLS, on a temporary connection. The result is only a hint for the
    /// administrator, because an attacker on the path can change it.
    pub async fn offers_tls(&self, host: &str, port: u16) -> Result<bool, DialError> {
        let mut stream = Stream::from(self.connect_plain(host, port).await?);
        let asking = handshake::ask(&mut stream, (nfs3::PROGRAM, nfs3::VERSION));
        let asked = tokio::time::timeout(self.connect_timeout, asking).await;
        match asked.unwrap_or(Err(TlsError::TimedOut)) {
            Ok(answer) => Ok(answer == Answer::StartTls),
            Err(source) => Err(DialError::Tls {
                host: host.to_owned(),
                port,
                source,
            }),
        }
    }

    /// Connects to the broker that serves a LUN.
    pub(crate) async fn connect_to_lun(&self, relay: &Relay) -> Result<Channel, RelayError> {
        let is_local = relay.address.ip() == Ipv4Addr::LOCALHOST;
        if is_local && let Some(channel) = self.connect_unix(relay).await? {
            return Ok(channel);
        }
        let protocol = if is_local { wire::LOCAL } else { wire::REMOTE };
        let stream = self.ask_relay(relay, protocol).await?;
        Ok(wire::transport(stream, protocol).into())
    }

    /// Returns `None` if this host's broker cannot provide a Unix socket.
    async fn connect_unix(&self, relay: &Relay) -> Result<Option<Channel>, RelayError> {
        let stream = match self.ask_relay(relay, wire::UNIX).await {
            // The broker may be older. Any other reason also applies to the next protocol, which reports it.
            Err(RelayError::Refused { .. }) => return Ok(None),
            stream => stream?,
        };
        let upgraded = tokio::time::timeout(self.connect_timeout, Channel::upgrade(stream)).await;
        let upgraded = upgraded.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(error) = &upgraded {
            tracing::warn!(%error, "cannot get a Unix socket from the storage broker; using TCP");
        }
        Ok(upgraded.ok())
    }

    async fn connect_through(
        &self,
        relay: &Relay,
        host: &str,
        port: u16,
    ) -> Result<Stream, DialError> {
        let connected = self.ask_relay(relay, port).await;
        connected.map_err(|source| DialError::Relay {
            host: host.to_owned(),
            port,
            source,
        })
    }

    async fn ask_relay(&self, relay: &Relay, port: u16) -> Result<Stream, RelayError> {
        let address = relay.address;
        let connecting = async {
            // A relay is not on the storage network. A source address is needed only to distinguish nodes that share a
            // host.
            let source = self.source.filter(IpAddr::is_loopback);
            let ip = address.ip().to_string();
            let stream = attempt(source, &ip, address.port(), None);
            let stream = self.with_timeout(&ip, address.port(), stream).await;
            let stream = stream.map_err(|error| RelayError::Unreachable {
                relay: address,
                problem: error.to_string(),
            })?;
            relay.ask(stream, port).await
        };
        // The relay needs time for its own connection to the server.
        let connected = tokio::time::timeout(2 * self.connect_timeout, connecting).await;
        connected.unwrap_or(Err(RelayError::Silent { relay: address }))
    }

    /// Connects directly and without TLS.
    pub async fn connect_plain(&self, host: &str, port: u16) -> Result<TcpStream, DialError> {
        self.with_timeout(host, port, self.prefer_reserved(host, port))
            .await
    }

    /// Connects directly and without TLS, from one of the source `ports`.
    ///
    /// # Errors
    /// As [`Dialer::connect`], or if none of the ports can be bound.
    pub async fn connect_from(
        &self,
        ports: &[u16],
        host: &str,
        port: u16,
    ) -> Result<TcpStream, DialError> {
        self.with_timeout(host, port, attempt(self.source, host, port, Some(ports)))
            .await
    }

    async fn prefer_reserved(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        use io::ErrorKind::{AddrInUse, PermissionDenied};
        if reserved::applies_to(port) {
            if let Some(provider) = reserved::PROVIDER.get()
                && let Some(stream) = provider.connect(host, port).await
            {
                return Ok(stream);
            }
            match attempt(self.source, host, port, Some(&reserved::ports())).await {
                Err(error)
                    if !self.privileged_port
                        && matches!(error.kind(), AddrInUse | PermissionDenied) => {}
                result => return result,
            }
        }
        attempt(self.source, host, port, None).await
    }

    async fn with_timeout(
        &self,
        host: &str,
        port: u16,
        connecting: impl Future<Output = io::Result<TcpStream>>,
    ) -> Result<TcpStream, DialError> {
        let attempt = tokio::time::timeout(self.connect_timeout, connecting).await;
        let result = attempt.unwrap_or_else(|_| {
            let text = format!("no response within {:?}", self.connect_timeout);
            Err(io::Error::new(io::ErrorKind::TimedOut, text))
        });
        result.map_err(|source| DialError::Connect {
            host: host.to_owned(),
            port,
            advice: advice(&source),
            source,
        })
    }
}

/// Tries each address of `host`, from one of `source_ports` or else from an ephemeral port.
async fn attempt(
    source: Option<IpAddr>,
    host: &str,
    port: u16,
    source_ports: Option<&[u16]>,
) -> io::Result<TcpStream> {
    let mut last = io::Error::new(
        io::ErrorKind::NotFound,
        "the name does not resolve to an address",
    );
    for address in tokio::net::lookup_host((host, port)).await? {
        match connect_address(source, address, source_ports).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            // The caller falls back to an ordinary port on these errors, so another address must not hide them.
            Err(_)
                if matches!(
                    last.kind(),
                    io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
                ) => {}
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect_address(
    source: Option<IpAddr>,
    address: SocketAddr,
    source_ports: Option<&[u16]>,
) -> io::Result<TcpStream> {
    let unspecified: IpAddr = match address {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let source = source.filter(|source| !source.is_loopback() || address.ip().is_loopback());
    let source = source.unwrap_or(unspecified);
    if source.is_ipv4() != address.is_ipv4() {
        return Err(io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("{address} and the source address {source} are of different address families"),
        ));
    }
    if let Some(ports) = source_ports {
        return reserved::connect(source, address, ports).await;
    }
    let socket = socket(address)?;
    if !source.is_unspecified() {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await
}

fn socket(to: SocketAddr) -> io::Result<TcpSocket> {
    match to {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            "check that the server is running and that the port in the volume's address is correct"
        }
        io::ErrorKind::TimedOut => {
            "check the network path and firewalls between this node and the server"
        }
        io::ErrorKind::AddrNotAvailable => {
            "check that `storage-address` in clusterd.toml is an address of this host"
        }
        io::ErrorKind::PermissionDenied => {
            "source ports below 1024 require root; alternatively, export with `insecure`"
        }
        io::ErrorKind::AddrInUse => "add `insecure` to the export's options",
        _ => "check the server's name and the network",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connection_uses_the_source_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let dialer = Dialer::from_source("127.0.0.9".parse().unwrap());
        let (stream, accepted) =
            tokio::join!(dialer.connect_plain("127.0.0.1", port), listener.accept());
        assert!(stream.unwrap().nodelay().unwrap());
        assert_eq!(
            accepted.unwrap().1.ip(),
            "127.0.0.9".parse::<IpAddr>().unwrap()
        );
    }

    #[tokio::test]
    async fn refused_connection_gives_advice() {
        let port = {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap().port()
        };
        let error = Dialer::default()
            .connect("127.0.0.1", port, Service::Nfs)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("that the server is running"), "{error}");
    }
}
