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
use handshake::{Chosen, HANDSHAKE_TIMEOUT, Security};

/// A disk that clients may open.
#[derive(Clone, Debug)]
pub struct Export {
    /// What clients call it. Whoever names none gets the only one there is.
    pub name: String,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// Whether everything that would change it is refused.
    pub read_only: bool,
}

/// Why a connection ended before its client wanted that.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The stream broke, or the client fell silent in the middle of something.
    #[error("the connection to the NBD client was lost: {0}")]
    Stream(#[from] io::Error),
    /// The client does not keep to the protocol.
    #[error("the NBD client violated the protocol: {0}")]
    Protocol(&'static str),
    /// The client asked for something that is not there, in the one way that has no answer but this.
    #[error("the NBD client requested an unknown export: `{0}`")]
    NoExport(String),
}

/// Serves one client until it leaves. Dropping the future ends the connection; what was handed to the disk goes on.
///
/// # Errors
/// See [`ServeError`]. The disks are none the worse for any of them.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    exports: &[Export],
) -> Result<(), ServeError> {
    serve_within(stream, exports, transmission::CLIENT_TIMEOUT).await
}

/// The same for a process that its server stops in the middle of a request, for as long as it likes, and that cannot connect again.
///
/// # Errors
/// See [`ServeError`].
pub async fn serve_child(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    exports: &[Export],
) -> Result<(), ServeError> {
    const YEAR: Duration = Duration::from_secs(365 * 86_400);
    serve_within(stream, exports, YEAR).await
}

async fn serve_within<S>(
    mut stream: S,
    exports: &[Export],
    patience: Duration,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let chosen = within(HANDSHAKE_TIMEOUT, async {
        let client = handshake::greet(&mut stream).await?;
        handshake::haggle(&mut stream, client, exports, Security::Callers).await
    })
    .await?;
    transmit(stream, chosen, patience).await
}

/// As [`serve`], for a client that must protect the connection first (`NBD_OPT_STARTTLS`; "TLS support", the mode FORCEDTLS).
///
/// # Errors
/// See [`ServeError`].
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
        let chosen = handshake::haggle(&mut stream, client, exports, Security::Wanted).await?;
        Ok::<_, ServeError>((client, chosen))
    });
    let (client, Chosen::Tls) = plain.await? else {
        return Ok(());
    };
    let mut stream = within(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?;
    let options = handshake::haggle(&mut stream, client, exports, Security::Done);
    let chosen = within(HANDSHAKE_TIMEOUT, options).await?;
    transmit(stream, chosen, transmission::CLIENT_TIMEOUT).await
}

async fn transmit<S>(stream: S, chosen: Chosen, patience: Duration) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    match chosen {
        Chosen::Export(session) => transmission::run(stream, &session, patience).await,
        Chosen::Nothing | Chosen::Tls => Ok(()),
    }
}

#[cfg(test)]
mod tests;
