//! `clusterctl vm each`: runs one `vm` command for several VMs, and continues after a failure.

use std::process::ExitCode;

use clap::ArgGroup;
use futures::StreamExt;
use proto::admin::VmView;
use user_text::escape;

use super::listing::matches;
use super::query::list;
use crate::Context;
use crate::action::Action;
use crate::client::{CliError, exit};
use crate::output::{self, Format};

/// The commands whose first operand is an existing VM, and that need neither the terminal nor a second name.
const VERBS: [&str; 14] = [
    "start",
    "stop",
    "shutdown",
    "reboot",
    "reset",
    "pause",
    "resume",
    "migrate",
    "move-storage",
    "snapshot",
    "backup",
    "set",
    "show",
    "delete",
];
/// Each VM uses a connection of its own, and a node limits those of one client.
const PARALLEL_MAX: i64 = 16;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm each --tag web --parallel 4 -- shutdown
  clusterctl vm each --vm db-1,db-2 -- snapshot create before-upgrade
  clusterctl vm each --node n1 --tag test -y -- set --add-tag retire")]
#[command(group = ArgGroup::new("selection").required(true).multiple(true))]
pub(crate) struct EachArgs {
    /// Select these comma-separated VMs.
    #[arg(long, value_name = "NAME", value_delimiter = ',', group = "selection")]
    vm: Vec<String>,
    /// Select the VMs that have one of these tags.
    #[arg(long, value_delimiter = ',', group = "selection")]
    tag: Vec<String>,
    /// Select the VMs that are on one of these nodes.
    #[arg(long, value_delimiter = ',', group = "selection")]
    node: Vec<String>,
    /// The number of VMs to work on at the same time, up to 16.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=PARALLEL_MAX))]
    parallel: u8,
    /// A `vm` command and its options, without the VM's name. Global options go before the `--`.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    words: Vec<String>,
}

/// Parses a command line with the command tree, which contains this command.
type Parser = fn(&[&str]) -> Result<Action, clap::Error>;

pub(crate) async fn run(c: &Context, args: EachArgs, parser: Parser) -> Result<ExitCode, CliError> {
    if let Err(error) = parse(parser, &args.words, "NAME") {
        eprintln!("{}", error.render().to_string().trim_end());
        eprintln!("Leave out the VM's name, and put global options such as --yes before `--`.");
        return Ok(ExitCode::from(exit::MISUSED));
    }
    let names = select(&args, &list(&mut c.connect().await?, "").await?)?;
    let count = output::counted(names.len() as u64, "VM");
    let line = args.words.join(" ");
    let question = format!("Run `vm {line}` for {count} ({})?", names.join(", "));
    if !output::confirm(c.yes || line == "show", &question)? {
        return Ok(ExitCode::FAILURE);
    }
    let runs = futures::stream::iter(&names).map(|name| run_for(c, parser, &args.words, name));
    let mut runs = runs.buffer_unordered(args.parallel.into());
    let mut failed = Vec::new();
    while let Some((name, outcome)) = runs.next().await {
        match outcome {
            Ok(code) if code == ExitCode::SUCCESS => continue,
            Ok(_) => {}
            Err(error @ (CliError::Interrupted(_) | CliError::OutputClosed)) => return Err(error),
            Err(error) => report(c, name, &error),
        }
        failed.push(name);
    }
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    if c.output == Format::Table {
        eprintln!("✘ {} of {count} failed: {}", failed.len(), failed.join(","));
    }
    Ok(ExitCode::from(if failed.len() < names.len() {
        exit::IN_PART
    } else {
        exit::FAILED
    }))
}

async fn run_for<'n>(
    c: &Context,
    parser: Parser,
    words: &[String],
    name: &'n str,
) -> (&'n str, Result<ExitCode, CliError>) {
    let c = Context {
        given: c.given.clone(),
        reason: c.reason.clone(),
        request_id: c.request_id.as_ref().map(|id| format!("{id}/{name}")),
        // The user has confirmed the command for all VMs.
        yes: true,
        ..*c
    };
    // The output of some commands does not name the VM.
    if c.output == Format::Table {
        eprintln!("{name}:");
    }
    let outcome = match parse(parser, words, name) {
        Ok(action) => action.run(&c).await,
        Err(error) => Err(CliError::local(error)),
    };
    (name, outcome)
}

fn report(c: &Context, name: &str, error: &CliError) {
    match c.output {
        Format::Table => eprintln!("✘ {name}: {error}"),
        Format::Json => {
            let mut json = error.json();
            json["vm"] = name.into();
            eprintln!("{}", escape::json(&json.to_string()));
        }
    }
}

/// Parses the command with the VM's name as its first operand.
fn parse(parser: Parser, words: &[String], name: &str) -> Result<Action, clap::Error> {
    let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
    let position = match words.first() {
        Some(&"snapshot") => words.len().min(2),
        Some(verb) if VERBS.contains(verb) => 1,
        _ => {
            let message = format!("the command must be one of: {}\n", VERBS.join(", "));
            let kind = clap::error::ErrorKind::InvalidSubcommand;
            return Err(clap::Error::raw(kind, message));
        }
    };
    words.insert(position, name);
    words.insert(0, "vm");
    parser(&words)
}

/// Returns the VMs that match every kind of selector that is given.
fn select(args: &EachArgs, vms: &[VmView]) -> Result<Vec<String>, CliError> {
    let not_found = |message: String| CliError::Refused {
        code: "E-NOTFOUND".into(),
        message: format!("{message}; try: clusterctl vm list"),
    };
    let is_unknown = |name: &&String| vms.iter().all(|vm| vm.name != **name);
    if let Some(name) = args.vm.iter().find(is_unknown) {
        return Err(not_found(format!("there is no VM {name}")));
    }
    let is_selected = |vm: &&VmView| {
        (args.vm.is_empty() || args.vm.contains(&vm.name)) && matches(vm, &args.tag, &args.node)
    };
    let selected = vms.iter().filter(is_selected);
    let names: Vec<String> = selected.map(|vm| vm.name.clone()).collect();
    if names.is_empty() {
        Err(not_found("no VM matches the selection".into()))
    } else {
        Ok(names)
    }
}
