//! The failures that Terraform shows as diagnostics.

use serde_json::Value;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration has a malformed value, or requests an impossible change.
    #[error("{attribute}: {problem}")]
    Invalid { attribute: String, problem: String },
    /// The cluster refused a request, or an operation failed.
    #[error("{message} ({code})")]
    Refused { code: String, message: String },
    #[error("{0} already exists; import it, or choose another name")]
    Exists(String),
    #[error("{0} no longer exists; run a new plan")]
    Gone(String),
    #[error("cannot reach {url}: {problem}")]
    Unreachable { url: String, problem: String },
    #[error("cannot read {path}: {source}")]
    File {
        path: String,
        source: std::io::Error,
    },
    #[error("{vm} is {state}")]
    NotRunning { vm: String, state: String },
    #[error(
        "timed out waiting for {0}; the cluster continues, and the provider's `timeout` sets the limit"
    )]
    Timeout(String),
    #[error("interrupted; the cluster completes the requests that it has accepted")]
    Interrupted,
    #[error("unexpected message from Terraform: {0}")]
    Protocol(String),
}

impl Error {
    pub fn invalid(attribute: &str, problem: impl ToString) -> Error {
        Error::Invalid {
            attribute: attribute.to_owned(),
            problem: problem.to_string(),
        }
    }

    /// Explains the refusal of a creation whose name is taken.
    pub fn or_exists(self, name: &Value) -> Error {
        if self.is("E-EXISTS") {
            Error::Exists(name.as_str().unwrap_or_default().to_owned())
        } else {
            self
        }
    }

    /// Whether the cluster refused with this error code.
    pub fn is(&self, expected: &str) -> bool {
        matches!(self, Error::Refused { code, .. } if code == expected)
    }
}
