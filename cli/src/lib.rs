//! `clusterctl`, the command line of Baton.
//!
//! Results go to stdout, and messages and progress to stderr.
//!
//! | Module | Purpose |
//! |---|---|
//! | `stderr` | Escapes the text of messages |
//! | `value_error` | Errors in option values |
//! | [`span`] | Durations |
//! | [`private_file`] | Files that contain secrets |
//! | `yaml` | YAML and JSON parsing with limits |
//! | [`client`] | Connections, credentials, errors and exit codes |
//! | `text_file` | Text files that users supply |
//! | `output_file` | Protects existing files from a command's output |
//! | `user_data` | Reads files of cloud-init user data |
//! | `prompt` | Reads answers and secrets from the terminal |
//! | `password` | Reads passwords from files and prompts |
//! | [`output`] | Tables, JSON, YAML and confirmation prompts |
//! | [`contexts`] | Saved connections |
//! | `logins` | The contexts that hold a session |
//! | `invocation` | [`Context`], the global options |
//! | `update` | Changes the given options of an object |
//! | `port_security` | The port security options of networks and NICs |
//! | `action` | A parsed command |
//! | `backup_directory` | Local backup directories |
//! | [`upload`] | Opens, converts and uploads images |
//! | `operations` | Follows server-side operations |
//! | [`local`] | A test cluster on this host |
//! | [`commands`] | One module for each subcommand |
//! | [`demo`] | `clusterctl demo` |
//! | `tree` | The command tree |
//! | `fuzzing` | Entry points for the fuzz targets |

#![forbid(unsafe_code)]

// First, so that its macros apply to every other module.
#[macro_use]
mod stderr;

mod action;
mod backup_directory;
pub mod client;
pub mod commands;
pub mod contexts;
pub mod demo;
#[doc(hidden)]
pub mod fuzzing;
mod invocation;
pub mod local;
mod logins;
#[cfg(test)]
mod manual;
mod operations;
pub mod output;
mod output_file;
mod password;
mod port_security;
pub mod private_file;
mod prompt;
#[cfg(test)]
mod shared_examples;
pub mod span;
mod text_file;
mod tree;
mod update;
pub mod upload;
mod user_data;
mod value_error;
mod yaml;

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use action::Action;
use client::{CliError, exit};
use commands::explain;
use contexts::ConnectionOptions;
pub use invocation::Context;
use output::Format;
use proto::token::Secret;
use tree::help::HelpLayout;
use user_text::escape;

/// The end of `--help`.
const AFTER_HELP: &str = "\
Examples:
  clusterctl demo                                 Demonstrate a migration, a drain and a failover
  clusterctl dev up                               Start a three-node test cluster on this host
  sudo clusterctl cluster init                    Create a cluster on its first node
  clusterctl node add n2                          Print the join command for a new node
  clusterctl login n1:7440                        Sign in from your workstation
  clusterctl context add prod n1:7440             Save a connection with an access token
  clusterctl vm create web-1 --image os.qcow2     Create and start a VM
  clusterctl migrate web-1 --to n3                Live-migrate the VM
  clusterctl drain n1 --dry-run                   Show which VMs would migrate, where and why
  clusterctl why web-1                            Explain the VM's state and placement
  clusterctl ui                                   Open the web console
  clusterctl explain E-ROOM                       Describe an error code or a cluster setting

Exit codes: 0 success, 1 refused or failed, 2 usage error, 3 not found, 4 permission denied,
5 partial success, 6 no quorum, 7 timed out, 130 interrupted. After 7 and 130, the work continues.
With -o json, errors are printed as JSON on standard error.";

/// Manage a Baton VM cluster.
#[derive(Debug, Parser)]
#[command(
    name = "clusterctl",
    version,
    propagate_version = true,
    after_long_help = AFTER_HELP,
    lay_out_help()
)]
pub struct Args {
    /// The node to connect to: `host:port` or the path of a Unix socket. With a comma-separated
    /// list, the first node that responds is used. Default: the context's servers, then
    /// /var/lib/baton/clusterd.sock.
    #[arg(
        long,
        short = 's',
        global = true,
        env = "CLUSTERCTL_SERVER",
        help_heading = GLOBAL
    )]
    server: Option<String>,
    /// The context to use, as saved by `login` or `context add`.
    #[arg(
        long,
        short = 'C',
        global = true,
        value_name = "NAME",
        env = "CLUSTERCTL_CONTEXT",
        help_heading = GLOBAL
    )]
    context: Option<String>,
    /// The access token for --server (BT1.…). Other users of this host can read arguments, so
    /// prefer --token-file or the `CLUSTERCTL_TOKEN` environment variable.
    #[arg(long, global = true, value_parser = secret, conflicts_with = "token_file", help_heading = GLOBAL)]
    token: Option<Secret>,
    /// Read the access token from this file.
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    token_file: Option<PathBuf>,
    /// The output format.
    #[arg(
        long,
        short = 'o',
        global = true,
        env = "CLUSTERCTL_OUTPUT",
        value_enum,
        default_value = "table",
        help_heading = GLOBAL
    )]
    output: output::OutputOption,
    /// Accept the node's last known state, even if no quorum confirms it.
    #[arg(long, global = true, help_heading = GLOBAL)]
    stale_ok: bool,
    /// The reason for the change, recorded with the event and shown by `why`.
    #[arg(long, global = true, default_value = "", help_heading = GLOBAL)]
    reason: String,
    /// An idempotency key. Repeating a request with the same ID returns the first result instead of
    /// applying the change again.
    #[arg(long, global = true, help_heading = GLOBAL)]
    request_id: Option<String>,
    /// Answer yes to prompts. A side effect that loses data needs its own flag.
    #[arg(long, short = 'y', global = true, help_heading = GLOBAL)]
    yes: bool,
    /// Return as soon as the work is accepted; follow it with `operation wait`.
    #[arg(long, global = true, help_heading = GLOBAL)]
    no_wait: bool,
    /// Maximum time to wait for the work, such as 90, 10m or 2h; a plain number is seconds.
    #[arg(long, global = true, default_value = "10m", value_parser = span::timeout_s, help_heading = GLOBAL)]
    timeout: u32,
    #[arg(skip)]
    timeout_given: bool,
    #[command(subcommand)]
    command: Command,
}

/// The help heading of the global options.
const GLOBAL: &str = "Global options";
/// The variable that may hold the access token.
const TOKEN_VARIABLE: &str = "CLUSTERCTL_TOKEN";

/// Accepts any text, because clap's error would echo it. The token is validated later.
fn secret(text: &str) -> Result<Secret, Infallible> {
    Ok(Secret::from_text(text))
}

// The commands outside the tree need no cluster.
#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Tree(Action),
    /// Describe an error code or a cluster setting. Needs no cluster.
    Explain(explain::Args),
    /// Print a shell completion script.
    ///
    /// For example: `clusterctl completion bash > /etc/bash_completion.d/clusterctl`.
    Completion {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Write a manual page for every command to a directory.
    #[command(hide = true)]
    Man {
        /// The output directory.
        folder: PathBuf,
    },
    /// Print the version of clusterctl.
    Version,
}

/// Parses and runs the command line, and returns an [`exit`] code. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    let matches = match Args::command().version(version).try_get_matches() {
        Ok(matches) => matches,
        Err(error) => return usage_error(&error),
    };
    let mut args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    args.timeout_given = matches.value_source("timeout") == Some(ValueSource::CommandLine);
    let output = args.output.take_effect();
    if !args.stale_ok {
        client::ask_confirmed();
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(run(args, output, version));
    for warning in client::take_warnings() {
        match output {
            Format::Json => {
                let warning = serde_json::json!({ "warning": warning });
                eprintln!("{}", escape::json(&warning.to_string()));
            }
            Format::Table => eprintln!("warning: {warning}"),
        }
    }
    match outcome {
        Ok(code) => report_unconfirmed(output).unwrap_or(code),
        // Exit silently when a reader such as `head` closes the pipe.
        Err(CliError::OutputClosed) => ExitCode::SUCCESS,
        Err(error) => {
            match output {
                Format::Json => eprintln!("{}", escape::json(&error.json().to_string())),
                Format::Table => {
                    eprintln!("{error}");
                    if let Some(hint) = explain::hint(&error) {
                        eprintln!("{hint}");
                    }
                }
            }
            ExitCode::from(error.exit_code())
        }
    }
}

/// Prints clap's message. It repeats arguments, so it loses its colors if they need escaping.
fn usage_error(error: &clap::Error) -> ExitCode {
    let mut arguments = std::env::args_os();
    let needs_escaping = arguments.any(|it| it.to_string_lossy().contains(escape::is_control));
    if !needs_escaping || !error.use_stderr() {
        error.exit();
    }
    eprint!("{}", error.render());
    ExitCode::from(exit::MISUSED)
}

/// Warns if no quorum confirmed the output, and returns the exit code for that case.
fn report_unconfirmed(output: Format) -> Option<ExitCode> {
    let since_ms = client::unconfirmed_since()?;
    let since = output::utc(since_ms);
    match output {
        Format::Json => eprintln!(
            "{}",
            serde_json::json!({ "unconfirmed": { "code": "E-NOQUORUM", "majority_heard_at": since } })
        ),
        Format::Table => eprintln!(
            "! not confirmed: this node has had no quorum since {since}; this is its last known state\n  try: another node (--server), or --stale-ok to accept that state"
        ),
    }
    Some(ExitCode::from(exit::NO_QUORUM))
}

/// Writes a manual page for each command, `clusterctl-vm-create.1`.
fn man(folder: &std::path::Path) -> Result<(), CliError> {
    std::fs::create_dir_all(folder)?;
    clap_mangen::generate_to(Args::command(), folder)?;
    Ok(())
}

/// Collects the server, token and context. The token's variable is read here, so that clap's help cannot show its value
/// and a flag overrides it.
fn connection_options(args: &Args) -> Result<ConnectionOptions, CliError> {
    let token = match (&args.token, &args.token_file) {
        (Some(text), _) => Some(client::token(text.expose())?),
        (None, Some(path)) => Some(client::token_file(path)?),
        (None, None) => match std::env::var(TOKEN_VARIABLE) {
            Ok(text) if !text.trim().is_empty() => Some(client::token(&text)?),
            _ => None,
        },
    };
    // An empty variable counts as unset.
    let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let (server, context) = (non_empty(&args.server), non_empty(&args.context));
    if let (Some(server), Some(context)) = (&server, &context) {
        eprintln!(
            "note: connecting to {server} (--server or CLUSTERCTL_SERVER); only the token of context {context} is used"
        );
    }
    Ok(ConnectionOptions {
        server,
        token,
        context,
    })
}

async fn run(args: Args, output: Format, version: &str) -> Result<ExitCode, CliError> {
    let context = Context {
        // A malformed token must not prevent `explain E-TOKEN`.
        given: match args.command {
            Command::Explain(_) => ConnectionOptions::default(),
            _ => connection_options(&args)?,
        },
        output,
        reason: args.reason,
        request_id: args.request_id,
        yes: args.yes,
        no_wait: args.no_wait,
        timeout: std::time::Duration::from_secs(args.timeout.into()),
        timeout_given: args.timeout_given,
    };
    let c = &context;
    // These commands use other tokens than the context's.
    let has_own_token = matches!(
        &args.command,
        Command::Tree(action) if matches!(action.path.split(' ').next(), Some("context" | "dev" | "demo"))
    );
    let outcome = match args.command {
        Command::Tree(action) => action.run(c).await,
        Command::Explain(args) => explain::run(output, &args).map(|()| ExitCode::SUCCESS),
        Command::Completion { shell } => {
            let name = "clusterctl";
            clap_complete::generate(shell, &mut Args::command(), name, &mut std::io::stdout());
            Ok(ExitCode::SUCCESS)
        }
        Command::Man { folder } => man(&folder).map(|()| ExitCode::SUCCESS),
        Command::Version => {
            output::text(format!("clusterctl {version}"))?;
            Ok(ExitCode::SUCCESS)
        }
    };
    match outcome {
        Err(error) if !has_own_token => Err(commands::login::with_advice(c, error)),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_sound() {
        Args::command().debug_assert();
    }

    #[test]
    fn documented_command_lines_parse() {
        for line in [
            "cluster init lab --fast",
            "cluster ca show",
            "cluster ca rotate --root --recovery-key-file /k",
            "cluster trust add east --ca-file /ca.pem",
            "cluster trust remove east",
            "node add n2 --ttl 30m --role witness",
            "node join-tokens list",
            "node check",
            "node check n1 n2 -o json",
            "node check --all",
            "node join-tokens revoke j1",
            "token create ada --role operator --tag web --tag db --ttl 30d",
            "token revoke t1 -y",
            "token sessions",
            "user set ann --password-stdin",
            "audit --since 1h --actor ada --object vm/web-1 --limit 5",
            "context add lab n1:7440,n2:7440 --token-file /t --skip-check",
            "context use lab",
            "-C lab status",
            "status -C lab",
            "status -o json --stale-ok",
            "vm start web-1 --timeout 10m",
            "vm delete web-1 --purge",
            "volume trash restore vol-a web-8-0.raw",
            "volume trash restore --vm web --deletion 12 --new-name old",
            "completion bash",
        ] {
            let words = std::iter::once("clusterctl").chain(line.split(' '));
            assert!(Args::try_parse_from(words).is_ok(), "{line}");
        }
        let help =
            Args::try_parse_from(["clusterctl", "help", "vm", "create"]).expect_err("its help");
        assert_eq!(help.kind(), clap::error::ErrorKind::DisplayHelp);
        for line in [
            "cluster ca rotate --recovery-key k",
            "node add n2 --ttl soon",
            "node check n1 --all",
            "node add n2 --ttl 0m",
            "token create ada",
            "token create ada --role king",
            "login --password secret",
            "login --new-password-file f",
            "user set ann",
            "auth oidc set --group-tags shop",
            "audit --limit 0",
            "vm delete web --purge --keep-disks",
            "volume trash restore",
            "volume trash restore vol-a",
            "volume trash restore vol-a web-8-0.raw --new-name old",
            "status --token a --token-file b",
        ] {
            let words = std::iter::once("clusterctl").chain(line.split(' '));
            assert!(Args::try_parse_from(words).is_err(), "{line}");
        }
    }

    #[test]
    fn token_argument_is_never_echoed() {
        let words = ["clusterctl", "--token", "BT1.hidden", "status"];
        let args = Args::try_parse_from(words).expect("a line");
        assert!(!format!("{args:?}").contains("hidden"));
        let error = connection_options(&args).expect_err("no token").to_string();
        assert!(
            error.contains("E-TOKEN") && !error.contains("hidden"),
            "{error}"
        );
        let words = [
            "clusterctl",
            "--token",
            "BT1.hidden",
            "--token-file",
            "x",
            "status",
        ];
        let error = Args::try_parse_from(words).expect_err("both").to_string();
        assert!(!error.contains("hidden"), "{error}");
    }
}
