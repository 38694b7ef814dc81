//! `clusterctl mail`: configures and tests alerts by mail.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{MailGetRequest, MailSetRequest, MailSettings, MailTestRequest, MailView};

use super::sign_in::{AuthorityArgs, authorities, lines, update};
use crate::client::CliError;
use crate::{Context, output, password};

/// Subcommands of `mail`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the SMTP server and the recipients.
    Show,
    /// Set up alerts by mail, or change the given settings.
    #[command(after_help = "\
Examples:
  clusterctl mail set --host smtp.example.com --user baton --from baton@example.com --to ops@example.com
  clusterctl mail set --to ops@example.com --to ann@example.com
  clusterctl mail set --host relay.example.com --security none --user ''")]
    Set(Box<SetArgs>),
    /// Send a test mail to the recipients.
    Test,
    /// Remove the settings, and stop sending alerts by mail.
    Remove,
}

/// Flags of `mail set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// The SMTP server's DNS name or IP address.
    #[arg(long)]
    host: Option<String>,
    /// The server's port. Default: 587 for starttls, 465 for tls, and 25 for none.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The encryption of the connection. Default: starttls.
    #[arg(long, value_parser = ["starttls", "tls", "none"], ignore_case = true)]
    security: Option<String>,
    #[command(flatten)]
    authorities: AuthorityArgs,
    /// The account on the server. Empty, as by default: do not authenticate.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Read that account's password from this file; `-` is standard input, or a prompt. Default: a
    /// prompt if anything but the sender and the recipients changes.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The sender's address.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Replace the recipients with these comma-separated addresses. Can be repeated.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    to: Vec<String>,
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut api = c.connect().await?.mail;
    match command {
        Command::Show => {
            let view = api.mail_get(MailGetRequest {}).await?.into_inner();
            c.print(&view, describe(&view))
        }
        Command::Set(args) => {
            let before = api.mail_get(MailGetRequest {}).await?.into_inner().mail;
            let before = before.unwrap_or_default();
            let mail = args.apply(before.clone())?;
            let file = args.password_file.as_deref();
            let read = || password::read("SMTP password", file, "--password-file FILE");
            let is_needed = file.is_some() || needs_password(&before, &mail);
            let request = MailSetRequest {
                change: c.replacement(),
                password: is_needed.then(read).transpose()?,
                mail: Some(mail),
            };
            let view = api.mail_set(request).await?.into_inner();
            let saved = "✔ saved the mail settings; to try them: clusterctl mail test";
            c.print(&view, format!("{}\n{saved}", describe(&view)))
        }
        Command::Test => {
            let sent = api.mail_test(MailTestRequest {}).await?.into_inner();
            let (node, recipients) = (&sent.node, sent.recipients.join(", "));
            c.print(&sent, format!("✔ {node} sent a test mail to {recipients}"))
        }
        Command::Remove => {
            if !output::confirm(c.yes, "Stop sending alerts by mail?")? {
                return Ok(ExitCode::FAILURE);
            }
            let request = MailSetRequest {
                change: c.change(),
                ..MailSetRequest::default()
            };
            let view = api.mail_set(request).await?.into_inner();
            c.print(&view, "✔ removed the mail settings")
        }
    }
}

impl SetArgs {
    fn apply(&self, mut it: MailSettings) -> Result<MailSettings, CliError> {
        let security = self.security.as_deref().map(str::to_ascii_lowercase);
        // A standard port belongs to its kind of encryption.
        if security.as_ref().is_some_and(|new| *new != it.security)
            && [25, 465, 587].contains(&it.port)
        {
            it.port = 0;
        }
        it.port = self.port.map_or(it.port, u32::from);
        update(&mut it.security, security.as_deref());
        update(&mut it.host, self.host.as_deref());
        update(&mut it.user, self.user.as_deref());
        update(&mut it.sender, self.from.as_deref());
        self.authorities.apply(&mut it.ca_pem)?;
        if !self.to.is_empty() {
            it.recipients.clone_from(&self.to);
        }
        if it.host.is_empty() || it.sender.is_empty() || it.recipients.is_empty() {
            return Err(CliError::local("mail needs --host, --from and --to"));
        }
        Ok(it)
    }
}

/// The cluster sends a stored password only to the server for which it was entered.
fn needs_password(before: &MailSettings, new: &MailSettings) -> bool {
    let account = |it: &MailSettings| MailSettings {
        sender: String::new(),
        recipients: Vec::new(),
        ..it.clone()
    };
    !new.user.is_empty() && new.security != "none" && account(before) != account(new)
}

fn describe(view: &MailView) -> String {
    let Some(mail) = &view.mail else {
        return "The cluster sends no mail. To set it up: clusterctl mail set --help".to_owned();
    };
    let server = format!("{} port {}", mail.host, mail.port);
    let (trusted, recipients) = (authorities(&mail.ca_pem), mail.recipients.join(", "));
    let settings = lines(&[
        ("server", server.as_str(), ""),
        ("security", mail.security.as_str(), ""),
        ("CA certificates", trusted.as_str(), ""),
        ("user", mail.user.as_str(), "none"),
        ("from", mail.sender.as_str(), ""),
        ("to", recipients.as_str(), ""),
    ]);
    format!("Alerts by mail\n{}", settings.trim_end())
}
