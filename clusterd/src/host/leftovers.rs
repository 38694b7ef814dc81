//! Deletes files that no longer belong to a VM, as soon as their volumes are reachable.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::{Command, Leftover, NodeId};

use super::Host;
use super::retries::Subject;
use crate::log::Log;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first retry delay, which doubles after each failure.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(300);

struct PendingDeletion {
    /// Nodes are staggered, so that the first one normally deletes the file alone.
    due: tokio::time::Instant,
    pause: Duration,
}

/// Deletes leftovers until the task is dropped. Two nodes may safely attempt the same file.
pub async fn delete(me: NodeId, log: Log, host: Host) {
    let mut waiting: BTreeMap<String, PendingDeletion> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = log.state();
        let leader = log.raft.leader();
        let mut known = std::mem::take(&mut waiting);
        for (key, file) in state.leftovers.iter().filter(|(_, file)| !file.keep) {
            let Some(turn) = state.turn_to_delete(me, leader, file) else {
                continue;
            };
            let now = tokio::time::Instant::now();
            let mut wait = known.remove(key).unwrap_or(PendingDeletion {
                due: now + PAUSE_MAX.min(turn * 15 * POLL_INTERVAL),
                pause: PAUSE,
            });
            if wait.due <= now
                && let Err(error) = delete_one(&log, &host, file).await
            {
                tracing::info!(path = file.path, %error, "cannot delete an unused file yet");
                let error = format!("cannot delete {}: {error}", file.path);
                host.retries
                    .failed(Subject::File(key.clone()), &error, now.into_std());
                wait.due = tokio::time::Instant::now() + wait.pause;
                wait.pause = PAUSE_MAX.min(wait.pause * 2);
            }
            waiting.insert(key.clone(), wait);
        }
        for key in known.into_keys() {
            host.retries.clear(&Subject::File(key));
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum DeleteError {
    #[error(transparent)]
    Broker(#[from] super::broker::BrokerError),
    #[error(transparent)]
    Read(#[from] crate::raft::ReadError),
}

async fn delete_one(log: &Log, host: &Host, file: &Leftover) -> Result<(), DeleteError> {
    let found = host.broker.find_file(&log.state(), file).await?;
    // This replica may lag, and the file may belong to another VM by now.
    log.raft.read_index().await?;
    if !log.state().is_to_delete(file) {
        return Ok(());
    }
    host.broker.delete_file(&log.state(), file, found).await?;
    let gone = Command::FileGone {
        volume: file.volume,
        path: file.path.clone(),
        token: file.token,
    };
    match log.propose_own(gone).await {
        Ok(_) => tracing::info!(path = file.path, of = file.of, "deleted an unused file"),
        Err(error) => {
            tracing::info!(path = file.path, %error, "cannot record the file's deletion yet")
        }
    }
    Ok(())
}
