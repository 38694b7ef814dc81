//! Copies cluster backups to the configured volume, so that they survive the loss of all hosts.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster_model::cluster::alert;
use cluster_model::{ClusterState, Volume};

use super::{Backups, Listed, POLL_INTERVAL, SUFFIX, newest_at_ms, spare, written_at};
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::resources::host::broker::{Broker, BrokerError};

/// Returns the configured backup volume, if it still exists.
fn volume(state: &ClusterState) -> Option<&Volume> {
    let set = &state.settings.backup_volume;
    let mut volumes = state.volumes.values();
    volumes.find(|volume| volume.name.as_str() == set)
}

async fn ask(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
    add: Option<&Path>,
    remove: Vec<String>,
) -> Result<Vec<Listed>, BrokerError> {
    let kept = broker.keep_backups(state, volume, add, remove).await?;
    // Files with other names are not ours to remove.
    let kept = kept.into_iter().filter_map(|(name, bytes)| {
        Some(Listed {
            at_ms: written_at(&name).filter(|_| name.ends_with(SUFFIX))?,
            name,
            bytes,
        })
    });
    Ok(kept.collect())
}

/// Copies a backup to the volume and prunes old ones. Returns the volume's name, or `None` if none is configured.
pub async fn put(
    broker: &Broker,
    state: &ClusterState,
    file: &Path,
    now_ms: u64,
) -> Result<Option<String>, BrokerError> {
    let Some(volume) = volume(state) else {
        return Ok(None);
    };
    let kept = ask(broker, state, volume, Some(file), Vec::new()).await?;
    let too_many = spare(kept, now_ms, state.settings.backups_kept as usize);
    if !too_many.is_empty() {
        let names = too_many.into_iter().map(|old| old.name).collect();
        ask(broker, state, volume, None, names).await?;
    }
    Ok(Some(volume.name.to_string()))
}

/// The newest of this node's backups, unless the volume has it or a later one.
fn to_copy<'a>(own: &'a [Listed], there: &[Listed], now_ms: u64) -> Option<&'a Listed> {
    let newest = own.iter().rfind(|one| one.at_ms <= now_ms);
    newest.filter(|it| Some(it.at_ms) > newest_at_ms(there, now_ms))
}

/// Copies each new backup of this node. Only the leader does this, so the volume has one writer.
pub async fn keep(backups: Backups, log: Log, broker: Broker, clock: Clock) {
    // The start of the current series of failures.
    let mut failing: Option<Instant> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL + Duration::from_secs(5)).await;
        let (state, now_ms) = (log.state(), clock.wall_ms());
        let volume = volume(&state).filter(|_| log.raft.leadership().borrow().is_me);
        let Some(volume) = volume else {
            failing = None;
            continue;
        };
        let step = async {
            let there = ask(&broker, &state, volume, None, Vec::new()).await?;
            let own = backups.list().unwrap_or_default();
            match to_copy(&own, &there, now_ms).filter(|_| state.settings.backup_every_h > 0) {
                Some(newest) => {
                    put(&broker, &state, &backups.folder.join(&newest.name), now_ms).await
                }
                None => Ok(None),
            }
        };
        match step.await {
            Ok(written) => {
                failing = None;
                if let Some(volume) = written {
                    tracing::info!(volume, "copied a cluster backup to the volume");
                }
            }
            Err(error) => {
                let error: BrokerError = error;
                if failing.is_none() {
                    tracing::warn!(volume = %volume.name, %error, "cannot copy a cluster backup to the volume");
                }
                failing.get_or_insert_with(Instant::now);
            }
        }
        let failing_ms = failing.map_or(0, |since| since.elapsed().as_millis().max(1) as u64);
        if let Some(alert) = alert::of_backups(&state, failing_ms)
            && let Err(error) = log.propose_own(alert).await
        {
            tracing::debug!(%error, "cannot update the backup alert yet");
        }
    }
}

#[test]
fn a_newer_backup_is_copied_before_the_interval_has_passed() {
    let at = |at_ms| Listed {
        name: String::new(),
        at_ms,
        bytes: 0,
    };
    let own = [at(1), at(5), at(99)];
    assert_eq!(to_copy(&own, &[at(1)], 10), Some(&at(5)));
    assert_eq!(to_copy(&own, &[at(5)], 10), None);
    assert_eq!(to_copy(&own, &[at(7)], 10), None);
}
