//! `clusterctl auth oidc`: configures the OpenID Connect provider.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{OidcSetRequest, OidcSettings, SignInSettings};

use super::groups::{self, GroupArgs};
use super::{AuthorityArgs, authorities, current, lines, stored, update};
use crate::client::CliError;
use crate::{Context, output, password};

/// Subcommands of `auth oidc`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set up the provider, or change the given settings. A change of the issuer, the client or the
    /// groups ends its users' sessions.
    #[command(after_help = "\
Examples:
  clusterctl auth oidc set --issuer https://login.example.com/realms/it --client-id baton --admin-group vm-admins
  clusterctl auth oidc set --operator-group shop --group-tags shop shop,web
  clusterctl auth oidc set --client-secret-file -")]
    Set(Box<SetArgs>),
    /// Remove the provider, and end its users' sessions.
    Remove,
}

/// Flags of `auth oidc set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// The provider's HTTPS URL, as its discovery document states it.
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// The client's ID at the provider.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Read the client's secret from this file; `-` is standard input, or a prompt. Default: a
    /// prompt if the issuer, its CA certificates or the client change.
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Use a client that has no secret.
    #[arg(long, conflicts_with = "client_secret_file")]
    public_client: bool,
    #[command(flatten)]
    authorities: AuthorityArgs,
    /// The provider's name on the sign-in page.
    #[arg(long)]
    label: Option<String>,
    /// Request these comma-separated scopes in addition to `openid`. Empty, as by default:
    /// `profile` and `email`.
    #[arg(long, value_delimiter = ',')]
    scope: Vec<String>,
    /// The claim with the login name. Empty, as by default: the first of the usual ones.
    #[arg(long, value_name = "CLAIM")]
    user_claim: Option<String>,
    /// The claim with the groups, or a path such as `realm_access.roles`. Empty, as by default:
    /// `groups`.
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    #[command(flatten)]
    groups: GroupArgs,
    /// Save the settings even if the provider does not answer.
    #[arg(long)]
    skip_check: bool,
}

pub(super) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Set(args) => set(c, &args).await,
        Command::Remove => {
            let question = "Remove the OIDC provider? Its users' sessions end immediately.";
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = OidcSetRequest {
                change: c.change(),
                ..OidcSetRequest::default()
            };
            let settings = c.connect().await?.accounts.oidc_set(request).await?;
            let text = "✔ removed the OIDC provider; a node with [oidc] in its clusterd.toml now uses that";
            c.print(settings.get_ref(), text)
        }
    }
}

async fn set(c: &Context, args: &SetArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let before = current(&mut connection).await?;
    let oidc = args.apply(before.oidc.clone().unwrap_or_default())?;
    let file = args.client_secret_file.as_deref();
    let client_secret = if args.public_client {
        Some(String::new())
    } else if file.is_some() || needs_secret(&before, &oidc) {
        let instead = "--client-secret-file FILE, or --public-client";
        Some(password::read("client secret", file, instead)?)
    } else {
        None
    };
    let request = OidcSetRequest {
        change: c.replacement(),
        oidc: Some(oidc),
        client_secret,
        skip_check: args.skip_check,
    };
    let reply = connection.accounts.oidc_set(request).await?;
    let text = format!("{}\n✔ saved the OIDC provider", describe(reply.get_ref()));
    c.print(reply.get_ref(), text)
}

impl SetArgs {
    fn apply(&self, mut it: OidcSettings) -> Result<OidcSettings, CliError> {
        update(&mut it.issuer, self.issuer.as_deref());
        update(&mut it.client_id, self.client_id.as_deref());
        if it.issuer.is_empty() || it.client_id.is_empty() {
            return Err(CliError::local(
                "the provider needs --issuer URL and --client-id ID",
            ));
        }
        self.authorities.apply(&mut it.ca_pem)?;
        update(&mut it.label, self.label.as_deref());
        if !self.scope.is_empty() {
            // Providers document scopes with spaces between them.
            let scopes = self.scope.iter().flat_map(|it| it.split_whitespace());
            it.scopes = scopes.map(str::to_owned).collect();
        }
        update(&mut it.user_claim, self.user_claim.as_deref());
        update(&mut it.groups_claim, self.groups_claim.as_deref());
        self.groups.apply(&mut it.groups, |a, b| a == b)?;
        Ok(it)
    }
}

/// The cluster sends a stored secret only to the provider for which it was entered. A public client stays public.
fn needs_secret(before: &SignInSettings, new: &OidcSettings) -> bool {
    before.oidc.as_ref().is_none_or(|old| {
        let is_kept = (&old.issuer, &old.ca_pem, &old.client_id)
            == (&new.issuer, &new.ca_pem, &new.client_id);
        before.has_client_secret && !is_kept
    })
}

pub(super) fn describe(settings: &SignInSettings) -> String {
    let Some(it) = &settings.oidc else {
        return "OIDC provider: none, except on nodes with [oidc] in clusterd.toml".to_owned();
    };
    let (scopes, authorities) = (it.scopes.join(", "), authorities(&it.ca_pem));
    let fields = lines(&[
        ("issuer", it.issuer.as_str(), ""),
        ("CA", authorities.as_str(), ""),
        ("client ID", it.client_id.as_str(), ""),
        ("client secret", stored(settings.has_client_secret), ""),
        ("label", it.label.as_str(), "single sign-on"),
        ("scopes", scopes.as_str(), "profile, email"),
        ("user claim", it.user_claim.as_str(), "automatic"),
        ("groups claim", it.groups_claim.as_str(), "groups"),
    ]);
    format!("OIDC provider\n{fields}\n{}", groups::table(&it.groups))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SetArgs,
    }

    fn changed(before: OidcSettings, line: &str) -> OidcSettings {
        let line = Line::parse_from(line.split(' '));
        line.args.apply(before).unwrap()
    }

    #[test]
    fn set_keeps_other_settings_and_asks_for_the_secret_only_if_needed() {
        let first = "set --issuer https://a --client-id c --scope email,groups --admin-group g";
        let old = changed(OidcSettings::default(), first);
        assert!(needs_secret(&SignInSettings::default(), &old));
        let expected = OidcSettings {
            scopes: Vec::new(),
            ..old.clone()
        };
        assert_eq!(changed(old.clone(), "set --scope="), expected);
        for (line, has_client_secret, is_needed) in [
            ("set --label Example", true, false),
            ("set --issuer https://b", true, true),
            ("set --client-id d", true, true),
            ("set --client-id d", false, false),
        ] {
            let before = SignInSettings {
                oidc: Some(old.clone()),
                has_client_secret,
                ..SignInSettings::default()
            };
            let new = changed(old.clone(), line);
            assert_eq!(needs_secret(&before, &new), is_needed, "{line}");
        }
    }
}
