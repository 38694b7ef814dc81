//! `clusterctl token`: manages access tokens.

use std::process::ExitCode;

use clap::{Subcommand, ValueEnum};
use proto::admin::{
    TokenCreateReply, TokenCreateRequest, TokenListRequest, TokenRevokeRequest, TokenView,
};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};
use crate::span;

/// Subcommands of `token`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an access token. The token is printed only once.
    #[command(after_help = "\
Examples:
  clusterctl token create monitoring --role viewer --ttl 90d
  clusterctl token create ann --role operator --tag shop")]
    Create {
        /// The person or program that will use the token.
        user: String,
        /// The role that the token grants.
        #[arg(long, value_enum)]
        role: Role,
        /// Limit the token to VMs with one of these tags, without cluster-wide permissions. Can be
        /// repeated.
        #[arg(long, value_delimiter = ',')]
        tag: Vec<String>,
        /// Lifetime of the token, such as 12h or 30d.
        #[arg(long, default_value = "30d", value_parser = span::lifetime_s)]
        ttl: u64,
    },
    /// List access tokens, without their secrets. JSON output includes the sessions.
    List,
    /// Revoke an access token immediately, and the tokens that were created with it.
    Revoke {
        /// The access token, or its ID.
        id: String,
    },
}

/// The permissions of an access token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Manage VMs, including creating, starting, stopping and migrating them.
    Operator,
    /// Full access, including cluster membership and configuration.
    Admin,
}

impl Role {
    pub(super) fn word(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Create {
            user,
            role,
            tag,
            ttl,
        } => {
            let request = TokenCreateRequest {
                change: c.change(),
                user: user.clone(),
                role: role.word().into(),
                tags: tag.clone(),
                ttl_s: ttl,
            };
            let reply = c
                .connect()
                .await?
                .api
                .token_create(request)
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&reply)?,
                Format::Table => {
                    output::text(&reply.token)?;
                    eprintln!("{}", creation_notice(&reply, &user, role, &tag));
                }
            }
        }
        Command::List => {
            let tokens = list(c).await?;
            c.show(&tokens, table(tokens.iter().filter(|token| !token.session)))?;
            let sessions = tokens.iter().filter(|it| it.session && !it.expired).count();
            if c.output == Format::Table && sessions > 0 {
                let sessions = output::counted(sessions as u64, "session");
                eprintln!("and {sessions}; see: clusterctl token sessions");
            }
        }
        Command::Revoke { id } => {
            // A whole token is neither printed nor sent, because an older node would log it.
            let id = proto::token::id_of(&id).unwrap_or(id);
            let question = format!(
                "Revoke token {id}? Its users lose access immediately, and the tokens that were created with it end too."
            );
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = TokenRevokeRequest {
                change: c.change(),
                id: id.clone(),
            };
            let done = c
                .connect()
                .await?
                .api
                .token_revoke(request)
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ revoked token {id}"))?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Lists the sessions of people who have signed in.
pub(crate) async fn sessions(c: &Context) -> Result<ExitCode, CliError> {
    let mut sessions = list(c).await?;
    sessions.retain(|token| token.session && !token.expired);
    c.print(&sessions, table(&sessions))
}

async fn list(c: &Context) -> Result<Vec<TokenView>, CliError> {
    let mut connection = c.connect().await?;
    let reply = connection.api.token_list(TokenListRequest {}).await?;
    Ok(reply.into_inner().tokens)
}

fn table<'t>(tokens: impl IntoIterator<Item = &'t TokenView>) -> String {
    output::table_string(
        &["ID", "USER", "ROLE", "TAGS", "VALID UNTIL", "CREATED BY"],
        tokens.into_iter().map(row).collect(),
    )
}

/// Describes what a role with these tags applies to.
pub(super) fn scope(tags: &[String]) -> String {
    if tags.is_empty() {
        return "all VMs and the cluster".to_owned();
    }
    format!("VMs with the tag {}", tags.join(" or "))
}

fn creation_notice(reply: &TokenCreateReply, user: &str, role: Role, tags: &[String]) -> String {
    let scope = scope(tags);
    format!(
        "✔ token {} for {user}: {} of {scope}, until {}\n  it cannot be shown again; on {user}'s workstation: clusterctl context add NAME HOST:PORT   (then paste it)\n  to revoke it: clusterctl token revoke {}",
        reply.id,
        role.word(),
        output::utc(reply.expires_at_ms),
        reply.id
    )
}

fn row(token: &TokenView) -> Vec<String> {
    let until = output::utc(token.expires_at_ms);
    vec![
        token.id.clone(),
        token.user.clone(),
        token.role.clone(),
        token.tags.join(","),
        if token.expired {
            format!("{until} (expired)")
        } else {
            until
        },
        token.made_by.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_shows_the_scope_but_no_secret() {
        let reply = TokenCreateReply {
            id: "t7".into(),
            token: "BT1.secret".into(),
            expires_at_ms: 0,
        };
        let text = creation_notice(&reply, "ada", Role::Operator, &["web".into(), "db".into()]);
        assert!(text.contains("operator of VMs with the tag web or db"));
        assert!(text.contains("1970-01-01T00:00:00Z"));
        assert!(text.contains("token revoke t7"));
        assert!(!text.contains("secret"));
        let all = creation_notice(&reply, "ada", Role::Admin, &[]);
        assert!(all.contains("admin of all VMs and the cluster"));
    }

    #[test]
    fn an_expired_token_is_marked() {
        let token = TokenView {
            id: "t7".into(),
            tags: vec!["a".into(), "b".into()],
            expired: true,
            ..TokenView::default()
        };
        let row = row(&token);
        assert_eq!(row[3], "a,b");
        assert!(row[4].ends_with("(expired)"));
    }
}
