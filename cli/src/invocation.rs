//! The global options of one invocation, which every command receives.

use std::process::ExitCode;

use crate::client::{self, CliError, Connection, Endpoint};
use crate::contexts::{self, ConnectionOptions, Contexts};
use crate::output::{self, Format};

/// What every command may use: the flags that stand above all of them.
pub struct Context {
    /// Where to connect and what to show there, as far as it was given.
    pub given: ConnectionOptions,
    /// How to print.
    pub output: Format,
    /// `--reason`.
    pub reason: String,
    /// `--request-id`.
    pub request_id: Option<String>,
    /// `--yes`.
    pub yes: bool,
    /// `--no-wait`.
    pub no_wait: bool,
    /// `--timeout`.
    pub timeout: std::time::Duration,
    /// Whether `--timeout` was given on the command line.
    pub timeout_given: bool,
}

impl Context {
    /// Where to connect and what to show there.
    ///
    /// # Errors
    /// When the context that is meant is not there, or the file of contexts cannot be used.
    pub fn endpoint(&self) -> Result<Endpoint, CliError> {
        self.given.endpoint(|| match contexts::path() {
            Ok(path) => Contexts::load(&path),
            // A service without a home has no contexts, and needs none.
            Err(_) if self.given.context.is_none() => Ok(Contexts::default()),
            Err(error) => Err(error),
        })
    }

    /// Connects to a node of the cluster that is meant.
    ///
    /// # Errors
    /// When nothing answers there, or who answers is not of that cluster.
    pub async fn connect(&self) -> Result<Connection, CliError> {
        Connection::open(&self.endpoint()?).await
    }

    /// What one of a command's several changing requests carries: each has an id of its own, and the same again if it is repeated.
    pub fn change_of(&self, part: &str) -> Option<proto::admin::Change> {
        let mut change = self.change()?;
        change.request_id = format!("{}/{part}", change.request_id);
        Some(change)
    }

    /// Prints a value for programs, or words for people.
    ///
    /// # Errors
    /// When stdout is closed.
    pub(crate) fn print(
        &self,
        value: &impl serde::Serialize,
        words: impl std::fmt::Display,
    ) -> Result<ExitCode, CliError> {
        match self.output {
            Format::Json => output::json(value)?,
            Format::Table => output::text(words)?,
        }
        Ok(ExitCode::SUCCESS)
    }

    /// What a changing request carries.
    pub fn change(&self) -> Option<proto::admin::Change> {
        Some(client::change(self.request_id.clone(), &self.reason))
    }
}
