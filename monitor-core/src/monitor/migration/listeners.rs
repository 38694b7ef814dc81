//! The sockets on which a destination accepts migration connections.
//!
//! These are plain TCP listeners, one per configured address. The caller wraps them in TLS, which authenticates the
//! source.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use futures::future::{BoxFuture, select_all};
use migration_core::{Acceptor, BoxStream};
use tokio::net::TcpListener;

use super::IncomingError;

/// Accepts on several addresses at once.
#[derive(Debug)]
pub(super) struct Listeners(Vec<(SocketAddr, TcpListener)>);

impl Listeners {
    pub(super) async fn bind(addresses: &[SocketAddr]) -> Result<Listeners, IncomingError> {
        let mut listeners = Vec::with_capacity(addresses.len());
        for &address in addresses {
            let failed = |source| IncomingError::Listen { address, source };
            let listener = TcpListener::bind(address).await.map_err(failed)?;
            listeners.push((listener.local_addr().map_err(failed)?, listener));
        }
        Ok(Listeners(listeners))
    }

    /// Returns the bound addresses, including ports that the kernel chose.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.0.iter().map(|(address, _)| *address)
    }
}

#[async_trait]
impl Acceptor for Listeners {
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>> {
        // `accept` of a TcpListener loses no connection when its future is dropped.
        let accepts = self
            .0
            .iter()
            .map(|(_, listener)| Box::pin(listener.accept()));
        let (stream, _) = select_all(accepts).await.0?;
        Ok(Box::pin(async move {
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        }))
    }
}
