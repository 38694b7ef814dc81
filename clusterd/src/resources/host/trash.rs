//! Ages the trash, empties it before the guests of a volume run out of space, and fences the lost writers of its files.
//!
//! These tasks delete nothing. They propose that files leave the trash, and [`super::leftovers`] deletes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_model::storage::trash;
use cluster_model::{Command, Leftover, LogIndex, NodeId, Token, TrashCommand, VolumeId};
use tokio::time::{Instant, sleep};

use super::Host;
use crate::base::log::Log;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that the storage and the next probe get to show the space that a deletion has freed.
const SPACE_DELAY: Duration = Duration::from_secs(5);
/// A deletion that keeps failing delays the reclaiming of other files by this long.
const DELETION_WAIT_MAX: Duration = Duration::from_secs(60);

/// Reports the passing of time while this node leads, until the task is dropped.
pub(crate) async fn age(me: NodeId, log: Log) {
    // The time is read after the index, so the entry is at least that old.
    let begin = || (log.state().applied, Instant::now());
    let (mut since, mut begun) = begin();
    loop {
        sleep(POLL_INTERVAL).await;
        let state = log.state();
        if log.raft.leader() == Some(me) && state.trash().next().is_some() {
            let elapsed_s = u32::try_from(begun.elapsed().as_secs()).unwrap_or(u32::MAX);
            let Some(command) = trash::ageing(&state, since, elapsed_s) else {
                continue;
            };
            if let Err(error) = log.propose_own(command).await {
                tracing::info!(%error, "cannot age the trash yet");
            }
        }
        (since, begun) = begin();
    }
}

/// A volume that has been almost full since its trash last lost its oldest files.
struct Shortage {
    oldest: Option<LogIndex>,
    since: Instant,
    /// The last time that a file on the volume awaited deletion.
    deleting_at: Instant,
}

/// Gives up the oldest files of volumes that are almost full, until the task is dropped. Every node that reaches a
/// volume does this, because a repeated command changes nothing.
pub(crate) async fn reclaim(me: NodeId, log: Log, host: Host) {
    let mut shortages: BTreeMap<VolumeId, Shortage> = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let (state, now) = (log.state(), Instant::now());
        let probes = host.volume_probes.borrow().clone();
        let down = host.volumes_down.borrow().clone();
        let mut known = std::mem::take(&mut shortages);
        for (volume, probe) in probes.into_iter().filter(|(id, _)| !down.contains(id)) {
            // A witness may see another file system at a directory's path.
            let first = state.trash_on(volume).next();
            let can_delete = first.and_then(|(file, _)| state.turn_to_delete(me, None, file));
            let through = trash::to_reclaim(&state, volume, probe.size_bytes, probe.free_bytes);
            let Some(through) = can_delete.and(through) else {
                continue;
            };
            let oldest = state.trash_on(volume).map(|(_, it)| it.deletion).min();
            let shortage = known.remove(&volume).filter(|it| it.oldest == oldest);
            let mut shortage = shortage.unwrap_or(Shortage {
                oldest,
                since: now,
                deleting_at: now,
            });
            if (state.leftovers.values()).any(|file| file.volume == volume && !file.keep) {
                shortage.deleting_at = now;
            }
            if now - shortage.deleting_at < SPACE_DELAY && now - shortage.since < DELETION_WAIT_MAX
            {
                shortages.insert(volume, shortage);
                continue;
            }
            let command = Command::Trash(TrashCommand::Reclaim { volume, through });
            if let Err(error) = log.propose_own(command).await {
                tracing::info!(volume = state.volume_label(volume), %error, "cannot reclaim the trash yet");
            }
        }
    }
}

/// Claims the files whose writer was lost, until the task is dropped. A guest that runs until it is fenced would
/// otherwise keep writing to its deleted disk.
pub(crate) async fn fence(me: NodeId, log: Log, host: Host) {
    let identity = |file: &Leftover| (Leftover::key(file.volume, &file.path), file.token);
    let mut done: BTreeSet<(String, Token)> = BTreeSet::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let state = log.state();
        let known = std::mem::take(&mut done);
        let files: Vec<&Leftover> = trash::to_fence(&state).collect();
        for file in files {
            let is_reachable = !host.volumes_down.borrow().contains(&file.volume)
                && state.turn_to_delete(me, None, file).is_some();
            if known.contains(&identity(file)) || (is_reachable && claim(&log, &host, file).await) {
                done.insert(identity(file));
            }
        }
    }
}

/// Returns whether the file needs no further attempt.
async fn claim(log: &Log, host: &Host, file: &Leftover) -> bool {
    // This replica may lag, and the file may be a VM's disk again.
    if log.raft.read_index().await.is_err() {
        return false;
    }
    let state = log.state();
    if !trash::to_fence(&state).any(|current| current == file) {
        return false;
    }
    let (is_final, error) = match host.broker.claim_leftover(&state, file).await {
        Ok(reply) if reply.acknowledged && !reply.refused => return true,
        Ok(reply) => (reply.refused, reply.error),
        Err(error) => (false, error.to_string()),
    };
    tracing::info!(path = file.path, error, "cannot fence a file in the trash");
    is_final
}
