//! The errors of the metrics server.

use std::net::SocketAddr;

/// Why metrics are not served.
#[derive(Debug, thiserror::Error)]
pub enum MetricsError {
    /// The address cannot be used.
    #[error("cannot serve metrics on {address}: {source}")]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The recorder cannot be set up.
    #[error("cannot record metrics: {why}")]
    Recorder {
        /// The cause.
        why: String,
    },
}
