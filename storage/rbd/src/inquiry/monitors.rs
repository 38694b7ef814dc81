//! Sends a command to Ceph's monitors, and classifies its failure.
//!
//! A monitor forwards the manager's commands after checking its own capabilities, so the key needs none for the manager.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::ffi::{Errno, Explained};

/// Leaves time to deliver a report after a command that a dead manager never answers.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type Result<T> = std::result::Result<T, CommandError>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CommandError {
    #[error("Ceph does not answer")]
    Timeout,
    #[error("Ceph's monitors have no quorum")]
    NoQuorum,
    #[error("no Ceph manager answers")]
    NoManager,
    #[error("the volume's key may not run `ceph {0}`")]
    Denied(&'static str),
    /// Ceph's reason why daemons may not stop.
    #[error("{0}")]
    Busy(String),
    #[error("`ceph {command}` failed with {code}: {text}")]
    Failed {
        command: &'static str,
        code: Errno,
        text: String,
    },
    #[error("cannot parse the output of `ceph {command}`: {cause}")]
    Malformed {
        command: &'static str,
        cause: String,
    },
}

/// The monitors, for the duration of one request.
pub(super) struct Monitors<'a> {
    pub(super) send: &'a dyn Fn(&Value) -> Explained<Vec<u8>>,
    /// The time at which the caller stops waiting.
    pub(super) deadline: Instant,
}

impl Monitors<'_> {
    /// Returns a command's output.
    pub(super) fn run(&self, command: &'static str, mut arguments: Value) -> Result<String> {
        arguments["prefix"] = command.into();
        arguments["format"] = "json".into();
        match (self.send)(&arguments) {
            Ok(output) => Ok(String::from_utf8_lossy(&output).into_owned()),
            Err((Errno(libc::ETIMEDOUT), _)) => Err(CommandError::Timeout),
            Err((Errno(libc::EBUSY), text)) => Err(CommandError::Busy(text)),
            Err((code, _)) if code.is_denial() => Err(CommandError::Denied(command)),
            Err((code, text)) => Err(CommandError::Failed {
                command,
                code,
                text,
            }),
        }
    }

    /// Parses the output of a command without arguments.
    pub(super) fn read<T: DeserializeOwned>(&self, command: &'static str) -> Result<T> {
        let mut output = self.run(command, json!({}))?;
        // Some releases print these numbers, which JSON lacks, for example as a pool's read balance.
        for number in ["\":inf", "\":-inf", "\":nan", "\":-nan"] {
            output = output.replace(number, "\":0");
        }
        serde_json::from_str(&output).map_err(|error| CommandError::Malformed {
            command,
            cause: error.to_string(),
        })
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Turns a denial into `None`.
pub(super) fn if_permitted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(CommandError::Denied(_)) => Ok(None),
        other => other.map(Some),
    }
}
