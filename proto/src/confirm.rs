//! The gRPC metadata that controls whether a quorum confirms a read. By default, an unconfirmed read fails.

/// With this header, an unconfirmed read succeeds, and its reply carries [`HEARD`].
pub const ASKS: &str = "baton-confirm";
/// Marks an unconfirmed reply. Its value is when the node last reached a quorum, in ms since the Unix epoch.
pub const HEARD: &str = "baton-majority-heard-ms";
/// Makes a `Version` call a readiness probe: with [`ASKS`], its answer is confirmed like any other read.
pub const PROBE: &str = "baton-probe";
/// With this header, a read returns the node's last known state without asking a quorum.
pub const STALE_OK: &str = "baton-stale-ok";
