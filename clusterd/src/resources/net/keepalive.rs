//! Keepalive settings that detect dead connections.

use std::time::Duration;

/// The interval between probes of an idle connection.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The time after which an unanswered probe closes the connection.
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the TCP keepalive settings for both ends.
pub(crate) fn keepalive() -> socket2::TcpKeepalive {
    socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(3)
}
