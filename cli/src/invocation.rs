//! The global options of one invocation, which every command receives.

use std::process::ExitCode;

use crate::client::{self, CliError, Connection, Endpoint};
use crate::contexts::{self, ConnectionOptions, Contexts};
use crate::output::{self, Format};

/// The global options.
pub struct Context {
    pub given: ConnectionOptions,
    pub output: Format,
    pub reason: String,
    pub request_id: Option<String>,
    pub yes: bool,
    pub no_wait: bool,
    pub timeout: std::time::Duration,
    /// Whether `--timeout` was given on the command line.
    pub timeout_given: bool,
}

impl Context {
    /// Resolves the servers and the access token from the options and the saved contexts.
    pub fn endpoint(&self) -> Result<Endpoint, CliError> {
        self.given.endpoint(|| match contexts::path() {
            Ok(path) => Contexts::load(&path),
            // A service without a home directory has no contexts, and needs none.
            Err(_) if self.given.context.is_none() => Ok(Contexts::default()),
            Err(error) => Err(error),
        })
    }

    /// Connects to a node of the selected cluster.
    pub async fn connect(&self) -> Result<Connection, CliError> {
        Connection::open(&self.endpoint()?).await
    }

    /// Returns the metadata for one of a command's several requests. Each `part` gets its own request ID, which stays
    /// the same when the command is repeated with the same `--request-id`.
    pub fn change_of(&self, part: &str) -> Option<proto::admin::Change> {
        let mut change = self.change()?;
        change.request_id = format!("{}/{part}", change.request_id);
        Some(change)
    }

    /// Returns the metadata for a request with a whole object, which the command has read and edited. The server
    /// would otherwise keep the values that the command has cleared.
    pub(crate) fn replacement(&self) -> Option<proto::admin::Change> {
        let mut change = self.change()?;
        change.clear.push(proto::update::ALL.to_owned());
        Some(change)
    }

    /// Prints `value` as JSON or YAML, or `words` in text mode.
    pub(crate) fn show(
        &self,
        value: &impl serde::Serialize,
        words: impl std::fmt::Display,
    ) -> Result<(), CliError> {
        match self.output {
            Format::Json => output::json(value)?,
            Format::Table => output::text(words)?,
        }
        Ok(())
    }

    /// Ends a successful command with [`Self::show`].
    pub(crate) fn print(
        &self,
        value: &impl serde::Serialize,
        words: impl std::fmt::Display,
    ) -> Result<ExitCode, CliError> {
        self.show(value, words)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the metadata for a request that changes the cluster.
    pub fn change(&self) -> Option<proto::admin::Change> {
        Some(client::change(self.request_id.clone(), &self.reason))
    }
}
