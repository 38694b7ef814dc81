//! Waits for the storage that a drained node serves.

use std::time::{Duration, Instant};

use proto::admin::{DrainState, DrainStatus, DrainStorage, NodeDrainStatusRequest};

use crate::client::{CliError, Connection, exit};

/// Each poll sends several commands to Ceph.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the storage's answer if it is against powering off the node.
pub(super) fn objection(status: &DrainStatus) -> Option<&DrainStorage> {
    status.storage.as_ref().filter(|it| !it.problem.is_empty())
}

/// Waits until the storage can spare a drained node, waiting cannot help, or the time is up. Returns the last status.
pub(super) async fn for_consent(
    connection: &mut Connection,
    status: DrainStatus,
    timeout: Duration,
) -> Result<DrainStatus, CliError> {
    if status.storage.is_none() || status.state() != DrainState::Drained {
        return Ok(status);
    }
    poll(connection, &status.node, timeout, |it| {
        if it.needs_action {
            String::new()
        } else {
            it.problem
        }
    })
    .await
}

/// Waits until Ceph has recovered from the absence of a node that is still drained.
pub(super) async fn for_recovery(
    connection: &mut Connection,
    node: &str,
    timeout: Duration,
) -> Result<(), CliError> {
    let status = poll(connection, node, timeout, |it| it.recovery).await?;
    let recovery = status.storage.unwrap_or_default().recovery;
    if recovery.is_empty() {
        return Ok(());
    }
    Err(CliError::timed_out(format!(
        "after {} s, {recovery}; --no-recovery-wait skips this wait",
        timeout.as_secs()
    )))
}

/// Prints each new result of `pending`, until it is empty or the time is up.
async fn poll(
    connection: &mut Connection,
    node: &str,
    timeout: Duration,
    pending: fn(DrainStorage) -> String,
) -> Result<DrainStatus, CliError> {
    let (started, mut printed) = (Instant::now(), String::new());
    loop {
        let request = NodeDrainStatusRequest {
            node: node.to_owned(),
        };
        let reply = connection.api.node_drain_status(request).await;
        let is_late = started.elapsed() > timeout;
        match reply.map_err(CliError::from) {
            Ok(reply) => {
                let status = reply.into_inner();
                let text = pending(status.storage.clone().unwrap_or_default());
                if text.is_empty() || is_late {
                    return Ok(status);
                }
                if text != printed {
                    eprintln!(
                        "waiting for the storage: {}",
                        user_text::escape::line(&text)
                    );
                    printed = text;
                }
            }
            Err(error) if is_late => return Err(error),
            Err(error) if error.is_connection_error() => {
                connection.open_again().await?;
            }
            Err(error) if error.exit_code() == exit::NO_QUORUM => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
