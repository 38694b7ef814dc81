//! Connections from reserved source ports (below 1024), which most NFS servers require by default.
//!
//! A process uses a reserved port whenever it can get one, and an ordinary port otherwise. Root binds the port itself. A confined
//! monitor cannot, so it installs a [`Provider`] that gets connected sockets from `clusterd`.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use async_trait::async_trait;
use rand::seq::SliceRandom;
use tokio::net::TcpStream;

/// Some BMCs that share the host's network interface intercept traffic to these ports (ASF-RMCP).
const BMC_PORTS: [u16; 2] = [623, 664];

/// Connects from reserved ports on behalf of a process that lacks the privilege.
#[async_trait]
pub trait Provider: Send + Sync {
    /// Returns a connection to the server, or `None` if the caller should connect from an ordinary port.
    async fn connect(&self, host: &str, port: u16) -> Option<TcpStream>;
}

/// Global because the privilege that it replaces belongs to the whole process.
pub(super) static PROVIDER: OnceLock<Box<dyn Provider>> = OnceLock::new();

/// Makes every dialer of this process use `provider`. Only the first call has an effect.
pub fn set_provider(provider: impl Provider + 'static) {
    PROVIDER.get_or_init(|| Box::new(provider));
}

/// Returns the source ports that Baton uses. Ports 1000 to 1023 stay free for the host's own NFS mounts.
pub fn ports() -> Vec<u16> {
    (512..1000)
        .filter(|port| !BMC_PORTS.contains(port))
        .collect()
}

/// Whether connections to this destination port may use a reserved source port.
///
/// MOUNT can listen anywhere from port 600 up. Lower ports belong to the portmapper, which needs no reserved port, and to services
/// such as rsh that would trust one.
pub fn applies_to(destination_port: u16) -> bool {
    destination_port >= 600
}

/// Connects from one of `ports`. Fails with [`ErrorKind::AddrInUse`] if all are taken.
pub(super) async fn connect(
    source: IpAddr,
    server: SocketAddr,
    ports: &[u16],
) -> io::Result<TcpStream> {
    let mut ports = ports.to_vec();
    ports.shuffle(&mut rand::rng());
    for port in ports {
        let socket = super::socket(server)?;
        // Lets one port serve several destinations, and makes ports in TIME_WAIT usable. A port that is already connected to this
        // destination then fails in connect(2), with EADDRNOTAVAIL.
        socket.set_reuseaddr(true)?;
        match socket.bind(SocketAddr::new(source, port)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
            bound => bound?,
        }
        match socket.connect(server).await {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
            connected => return connected,
        }
    }
    Err(io::Error::new(
        ErrorKind::AddrInUse,
        "all reserved source ports are in use",
    ))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_source_port_serves_each_destination_once() {
        let source = IpAddr::from([127, 0, 0, 77]);
        let listen = async |ip: IpAddr| TcpListener::bind((ip, 0)).await.unwrap();
        let ports = [listen(source).await.local_addr().unwrap().port()];
        let mut open = Vec::new();
        for _ in 0..2 {
            let listener = listen([127, 0, 0, 1].into()).await;
            let server = listener.local_addr().unwrap();
            let stream = connect(source, server, &ports).await.unwrap();
            assert_eq!(stream.local_addr().unwrap().port(), ports[0]);
            let error = connect(source, server, &ports).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::AddrInUse);
            open.push((listener, stream));
        }
    }
}
