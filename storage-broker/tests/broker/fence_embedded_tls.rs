//! Runs the fencing suite against an embedded server that requires TLS.

#[allow(clippy::duplicate_mod, reason = "the suite runs with and without TLS")]
#[path = "fence/suite.rs"]
mod suite;

const TLS: bool = true;
