//! Keeps earlier releases working: their clusters, and callers of their Rust API.
//!
//! A cluster below format level 3 cannot run operations, so the client performs the steps of each workflow itself.
//! The submodules hold those steps. A command uses them only if `operations::are_available` returns false.
//!
//! The functions in this file have released names or signatures. New code does not use them.

pub(crate) mod backup;
pub(crate) mod clone;
pub(crate) mod import;
pub(crate) mod restore;
pub(crate) mod shutdown;

use proto::admin::NodeAddReply;

use crate::client::{self, CliError};
use crate::span;

pub fn life_s(text: &str) -> Result<u64, String> {
    span::lifetime_s(text).map_err(|error| error.to_string())
}

pub fn patience_s(text: &str) -> Result<u64, String> {
    span::timeout_s(text)
        .map(u64::from)
        .map_err(|error| error.to_string())
}

pub fn token_line(reply: &NodeAddReply) -> Result<&str, CliError> {
    client::join_token(reply)
}
