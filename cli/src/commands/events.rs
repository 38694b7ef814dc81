//! `clusterctl events`: prints and follows cluster events.

use std::process::ExitCode;

use proto::admin::{EventView, EventsRequest};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::span;

/// `events`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  clusterctl events -f
  clusterctl events --since 1h --severity warn
  clusterctl events --object vm/web")]
pub struct Args {
    /// Keep running and print new events as they occur.
    #[arg(long, short = 'f')]
    follow: bool,
    /// Show only events from this recent period, such as 30s, 10m, 2h or 7d.
    #[arg(long, value_parser = span::millis)]
    since: Option<u64>,
    /// Show only events about this object: vm/NAME, node/NAME, volume/NAME or migration/ID.
    #[arg(long, default_value = "")]
    object: String,
    /// Minimum severity to show.
    #[arg(long, default_value = "info", value_parser = ["info", "warn", "error"])]
    severity: String,
    /// Show only event types with this prefix, such as `migration.` or `node.`.
    #[arg(long = "type", default_value = "")]
    kind: String,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    // Not an error, because a newer server may have more types.
    if !is_known_prefix(&args.kind) {
        eprintln!(
            "warning: no known event type starts with {:?}; see docs/reference/events.md",
            args.kind
        );
    }
    let mut request = EventsRequest {
        follow: args.follow,
        since_ms: args
            .since
            .map_or(0, |ago| span::now_ms().saturating_sub(ago)),
        object: args.object,
        severity: args.severity,
        kind_prefix: args.kind,
        after_index: 0,
        after_sequence: 0,
    };
    let mut connection = c.connect().await?;
    loop {
        match print(c, &mut connection, &mut request).await {
            // Another node resumes after the last printed event.
            Err(error) if args.follow && error.is_connection_error() => {
                eprintln!("-- the node stopped answering; connecting to another --");
                connection.open_again().await?;
            }
            // A clean shutdown of the node also ends the stream.
            Ok(()) if args.follow => connection.open_again().await?,
            outcome => return outcome.map(|()| ExitCode::SUCCESS),
        }
    }
}

fn is_known_prefix(prefix: &str) -> bool {
    let mut types = include_str!("../manual/event_types.txt").lines();
    types.any(|line| line.starts_with(prefix))
}

/// Prints the stream, and advances `request` past each event so that it can resume.
async fn print(
    c: &Context,
    connection: &mut Connection,
    request: &mut EventsRequest,
) -> Result<(), CliError> {
    let mut events = connection.api.events(request.clone()).await?.into_inner();
    while let Some(event) = events.message().await? {
        match c.output {
            Format::Json => output::json_line(&event)?,
            Format::Table => output::text(line(&event, 0))?,
        }
        (request.after_index, request.after_sequence) = (event.index, event.sequence);
    }
    Ok(())
}

/// Formats an event that starts at column `indent`. A terminal gets a short time and wrapped text; other output gets
/// the full time and one line.
pub fn line(event: &EventView, indent: usize) -> String {
    let object = event.objects.first().map_or("-", String::as_str);
    let time = output::utc(event.at_ms);
    let time = if output::on_a_terminal() {
        // 2026-11-22T14:03:52Z
        time[5..19].replace('T', " ")
    } else {
        time
    };
    let head = format!(
        "{time}  {:>5}  {:<5}  {object:<15}  {:<18}  ",
        event.index, event.severity, event.kind
    );
    let mut detail = event.detail.clone();
    if !event.rule.is_empty() {
        detail.push_str("  [");
        detail.push_str(&event.rule);
        detail.push(']');
    }
    // On a narrow terminal, the detail starts on the next line.
    let indent = indent + head.chars().count();
    format!("{head}{}", output::hanging(&detail, indent))
}

#[cfg(test)]
mod tests {
    use super::is_known_prefix;

    #[test]
    fn misspelled_types_are_noticed() {
        for prefix in ["", "node.", "vm.snapshot", "node.cordoned"] {
            assert!(is_known_prefix(prefix), "{prefix}");
        }
        for prefix in ["nodes.", "cordoned"] {
            assert!(!is_known_prefix(prefix), "{prefix}");
        }
    }
}
