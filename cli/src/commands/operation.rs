//! `clusterctl operation`: lists, shows, waits for and cancels operations.

use std::process::ExitCode;

use proto::admin::{OperationCancelRequest, OperationListRequest, OperationView};

use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::{Context, operations};

/// Ended operations that the table shows without `--all`.
const RECENT_MAX: usize = 20;

/// `operation`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List open and recent operations, including migrations and drains.
    List {
        /// Show all ended operations that the cluster remembers, as JSON output always does.
        #[arg(long)]
        all: bool,
    },
    /// Show an operation's progress or result.
    Show {
        /// The operation, such as op-12, m-13 or drain-n1.
        id: String,
    },
    /// Wait until an operation has ended; fail unless it succeeded.
    Wait {
        /// The operation, such as op-12, m-13 or drain-n1.
        id: String,
    },
    /// Cancel an operation, and remove its temporary snapshots and files.
    Cancel {
        /// The operation, such as op-12, m-13 or drain-n1.
        id: String,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::List { all } => {
            let operations = list(&mut connection).await?;
            match c.output {
                Format::Json => output::json(&operations)?,
                Format::Table => print_table(operations, all)?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show { id } => {
            let is_it = |it: &OperationView| it.id == id || it.id == format!("op-{id}");
            let operation = list(&mut connection).await?.into_iter().find(is_it);
            let operation = operation.ok_or_else(|| CliError::Refused {
                code: "E-NOTFOUND".into(),
                message: format!(
                    "there is no operation {id}; list them: clusterctl operation list"
                ),
            })?;
            c.print(&operation, details(&operation))
        }
        Command::Wait { id } => {
            let operation = OperationView {
                description: id.clone(),
                id,
                state: "queued".into(),
                ..OperationView::default()
            };
            let ended =
                operations::wait(&mut connection, operation, operations::timeout(c)).await?;
            c.print(&ended, operations::succeeded(&ended))
        }
        Command::Cancel { id } => {
            let request = OperationCancelRequest {
                change: c.change(),
                id,
            };
            let operation = connection
                .operations
                .operation_cancel(request)
                .await?
                .into_inner();
            let words = format!("✔ cancelled {}: {}", operation.id, operation.description);
            c.print(&operation, words)
        }
    }
}

async fn list(connection: &mut Connection) -> Result<Vec<OperationView>, CliError> {
    let reply = connection
        .operations
        .operation_list(OperationListRequest {})
        .await?;
    Ok(reply.into_inner().operations)
}

pub(super) fn progress(operation: &OperationView) -> String {
    let OperationView {
        done_bytes,
        total_bytes,
        ..
    } = *operation;
    match total_bytes {
        0 => String::new(),
        _ => {
            let percent = u128::from(done_bytes) * 100 / u128::from(total_bytes);
            format!("{percent}% of {}", output::bytes(total_bytes))
        }
    }
}

fn print_table(mut operations: Vec<OperationView>, all: bool) -> Result<(), CliError> {
    let ended = operations
        .iter()
        .filter(|it| !operations::is_open(it))
        .count();
    let mut hidden = if all {
        0
    } else {
        ended.saturating_sub(RECENT_MAX)
    };
    operations.retain(|operation| {
        let hides = hidden > 0 && !operations::is_open(operation);
        hidden -= usize::from(hides);
        !hides
    });
    if operations.is_empty() {
        return output::text("no operations");
    }
    let row = |it: &OperationView| {
        let started = output::utc(it.started_at_ms);
        vec![
            it.id.clone(),
            it.state.clone(),
            progress(it),
            started,
            it.actor.clone(),
            it.description.clone(),
        ]
    };
    let header = ["ID", "STATE", "PROGRESS", "STARTED", "BY", "OPERATION"];
    output::table_with(
        &header,
        &["BY", "STARTED"],
        operations.iter().map(row).collect(),
    )
}

fn details(operation: &OperationView) -> String {
    let time = |at_ms| {
        if at_ms == 0 {
            String::new()
        } else {
            output::utc(at_ms)
        }
    };
    let attempts = Some(operation.attempts).filter(|attempts| *attempts > 1);
    let fields = [
        (
            "Operation",
            format!("{}: {}", operation.id, operation.description),
        ),
        ("State", operation.state.clone()),
        ("Progress", progress(operation)),
        ("Node", operation.node.clone()),
        (
            "Attempts",
            attempts.map(|it| it.to_string()).unwrap_or_default(),
        ),
        (
            "Started",
            format!("{} by {}", time(operation.started_at_ms), operation.actor),
        ),
        ("Ended", time(operation.ended_at_ms)),
        ("Result", operation.summary.clone()),
        (
            "Error",
            format!("{} {}", operation.error_code, operation.error)
                .trim()
                .to_owned(),
        ),
    ];
    let present = fields.iter().filter(|(_, value)| !value.is_empty());
    let lines: Vec<String> = present
        .map(|(name, value)| format!("{name:<10} {value}"))
        .collect();
    lines.join("\n")
}
