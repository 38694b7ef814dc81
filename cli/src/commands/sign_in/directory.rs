//! `clusterctl auth directory`: configures and tests LDAP and Active Directory.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    DirectoryCheckReply, DirectoryCheckRequest, DirectorySetRequest, DirectorySettings,
    DirectoryUser, SignInSettings,
};

use super::groups::{self, GroupArgs};
use super::{AuthorityArgs, authorities, current, lines, stored, update};
use crate::client::{CliError, exit};
use crate::commands::token::scope;
use crate::{Context, output, password};

/// Subcommands of `auth directory`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set up the directory, or change the given settings. They are tested before they are saved.
    #[command(after_help = "\
Examples:
  clusterctl auth directory set --url ldaps://dc1.example.com --ca-file ca.cer --bind-user baton@example.com --admin-group 'VM Admins'
  clusterctl auth directory set --operator-group Shop --group-tags Shop shop,web
  clusterctl auth directory set --bind-password-file -")]
    Set(Box<SetArgs>),
    /// Test each directory server, and optionally show the access that a user would get.
    Check {
        /// A user to look up. No password is needed.
        user: Option<String>,
    },
    /// Remove the directory, and end its users' sessions.
    Remove,
}

/// Flags of `auth directory set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Replace the servers with these comma-separated ones, which are tried in order:
    /// `ldaps://HOST[:PORT]`, or `ldap://HOST[:PORT]` for StartTLS.
    #[arg(long, value_delimiter = ',')]
    url: Vec<String>,
    #[command(flatten)]
    authorities: AuthorityArgs,
    /// The subtree with the users and groups. Empty, as by default: the server's default naming
    /// context.
    #[arg(long, value_name = "DN")]
    base_dn: Option<String>,
    /// The account that searches the directory. Empty, as by default: search anonymously.
    #[arg(long, value_name = "NAME")]
    bind_user: Option<String>,
    /// Read that account's password from this file; `-` is standard input, or a prompt. Default: a
    /// prompt if a server is added, or the account or the CA certificates change.
    #[arg(long, value_name = "FILE")]
    bind_password_file: Option<PathBuf>,
    /// The attribute with the login name. Empty, as by default: `sAMAccountName` in Active
    /// Directory, and `uid` elsewhere.
    #[arg(long, value_name = "NAME")]
    user_attribute: Option<String>,
    #[command(flatten)]
    groups: GroupArgs,
    /// Save the settings even if no server accepts them.
    #[arg(long)]
    skip_check: bool,
}

pub(super) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Set(args) => set(c, &args).await,
        Command::Check { user } => check(c, user.unwrap_or_default()).await,
        Command::Remove => {
            let question = "Remove the directory? Its users' sessions end immediately.";
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = DirectorySetRequest {
                change: c.change(),
                ..DirectorySetRequest::default()
            };
            let settings = c.connect().await?.accounts.directory_set(request).await?;
            c.print(settings.get_ref(), "✔ removed the directory")
        }
    }
}

async fn set(c: &Context, args: &SetArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let before = current(&mut connection).await?;
    let directory = args.apply(before.directory.clone().unwrap_or_default())?;
    let file = args.bind_password_file.as_deref();
    let read = || password::read("bind password", file, "--bind-password-file FILE");
    let is_needed = file.is_some() || needs_password(&before, &directory);
    let request = DirectorySetRequest {
        change: c.replacement(),
        bind_password: is_needed.then(read).transpose()?,
        directory: Some(directory),
        skip_check: args.skip_check,
    };
    let reply = connection.accounts.directory_set(request).await?;
    let text = format!(
        "{}\n✔ saved the directory; to test a user: clusterctl auth directory check USER",
        describe(reply.get_ref())
    );
    c.print(reply.get_ref(), text)
}

impl SetArgs {
    fn apply(&self, mut it: DirectorySettings) -> Result<DirectorySettings, CliError> {
        if !self.url.is_empty() {
            it.servers = self.url.iter().map(|url| url.trim().to_owned()).collect();
        }
        if it.servers.is_empty() {
            return Err(CliError::local(
                "the cluster has no directory yet; name its servers with --url ldaps://HOST",
            ));
        }
        self.authorities.apply(&mut it.ca_pem)?;
        update(&mut it.base_dn, self.base_dn.as_deref());
        update(&mut it.bind_user, self.bind_user.as_deref());
        update(&mut it.user_attribute, self.user_attribute.as_deref());
        let ignoring_case = |a: &str, b: &str| a.to_lowercase() == b.to_lowercase();
        self.groups.apply(&mut it.groups, ignoring_case)?;
        Ok(it)
    }
}

/// The cluster sends a stored password only to the servers for which it was entered.
fn needs_password(before: &SignInSettings, new: &DirectorySettings) -> bool {
    let is_kept = before.directory.as_ref().is_some_and(|old| {
        (&old.ca_pem, &old.bind_user) == (&new.ca_pem, &new.bind_user)
            && new.servers.iter().all(|it| old.servers.contains(it))
    });
    !(new.bind_user.is_empty() || (before.has_bind_password && is_kept))
}

async fn check(c: &Context, user: String) -> Result<ExitCode, CliError> {
    let request = DirectoryCheckRequest { user: user.clone() };
    let reply = c.connect().await?.accounts.directory_check(request).await?;
    let (text, code) = verdict(reply.get_ref(), &user);
    c.show(reply.get_ref(), text)?;
    Ok(ExitCode::from(code))
}

/// Describes a check, and returns its exit code.
fn verdict(reply: &DirectoryCheckReply, name: &str) -> (String, u8) {
    let servers = reply.servers.iter();
    let mut lines: Vec<String> = servers
        .map(|it| {
            if it.problem.is_empty() {
                format!("✔ {}", it.server)
            } else {
                format!("✘ {}: {}", it.server, it.problem)
            }
        })
        .collect();
    let working = reply.servers.iter().filter(|it| it.problem.is_empty());
    let mut code = match working.count() {
        0 => return (lines.join("\n"), exit::FAILED),
        count if count < reply.servers.len() => exit::IN_PART,
        _ => 0,
    };
    match reply.user.as_ref().map(access) {
        Some(Ok(text)) => lines.push(format!("✔ {text}")),
        Some(Err(text)) => {
            lines.push(format!("✘ {text}"));
            code = exit::FAILED;
        }
        None if name.is_empty() => {}
        None => {
            lines.push(format!("✘ the directory has no user {name}"));
            code = exit::NOT_FOUND;
        }
    }
    (lines.join("\n"), code)
}

/// Describes a user's access, or the reason for having none.
fn access(user: &DirectoryUser) -> Result<String, String> {
    let dn = &user.dn;
    if user.disabled {
        return Err(format!("{dn} is disabled or has expired"));
    }
    if !user.problem.is_empty() {
        return Err(format!("{dn} cannot sign in: {}", user.problem));
    }
    if user.role.is_empty() {
        return Err(format!("{dn} is in no group that has a role"));
    }
    Ok(format!(
        "{dn} is {} of {}, as a member of:\n    {}",
        user.role,
        scope(&user.tags),
        user.groups.join("\n    ")
    ))
}

pub(super) fn describe(settings: &SignInSettings) -> String {
    let Some(it) = &settings.directory else {
        return "Directory: none".to_owned();
    };
    let (servers, authorities) = (it.servers.join(", "), authorities(&it.ca_pem));
    let fields = lines(&[
        ("servers", servers.as_str(), ""),
        ("CA", authorities.as_str(), ""),
        ("base DN", it.base_dn.as_str(), "the server's default"),
        ("bind user", it.bind_user.as_str(), "none (anonymous)"),
        ("bind password", stored(settings.has_bind_password), ""),
        ("user attribute", it.user_attribute.as_str(), "automatic"),
    ]);
    format!("Directory\n{fields}\n{}", groups::table(&it.groups))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proto::admin::DirectoryServerCheck;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SetArgs,
    }

    fn changed(before: DirectorySettings, line: &str) -> DirectorySettings {
        let line = Line::parse_from(line.split(' '));
        line.args.apply(before).unwrap()
    }

    #[test]
    fn set_keeps_other_settings_and_asks_for_the_password_only_if_needed() {
        let first =
            "set --url ldaps://a,ldaps://b --bind-user u --base-dn DC=a,DC=b --admin-group g";
        let old = changed(DirectorySettings::default(), first);
        assert!(needs_password(&SignInSettings::default(), &old));
        let expected = DirectorySettings {
            user_attribute: "mail".into(),
            ..old.clone()
        };
        assert_eq!(changed(old.clone(), "set --user-attribute mail"), expected);
        let before = SignInSettings {
            directory: Some(old.clone()),
            has_bind_password: true,
            ..SignInSettings::default()
        };
        for (line, is_needed) in [
            ("set --viewer-group h --base-dn=", false),
            ("set --bind-user=", false),
            ("set --url ldaps://b", false),
            ("set --bind-user v", true),
            ("set --url ldaps://c", true),
        ] {
            let new = changed(old.clone(), line);
            assert_eq!(needs_password(&before, &new), is_needed, "{line}");
        }
    }

    #[test]
    fn a_check_succeeds_only_if_everything_works() {
        let code = |problems: [&str; 2], name: &str, role: Option<&str>| {
            let server = |problem: &str| DirectoryServerCheck {
                server: "ldaps://a".into(),
                problem: problem.into(),
            };
            let user = |role: &str| DirectoryUser {
                role: role.into(),
                ..DirectoryUser::default()
            };
            let reply = DirectoryCheckReply {
                servers: problems.map(server).into(),
                user: role.map(user),
            };
            verdict(&reply, name).1
        };
        assert_eq!(code(["", ""], "", None), 0);
        assert_eq!(code(["", ""], "ann", Some("viewer")), 0);
        assert_eq!(code(["down", ""], "ann", Some("viewer")), exit::IN_PART);
        assert_eq!(code(["down", "down"], "ann", None), exit::FAILED);
        assert_eq!(code(["", ""], "ann", Some("")), exit::FAILED);
        assert_eq!(code(["", ""], "ann", None), exit::NOT_FOUND);
    }
}
