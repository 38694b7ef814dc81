//! `clusterctl auth`: configures the directory and the OpenID Connect provider.

mod directory;
mod groups;
mod oidc;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{SignInSettings, SignInSettingsGetRequest};

use crate::client::{CliError, Connection};
use crate::{Context, output};

/// Subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the directory and the OpenID Connect provider, without their secrets.
    Show,
    /// Configure sign-in with LDAP or Active Directory.
    #[command(subcommand)]
    Directory(directory::Command),
    /// Configure single sign-on with OpenID Connect (OIDC).
    #[command(subcommand)]
    Oidc(oidc::Command),
}

/// The certificate authorities that verify an identity provider or a mail server.
#[derive(Debug, clap::Args)]
pub(super) struct AuthorityArgs {
    /// Verify the servers with the CA certificates in this file, in PEM or DER. Can be repeated.
    #[arg(long, value_name = "FILE")]
    ca_file: Vec<PathBuf>,
    /// Verify the servers with the CA certificates of the nodes' operating system, as by default.
    #[arg(long, conflicts_with = "ca_file")]
    system_ca: bool,
}

impl AuthorityArgs {
    pub(super) fn apply(&self, ca_pem: &mut String) -> Result<(), CliError> {
        if self.system_ca || !self.ca_file.is_empty() {
            let files = self
                .ca_file
                .iter()
                .map(|it| proto::ca_file::read_as_pem(it));
            *ca_pem = files.collect::<std::io::Result<String>>()?;
        }
        Ok(())
    }
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Show => {
            let settings = current(&mut c.connect().await?).await?;
            let parts = [directory::describe(&settings), oidc::describe(&settings)];
            c.print(&settings, parts.join("\n\n"))
        }
        Command::Directory(command) => directory::run(c, command).await,
        Command::Oidc(command) => oidc::run(c, command).await,
    }
}

async fn current(connection: &mut Connection) -> Result<SignInSettings, CliError> {
    let request = SignInSettingsGetRequest {};
    let reply = connection.accounts.sign_in_settings_get(request).await?;
    Ok(reply.into_inner())
}

/// Changes a setting if its flag was given.
pub(super) fn update(setting: &mut String, flag: Option<&str>) {
    if let Some(value) = flag {
        value.trim().clone_into(setting);
    }
}

/// Lists settings as name, value, and the meaning of an empty value.
pub(super) fn lines(settings: &[(&str, &str, &str)]) -> String {
    let line = |&(name, value, default): &(&str, &str, &str)| {
        let value = if value.is_empty() { default } else { value };
        format!("  {name:<16}{value}\n")
    };
    settings.iter().map(line).collect()
}

pub(super) fn authorities(ca_pem: &str) -> String {
    match ca_pem.matches("-----BEGIN CERTIFICATE-----").count() {
        0 => "those of the nodes' operating system".to_owned(),
        count => output::counted(count as u64, "certificate"),
    }
}

fn stored(has_secret: bool) -> &'static str {
    if has_secret { "stored" } else { "none" }
}
