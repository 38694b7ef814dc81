//! Classifies why a TLS connection failed.

use std::error::Error;
use std::io;

/// Why no connection through TLS came about.
#[derive(Debug, thiserror::Error)]
pub(super) enum DoorError {
    /// The network's word.
    #[error(transparent)]
    Network(io::Error),
    /// The certificate shown is not good.
    #[error("{0}")]
    Untrusted(String),
    /// Another protocol is spoken there.
    #[error("{0}")]
    Stranger(&'static str),
}

/// The door's own word among the causes of an error.
pub(super) fn door<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a DoorError> {
    let mut cause = Some(error);
    while let Some(this) = cause {
        if let Some(door) = this.downcast_ref() {
            return Some(door);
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
