//! The explanation of every error code. Each submodule has one subject, and a test compares them with
//! the codes in the workspace's sources.

mod access;
mod cluster;
mod placement;
mod requests;
mod storage;
mod vms;

use std::sync::LazyLock;

use serde::Serialize;

use crate::client::{CliError, exit};

/// An error code and what to do about it. The texts may contain Markdown code spans.
#[derive(Debug, Serialize)]
pub(crate) struct ErrorCode {
    pub name: &'static str,
    pub meaning: &'static str,
    pub causes: &'static [&'static str],
    pub next_steps: &'static [&'static str],
    /// A page in `docs/`, with an optional anchor.
    pub manual: Option<&'static str>,
}

impl ErrorCode {
    /// The exit code of a command that fails with this error.
    pub fn exit_code(&self) -> u8 {
        match self.name {
            // These have their own variants of `CliError`.
            "E-ADDRESS" => exit::MISUSED,
            "E-CONNECT" => exit::NO_QUORUM,
            code => CliError::Refused {
                code: code.into(),
                message: String::new(),
            }
            .exit_code(),
        }
    }
}

/// All codes, in alphabetical order.
pub(crate) static ERROR_CODES: LazyLock<Vec<&ErrorCode>> = LazyLock::new(|| {
    let subjects = [
        access::CODES,
        cluster::CODES,
        placement::CODES,
        requests::CODES,
        storage::CODES,
        vms::CODES,
    ];
    let mut codes: Vec<&ErrorCode> = subjects.into_iter().flatten().collect();
    codes.sort_by_key(|code| code.name);
    codes
});
