//! The gRPC metadata with which a client asks for a quorum-confirmed read, and learns that there was no quorum.

/// A request that carries this header wants to be confirmed.
pub const ASKS: &str = "baton-confirm";
/// An answer that carries this one was not: its value is when most voters were last heard, ms since the Unix epoch.
pub const HEARD: &str = "baton-majority-heard-ms";
/// Makes a `Version` call a readiness probe: with [`ASKS`], its answer is confirmed like any other read.
pub const PROBE: &str = "baton-probe";
