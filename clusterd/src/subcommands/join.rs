//! `clusterd join`: checks this host, and hands a join token to the daemon that runs on it.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::admin::NodeJoinRequest;
use proto::token::JoinToken;

use crate::base::config::Config;
use crate::resources::check::{self, Finding};
use crate::subcommands::local_client::{self, NoDaemon};

/// Covers the log entry, the certificate and the replication of the log.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A token is one line.
const INPUT_BYTES_MAX: u64 = 8 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("cannot read the join token{}: {source}", path.as_ref().map(|path| format!(" from {}", path.display())).unwrap_or_default())]
    Read {
        path: Option<PathBuf>,
        source: std::io::Error,
    },
    #[error(
        "{0}\n  try: clusterctl node add NAME   (on a cluster member; it prints the command to paste here)"
    )]
    Token(#[from] proto::token::TokenError),
    #[error(
        "{}\nthis host failed the join checks; nothing was changed, and the token is still valid\n  try: fix the failed checks above, then run clusterd join again; --skip-check joins anyway",
        check::table(findings)
    )]
    Unfit { findings: Vec<Finding> },
    #[error(transparent)]
    NoDaemon(#[from] NoDaemon),
    #[error("{0}")]
    Refused(String),
}

fn token(file: Option<&Path>) -> Result<String, JoinError> {
    let failed = |source| JoinError::Read {
        path: file.map(Path::to_owned),
        source,
    };
    match file {
        Some(path) => user_text::file::read(path, INPUT_BYTES_MAX),
        None => user_text::file::read_from(std::io::stdin(), INPUT_BYTES_MAX),
    }
    .map_err(failed)
}

/// The kernel answers EINVAL when a socket bound to a loopback address connects to another host.
fn with_restart_hint(error: &str) -> String {
    if error.contains("(os error 22)") {
        format!(
            "{error}\n  the running clusterd probably still listens on a loopback address\n  try: set `listen` in its configuration, then: sudo systemctl restart clusterd"
        )
    } else {
        error.to_owned()
    }
}

/// Checks this host without joining. The token is optional, and comes from the file or standard input.
///
/// Failed checks are findings, not errors.
pub async fn check(config: &Config, token_file: Option<&Path>) -> Result<Vec<Finding>, JoinError> {
    let line = if token_file.is_none() && std::io::stdin().is_terminal() {
        String::new()
    } else {
        token(token_file)?
    };
    let parsed = if line.trim().is_empty() {
        None
    } else {
        Some(JoinToken::parse(&line)?)
    };
    Ok(check::join::check(config, parsed.as_ref()).await)
}

/// Joins the cluster, and returns a message for the user.
pub async fn run(
    config: &Config,
    token_file: Option<&Path>,
    skip_check: bool,
) -> Result<String, JoinError> {
    let line = token(token_file)?;
    // Report a mistyped token before contacting the daemon.
    let parsed = JoinToken::parse(&line)?;
    if !skip_check {
        let mut findings = check::join::check(config, Some(&parsed)).await;
        if check::any_failed(&findings) {
            return Err(JoinError::Unfit { findings });
        }
        findings.retain(|finding| finding.state == check::State::Warning);
        if !findings.is_empty() {
            eprintln!("{}", check::table(&findings));
        }
    }
    let mut client = local_client::api(config).await?;
    let request = NodeJoinRequest {
        change: local_client::change("clusterd join"),
        token: line,
    };
    let refused = |why: String| JoinError::Refused(why);
    let reply = tokio::time::timeout(JOIN_TIMEOUT, client.node_join(request))
        .await
        .map_err(|_| {
            refused(format!(
                "the join did not finish within {} s; see: clusterctl node list",
                JOIN_TIMEOUT.as_secs()
            ))
        })?
        .map_err(|status| refused(with_restart_hint(status.message())))?
        .into_inner();
    Ok(format!(
        "this node has joined the cluster {} as {}",
        reply.cluster_name, config.name
    ))
}
