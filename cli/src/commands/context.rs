//! `clusterctl context`: manages saved cluster connections.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{NodeListRequest, VersionRequest};
use proto::token::AccessToken;
use serde::Serialize;

use crate::Context;
use crate::client::{CliError, Connection, Endpoint, Server, token};
use crate::contexts::{self, Contexts, Entry};
use crate::output::{self, Format};
use crate::prompt;

/// Subcommands of `context`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Save a cluster's addresses and access token under a name. The token comes from --token-file,
    /// `CLUSTERCTL_TOKEN`, --token or a prompt.
    #[command(after_help = "Examples:
  clusterctl context add prod n1:7440
  clusterctl context add prod n1:7440,n2:7440 --token-file prod.token")]
    Add {
        /// The context's name.
        name: String,
        /// One or more comma-separated `HOST:PORT` addresses, or a socket path. The other voters'
        /// addresses are added, so that the context works when one node is down.
        servers: String,
        /// Skip the connection test.
        #[arg(long)]
        skip_check: bool,
    },
    /// List contexts.
    List,
    /// Set the default context.
    Use {
        /// The context's name.
        name: String,
    },
    /// Show a context, without its token's secret.
    Show {
        /// The context's name. Default: the current context.
        name: Option<String>,
    },
    /// Remove a context and its saved token.
    Remove {
        /// The context's name.
        name: String,
    },
}

/// A context without its secret.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct View {
    name: String,
    servers: String,
    token_id: String,
    ca_sha256: String,
    current: bool,
}

fn view(contexts: &Contexts, name: &str, entry: &Entry) -> View {
    // A malformed token is shown as absent. Using the context reports the error.
    let token = entry.access().ok().flatten();
    let of = |part: fn(&AccessToken) -> &String| token.as_ref().map(part).cloned();
    View {
        name: name.to_owned(),
        servers: entry.servers.clone(),
        token_id: of(|token| &token.id).unwrap_or_default(),
        ca_sha256: of(|token| &token.ca_sha256).unwrap_or_default(),
        current: contexts.current.as_deref() == Some(name),
    }
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let path = contexts::path()?;
    match command {
        Command::Add {
            name,
            servers,
            skip_check,
        } => add(c, &name, servers, skip_check).await,
        Command::List => {
            let contexts = Contexts::load(&path)?;
            let views: Vec<View> = contexts
                .contexts
                .iter()
                .map(|(name, entry)| view(&contexts, name, entry))
                .collect();
            match c.output {
                Format::Json => output::json(&views)?,
                Format::Table => output::table(
                    &["CURRENT", "NAME", "SERVERS", "TOKEN"],
                    views.into_iter().map(row).collect(),
                )?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Use { name } => {
            let mut contexts = Contexts::load(&path)?;
            contexts.get(&name)?;
            contexts.current = Some(name.clone());
            contexts.save(&path)?;
            print_context(
                c,
                &contexts,
                &name,
                &format!("✔ {name} is now the current context"),
            )
        }
        Command::Show { name } => {
            let contexts = Contexts::load(&path)?;
            let name = name
                .or_else(|| c.given.context.clone())
                .or_else(|| contexts.current.clone())
                .ok_or_else(|| {
                    CliError::Local(
                        "no context is current; try: clusterctl context list, clusterctl context use NAME"
                            .into(),
                    )
                })?;
            let shown = view(&contexts, &name, contexts.get(&name)?);
            let text = format!(
                "{}{}\nservers  {}\ntoken    {}\nroot     {}",
                shown.name,
                if shown.current { "  (current)" } else { "" },
                shown.servers,
                shown_or_dash(&shown.token_id),
                shown_or_dash(&shown.ca_sha256),
            );
            print_context(c, &contexts, &name, &text)
        }
        Command::Remove { name } => {
            let mut contexts = Contexts::load(&path)?;
            contexts.get(&name)?;
            if !output::confirm(c.yes, &format!("Remove context {name} and its token?"))? {
                return Ok(ExitCode::FAILURE);
            }
            contexts.remove(&name);
            contexts.save(&path)?;
            match c.output {
                Format::Json => output::json(&serde_json::json!({ "removed": name }))?,
                Format::Table => output::text(format!(
                    "✔ removed context {name}; its token is valid until it expires, unless you revoke it: clusterctl token revoke ID"
                ))?,
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn shown_or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

fn row(view: View) -> Vec<String> {
    vec![
        if view.current { "*" } else { "" }.to_owned(),
        view.name,
        view.servers,
        view.token_id,
    ]
}

fn print_context(
    c: &Context,
    contexts: &Contexts,
    name: &str,
    text: &str,
) -> Result<ExitCode, CliError> {
    match c.output {
        Format::Json => output::json(&view(contexts, name, contexts.get(name)?))?,
        Format::Table => output::text(text)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(
    c: &Context,
    name: &str,
    servers: String,
    skip_check: bool,
) -> Result<ExitCode, CliError> {
    contexts::check_name(name)?;
    let path = contexts::path()?;
    // Fail on an unusable file before the user types a token.
    let known = Contexts::load(&path)?;
    let on_the_network = Server::parse_all(&servers)?
        .iter()
        .any(|server| matches!(server, Server::Network(_)));
    if let Some(entry) = known.contexts.get(name) {
        let old = view(&known, name, entry);
        let question = format!(
            "Context {name} already exists (servers: {}; token: {}). Replace it?",
            old.servers,
            shown_or_dash(&old.token_id)
        );
        if !output::confirm(c.yes, &question)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    let token = match &c.given.token {
        Some(token) => Some(token.clone()),
        None if on_the_network => Some(token(&prompt::secret(
            "access token (BT1.…, not shown)",
            "--token-file FILE, or CLUSTERCTL_TOKEN in the environment",
        )?)?),
        None => None,
    };
    let mut endpoint = Endpoint { servers, token };
    let found = if skip_check {
        "not tested".to_owned()
    } else {
        discover(&mut endpoint, on_the_network).await?
    };
    // The file may have changed during the prompt.
    let mut contexts = Contexts::load(&path)?;
    contexts.put(name, Entry::of(&endpoint));
    contexts.save(&path)?;
    let usage = usage(name, contexts.current.as_deref() == Some(name));
    let text = format!("✔ saved context {name} ({found})\n  {usage}");
    print_context(c, &contexts, name, &text)
}

/// Tells how to use a context that was just saved.
pub(super) fn usage(name: &str, is_current: bool) -> String {
    if is_current {
        return "it is the current context; try: clusterctl status".to_owned();
    }
    format!(
        "try: clusterctl -C {name} status; to make it the default: clusterctl context use {name}"
    )
}

/// Verifies the token, adds the voters to a network endpoint, and describes the cluster.
pub(super) async fn discover(
    endpoint: &mut Endpoint,
    on_the_network: bool,
) -> Result<String, CliError> {
    let mut connection = Connection::open(endpoint).await?;
    let version = connection
        .api
        .version(VersionRequest {})
        .await?
        .into_inner()
        .version;
    let nodes = connection
        .api
        .node_list(NodeListRequest {})
        .await?
        .into_inner()
        .nodes;
    for node in nodes
        .iter()
        .filter(|node| on_the_network && node.role != "learner")
    {
        let known = endpoint
            .servers
            .split(',')
            .any(|server| server.trim() == node.address);
        if !known && matches!(Server::parse(&node.address), Ok(Server::Network(_))) {
            endpoint.servers = format!("{},{}", endpoint.servers, node.address);
        }
    }
    let nodes = output::counted(nodes.len() as u64, "node");
    Ok(format!("clusterd {version}, {nodes}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::token::Secret;

    #[test]
    fn a_context_is_shown_without_its_secret() {
        let token = AccessToken {
            ca_sha256: "ab".repeat(32),
            id: "t1".into(),
            secret: Secret::new(&[7; 32]),
        };
        let mut contexts = Contexts::default();
        let endpoint = Endpoint {
            servers: "n1:7440".into(),
            token: Some(token.clone()),
        };
        contexts.put("prod", Entry::of(&endpoint));
        let entry = contexts.get("prod").expect("it is there");
        let shown = view(&contexts, "prod", entry);
        assert_eq!((shown.token_id.as_str(), shown.current), ("t1", true));
        let json = serde_json::to_string(&shown).expect("json");
        assert!(!json.contains(token.secret.expose()), "{json}");
        assert_eq!(row(shown), ["*", "prod", "n1:7440", "t1"]);
    }
}
