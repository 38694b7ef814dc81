//! Classifies why a TLS connection failed.

use std::error::Error;
use std::io;

use host_util::error_chain;

#[derive(Debug, thiserror::Error)]
pub(super) enum TlsError {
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
    error_chain::iter(error).find_map(|cause| cause.downcast_ref())
}

/// The last cause of an error.
pub(super) fn innermost(error: &(dyn Error + 'static)) -> String {
    error_chain::iter(error).last().unwrap_or(error).to_string()
}
