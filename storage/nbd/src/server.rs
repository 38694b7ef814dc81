//! The server side of one NBD connection.
//!
//! ```text
//!  greeting ─► options ─┬─ GO, EXPORT_NAME ─► transmission ─► DISC, or the stream ends
//!                       ├─ STARTTLS ─► options again, under TLS
//!                       └─ ABORT
//! ```
//!
//! A held disk (`Disk::hold`) can still be exported: its size is reported, and requests wait until it is released. A client may
//! therefore connect before the disk's fencing token is confirmed.

mod handshake;
mod transmission;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use storage_disk::disk::Disk;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::frame::within;
use handshake::{HANDSHAKE_TIMEOUT, Negotiated, Security};

/// A disk that clients may open.
#[derive(Clone, Debug)]
pub struct Export {
    /// The export's name. An empty name from a client selects the only export.
    pub name: String,
    pub disk: Arc<dyn Disk>,
    pub read_only: bool,
}

/// An abnormal end of a connection.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("the connection to the NBD client was lost: {0}")]
    Stream(#[from] io::Error),
    #[error("the NBD client violated the protocol: {0}")]
    Protocol(&'static str),
    /// NBD_OPT_EXPORT_NAME has no error reply, so an unknown name closes the connection.
    #[error("the NBD client requested an unknown export: `{0}`")]
    NoExport(String),
}

/// Serves one client until it disconnects. Dropping the future closes the connection, but requests already passed to
/// the disk continue. No error harms the disks.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    exports: &[Export],
) -> Result<(), ServeError> {
    serve_within(stream, exports, Some(transmission::CLIENT_TIMEOUT)).await
}

/// Like [`serve`], with no request timeout. For a child process that the server may suspend in the middle
/// of a request, and that cannot reconnect.
pub async fn serve_child(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    exports: &[Export],
) -> Result<(), ServeError> {
    serve_within(stream, exports, None).await
}

async fn serve_within<S>(
    mut stream: S,
    exports: &[Export],
    client_timeout: Option<Duration>,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let chosen = within(HANDSHAKE_TIMEOUT, async {
        let client = handshake::greet(&mut stream).await?;
        handshake::negotiate(&mut stream, client, exports, Security::External).await
    })
    .await?;
    transmit(stream, chosen, client_timeout).await
}

/// Like [`serve`], but requires TLS first (`NBD_OPT_STARTTLS`; "TLS support", the mode FORCEDTLS).
pub async fn serve_tls<S>(
    mut stream: S,
    acceptor: &TlsAcceptor,
    exports: &[Export],
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let plain = within(HANDSHAKE_TIMEOUT, async {
        let client = handshake::greet(&mut stream).await?;
        let chosen =
            handshake::negotiate(&mut stream, client, exports, Security::TlsRequired).await?;
        Ok::<_, ServeError>((client, chosen))
    });
    let (client, Negotiated::Tls) = plain.await? else {
        return Ok(());
    };
    let mut stream = within(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?;
    let options = handshake::negotiate(&mut stream, client, exports, Security::Done);
    let chosen = within(HANDSHAKE_TIMEOUT, options).await?;
    transmit(stream, chosen, Some(transmission::CLIENT_TIMEOUT)).await
}

async fn transmit<S>(
    stream: S,
    chosen: Negotiated,
    client_timeout: Option<Duration>,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    match chosen {
        Negotiated::Export(session) => transmission::run(stream, &session, client_timeout).await,
        Negotiated::Nothing | Negotiated::Tls => Ok(()),
    }
}

#[cfg(test)]
mod tests;
