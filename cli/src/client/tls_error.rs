//! Classifies why a TLS connection failed.

use std::error::Error;
use std::io;

/// Why a TLS connection failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsError {
    /// The network failed.
    #[error(transparent)]
    Network(io::Error),
    /// The server's certificate is not trusted.
    #[error("{0}")]
    Untrusted(String),
    /// The server speaks another protocol.
    #[error("{0}")]
    WrongProtocol(&'static str),
}

/// Finds a [`TlsError`] among the causes of an error.
pub(super) fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TlsError> {
    let mut cause = Some(error);
    while let Some(this) = cause {
        if let Some(error) = this.downcast_ref() {
            return Some(error);
        }
        cause = this.source();
    }
    None
}

/// The last cause of an error.
pub(super) fn innermost(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}
