//! Runs the fencing suite against the embedded server without TLS.

#[allow(clippy::duplicate_mod, reason = "the suite runs with and without TLS")]
#[path = "fence/suite.rs"]
mod suite;

const TLS: bool = false;
