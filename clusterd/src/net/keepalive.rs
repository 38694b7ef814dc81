//! Keepalive settings that detect dead connections.

use std::time::Duration;

/// A silent connection is asked for a sign of life this often...
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// ...and given up after this long without one.
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How a silent connection is found dead, on both sides.
pub(crate) fn keepalive() -> socket2::TcpKeepalive {
    socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(3)
}
