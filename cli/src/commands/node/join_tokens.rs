//! `clusterctl node join-tokens`: lists and revokes join tokens.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{JoinTokenListRequest, JoinTokenRevokeRequest, JoinTokenView};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

/// Subcommands of `node join-tokens`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List join tokens, without their secrets.
    List,
    /// Revoke a join token.
    Revoke {
        /// The join token, or its ID.
        id: String,
    },
}

pub(super) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::List => {
            let tokens = c
                .connect()
                .await?
                .api
                .join_token_list(JoinTokenListRequest {})
                .await?
                .into_inner()
                .tokens;
            match c.output {
                Format::Json => output::json(&tokens)?,
                Format::Table => output::table(
                    &["ID", "NODE", "ROLE", "STATE", "VALID UNTIL", "CREATED BY"],
                    tokens.iter().map(row).collect(),
                )?,
            }
        }
        Command::Revoke { id } => {
            // A whole token is neither printed nor sent, because an older node would log it.
            let id = proto::token::id_of(&id).unwrap_or(id);
            if !output::confirm(c.yes, &format!("Revoke join token {id}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let request = JoinTokenRevokeRequest {
                change: c.change(),
                id: id.clone(),
            };
            let done = c
                .connect()
                .await?
                .api
                .join_token_revoke(request)
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ revoked join token {id}"))?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn row(token: &JoinTokenView) -> Vec<String> {
    vec![
        token.id.clone(),
        token.node.clone(),
        token.role.clone(),
        token.state().to_string(),
        output::utc(token.expires_at_ms),
        token.made_by.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use proto::admin::JoinTokenState;

    use super::*;

    #[test]
    fn row_shows_node_role_and_expiry() {
        let token = JoinTokenView {
            id: "j1".into(),
            node: "n2".into(),
            role: "voter".into(),
            state: JoinTokenState::Waiting.into(),
            ..JoinTokenView::default()
        };
        assert_eq!(
            row(&token)[..5],
            ["j1", "n2", "voter", "waiting", "1970-01-01T00:00:00Z"]
        );
    }
}
