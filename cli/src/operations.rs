//! Follows server-side operations, through the loss of the node that this process is connected to.

mod upload;

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::operation_report_request::Report;
use proto::admin::{
    OperationCancelRequest, OperationFailed, OperationReportRequest, OperationView,
    OperationWatchRequest,
};

pub(crate) use self::upload::{send_disks, upload};
use crate::client::{CliError, Connection};
use crate::{Context, output};

/// After this long without an update, the watch reconnects: its node may have been cut off.
const SILENCE_MAX: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// This many heartbeats fit into the operation's timeout.
const HEARTBEATS: u32 = 10;

/// The time that a failing command spends ending its operation. Otherwise, the cluster ends it later.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies local data, so that the same command on the same host finds its operation again.
pub(crate) fn client_key(identity: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    let host = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
    (host, identity).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

pub(crate) fn is_open(operation: &OperationView) -> bool {
    matches!(operation.state.as_str(), "queued" | "running")
}

/// A copy may take hours, so only an explicit `--timeout` limits the wait.
pub(crate) fn timeout(c: &Context) -> Option<Duration> {
    c.timeout_given.then_some(c.timeout)
}

pub(crate) fn started(operation: &OperationView) -> String {
    let OperationView {
        id, description, ..
    } = operation;
    format!("started {id}: {description}; follow it: clusterctl operation wait {id}")
}

/// Waits for an operation unless `--no-wait` is given, and prints it.
pub(crate) async fn conclude(
    c: &Context,
    connection: &mut Connection,
    operation: OperationView,
) -> Result<ExitCode, CliError> {
    if c.no_wait {
        return c.print(&operation, started(&operation));
    }
    let ended = wait(connection, operation, timeout(c)).await?;
    c.print(&ended, succeeded(&ended))
}

pub(crate) fn succeeded(operation: &OperationView) -> String {
    match operation.summary.as_str() {
        "" => format!("✔ {}", operation.description),
        summary => format!("✔ {}: {summary}", operation.description),
    }
}

/// Shows progress until the operation has ended, and fails unless it succeeded. An interrupt or a timeout leaves it
/// running.
pub(crate) async fn wait(
    connection: &mut Connection,
    operation: OperationView,
    timeout: Option<Duration>,
) -> Result<OperationView, CliError> {
    let id = operation.id.clone();
    let continues = || {
        format!(
            "{id} continues; follow it (clusterctl operation wait {id}) or cancel it (clusterctl operation cancel {id})"
        )
    };
    let ended = output::unless_interrupted(watch(connection, operation, |_| false), continues);
    match timeout {
        None => ended.await,
        Some(timeout) => {
            let ended = tokio::time::timeout(timeout, ended).await;
            ended.map_err(|_| CliError::timed_out(continues()))?
        }
    }
}

/// A progress bar on stderr, hidden unless that is a terminal.
pub(crate) fn progress_bar(operation: &OperationView) -> ProgressBar {
    let bar = if output::interactive() {
        ProgressBar::new(operation.total_bytes)
    } else {
        ProgressBar::hidden()
    };
    let style = ProgressStyle::with_template("{prefix}  {bar:20}  {percent:>3}%  {wide_msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_prefix(operation.description.clone())
        .with_finish(indicatif::ProgressFinish::AndClear)
}

/// Waits until the operation has succeeded or satisfies the condition.
pub(crate) async fn watch(
    connection: &mut Connection,
    mut operation: OperationView,
    condition: impl Fn(&OperationView) -> bool,
) -> Result<OperationView, CliError> {
    let bar = progress_bar(&operation);
    while is_open(&operation) {
        let follow = async {
            let id = operation.id.clone();
            let views = connection
                .operations
                .operation_watch(OperationWatchRequest { id });
            let Ok(views) = tokio::time::timeout(SILENCE_MAX, views).await else {
                return Ok(false);
            };
            let mut views = views?.into_inner();
            while let Ok(view) = tokio::time::timeout(SILENCE_MAX, views.message()).await {
                let Some(view) = view? else { break };
                operation = view;
                bar.set_length(operation.total_bytes.max(1));
                bar.set_position(operation.done_bytes);
                bar.set_message(match operation.error.as_str() {
                    "" => operation.state.clone(),
                    error => format!("retrying: {}", user_text::escape::line(error)),
                });
                if !is_open(&operation) || condition(&operation) {
                    return Ok(true);
                }
            }
            Ok::<_, CliError>(false)
        };
        match follow.await {
            Ok(true) => break,
            Err(error) if !is_transient(&error) => return Err(error),
            Ok(false) | Err(_) => reconnect(connection).await?,
        }
    }
    let OperationView {
        id,
        description,
        error,
        ..
    } = &operation;
    match operation.state.as_str() {
        "failed" => Err(CliError::Refused {
            code: operation.error_code.clone(),
            message: format!("cannot {description} ({id}): {error}"),
        }),
        "cancelled" => Err(CliError::Refused {
            code: "E-CANCELLED".into(),
            message: format!("{id} ({description}): {error}"),
        }),
        _ => Ok(operation),
    }
}

/// Whether a call about a running operation is worth repeating. The operation's own state decides when to stop.
pub(crate) fn is_transient(error: &CliError) -> bool {
    let codes = [
        "E-NOQUORUM",
        "E-QUORUM",
        "E-STORAGE",
        "E-CONNECT",
        "E-FAILED",
        "E-REFUSED",
        "E-INTERNAL",
        "E-TIMEOUT",
        "E-NOCLUSTER",
    ];
    error.is_connection_error()
        || matches!(error, CliError::Refused { code, .. } if codes.contains(&code.as_str()))
}

pub(crate) async fn reconnect(connection: &mut Connection) -> Result<(), CliError> {
    tokio::time::sleep(RETRY_PAUSE).await;
    connection.open_again().await
}

/// Sends a report to the operation's node, and waits for a new node if that one is lost.
pub(crate) async fn report(
    connection: &mut Connection,
    operation: &OperationView,
    report: Report,
) -> Result<OperationView, CliError> {
    loop {
        let request = OperationReportRequest {
            id: operation.id.clone(),
            report: Some(report.clone()),
        };
        match connection
            .operations
            .operation_report(request)
            .await
            .map_err(CliError::from)
        {
            Ok(view) => return Ok(view.into_inner()),
            Err(error) if !is_transient(&error) => return Err(error),
            Err(_) => reconnect(connection).await?,
        }
        let now = watch(connection, operation.clone(), |it| it.transfer.is_some()).await?;
        if !is_open(&now) {
            return Ok(now);
        }
    }
}

/// Reports to the operation until the future is dropped. If that keeps failing, the cluster ends the operation.
pub(crate) async fn keep_alive(
    mut connection: Connection,
    operation: &OperationView,
    timeout_s: u32,
) -> Infallible {
    let period = Duration::from_secs(timeout_s.into()) / HEARTBEATS;
    loop {
        tokio::time::sleep(period).await;
        let report = connection
            .operations
            .operation_report(OperationReportRequest {
                id: operation.id.clone(),
                report: Some(Report::DoneBytes(0)),
            });
        if !matches!(tokio::time::timeout(period * 3, report).await, Ok(Ok(_))) {
            let _ = connection.open_again().await;
        }
    }
}

/// Runs the client's part of an operation, and ends the operation if that fails or is interrupted.
pub(crate) async fn run_client_part<T>(
    c: &Context,
    connection: &mut Connection,
    operation: &OperationView,
    part: impl AsyncFnOnce(&mut Connection) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let id = &operation.id;
    let result = tokio::select! {
        biased;
        result = part(connection) => result,
        signal = output::termination_signal() => {
            signal.and(Err(CliError::Interrupted(format!("cancelled {id}"))))
        }
    };
    // After a lost connection the operation stays open, so that the command can resume it.
    if let Some(error) = result.as_ref().err().filter(|it| !it.is_connection_error()) {
        let _ = tokio::time::timeout(GIVE_UP_TIMEOUT, give_up(c, connection, id, error)).await;
    }
    result
}

/// Records the error, or cancels the operation if there is no node to report it to.
async fn give_up(c: &Context, connection: &mut Connection, id: &str, error: &CliError) {
    if !matches!(error, CliError::Interrupted(_)) {
        let json = error.json();
        let text = |key: &str| json["error"][key].as_str().unwrap_or_default().to_owned();
        let failed = OperationFailed {
            code: text("code"),
            message: text("message"),
        };
        let request = OperationReportRequest {
            id: id.to_owned(),
            report: Some(Report::Failed(failed)),
        };
        if connection
            .operations
            .operation_report(request)
            .await
            .is_ok()
        {
            return;
        }
    }
    let request = OperationCancelRequest {
        change: c.change_of("cancel"),
        id: id.to_owned(),
    };
    let _ = connection.operations.operation_cancel(request).await;
}

/// Prints the warnings in the reply that started an operation.
pub(crate) fn print_warnings(started: &OperationView) {
    for warning in &started.warnings {
        eprintln!("warning: {warning}");
    }
}
