//! Deletes files that no longer belong to a VM, as soon as their volumes are reachable.
//!
//! A file that its volume records as another cluster's is forgotten instead, even if it was to be kept.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::remote::RemoteCommand;
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::storage::records;
use cluster_model::{Command, Leftover, NodeId, Snapshot, VolumeId};

use super::Host;
use super::definitions::{self, OwnerCache};
use super::file_records;
use super::retries::Subject;
use super::volume_files::VolumeFiles;
use crate::base::log::Log;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first retry delay, which doubles after each failure.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(300);

struct PendingDeletion {
    /// Nodes are staggered, so that the first one normally deletes the file alone.
    due: tokio::time::Instant,
    pause: Duration,
}

/// The owner records of each volume, or the reason that they cannot be read. They are valid for one pass.
type Owners = BTreeMap<VolumeId, Result<Vec<OwnerRecord>, String>>;

/// Deletes leftovers until the task is dropped. Two nodes may safely attempt the same file.
pub async fn delete(me: NodeId, log: Log, host: Host) {
    let mut waiting: BTreeMap<String, PendingDeletion> = BTreeMap::new();
    // The kept files whose owner has been checked.
    let mut checked: BTreeMap<String, Leftover> = BTreeMap::new();
    let mut vms = Vec::new();
    let mut caches: BTreeMap<VolumeId, OwnerCache> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = log.state();
        // A forgotten VM takes its kept files to the other cluster.
        if vms.iter().any(|vm| !state.vms.contains_key(vm)) {
            checked.retain(|_, file| !state.is_shared(file.volume));
        }
        vms = state.vms.records().map(|vm| vm.id).collect();
        let leader = log.raft.leader();
        let mut known = std::mem::take(&mut waiting);
        let mut owners = Owners::new();
        caches.retain(|volume, _| state.volumes.contains_key(volume));
        checked.retain(|key, file| state.leftovers.get(key) == Some(&*file));
        for (key, file) in &state.leftovers {
            if checked.contains_key(key) {
                continue;
            }
            let Some(turn) = state.turn_to_delete(me, leader, file) else {
                continue;
            };
            let now = tokio::time::Instant::now();
            let mut wait = known.remove(key).unwrap_or(PendingDeletion {
                due: now + PAUSE_MAX.min(turn * 15 * POLL_INTERVAL),
                pause: PAUSE,
            });
            if wait.due <= now {
                let cache = caches.entry(file.volume).or_default();
                match process(&log, &host, file, &mut owners, cache).await {
                    Ok(()) if file.keep => {
                        // A recovery keeps a file whose deletion was failing.
                        host.retries.clear(&Subject::File(key.clone()));
                        checked.insert(key.clone(), file.clone());
                        continue;
                    }
                    Ok(()) => {}
                    Err(error) => {
                        if !file.keep {
                            tracing::info!(path = file.path, %error, "cannot delete an unused file yet");
                            let error = format!("cannot delete {}: {error}", file.path);
                            host.retries
                                .failed(Subject::File(key.clone()), &error, now.into_std());
                        }
                        wait.due = tokio::time::Instant::now() + wait.pause;
                        wait.pause = PAUSE_MAX.min(wait.pause * 2);
                    }
                }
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
    #[error("cannot read which cluster owns it: {0}")]
    OwnerUnknown(String),
    #[error("cannot read its VM's stored definition: {0}")]
    DefinitionUnread(std::io::Error),
    #[error("its VM's stored definition does not record the merge yet")]
    MergeUnrecorded,
    #[error("cannot record that its disk is complete: {0}")]
    Unrecorded(#[from] std::io::Error),
    #[error("it belongs to another cluster, and cannot be forgotten yet: {0}")]
    Foreign(crate::base::log::CommandError),
}

/// Forgets another cluster's file, and deletes any other that is not kept.
async fn process(
    log: &Log,
    host: &Host,
    file: &Leftover,
    owners: &mut Owners,
    cache: &mut OwnerCache,
) -> Result<(), DeleteError> {
    let state = log.state();
    if let Some(volume) = state.volumes.get(&file.volume)
        && !owners.contains_key(&file.volume)
    {
        let read = cache.owners(&host.broker, &state, volume).await;
        owners.insert(file.volume, read.map_err(|error| error.to_string()));
    }
    let records = match owners.get(&file.volume) {
        Some(Ok(records)) => records.as_slice(),
        Some(Err(error)) => return Err(DeleteError::OwnerUnknown(error.clone())),
        None => &[],
    };
    match records.iter().find(|it| state.protects(it, &file.path)) {
        Some(record) => {
            let forget = RemoteCommand::ForgetFile {
                volume: file.volume,
                path: file.path.clone(),
                cluster: record.cluster.clone(),
            };
            let forgotten = log.propose_own(forget.into()).await;
            forgotten.map(drop).map_err(DeleteError::Foreign)
        }
        None if file.keep => Ok(()),
        None => delete_one(log, host, file).await,
    }
}

async fn delete_one(log: &Log, host: &Host, file: &Leftover) -> Result<(), DeleteError> {
    let found = host.broker.find_file(&log.state(), file).await?;
    // This replica may lag, and the file may belong to another VM by now.
    log.raft.read_index().await?;
    if !log.state().is_to_delete(file) {
        return Ok(());
    }
    let state = log.state();
    if let Some((vm, volume)) = state.former_vm_of(file).zip(state.volumes.get(&file.volume))
        && vm.snapshots.iter().any(Snapshot::is_lasting)
        // Other volumes keep the definition of the time when the VM left them.
        && vm.disks.iter().any(|it| it.volume == file.volume)
    {
        let files = VolumeFiles::new(&host.broker, &state, volume);
        let is_needed = definitions::needs_file(&files, vm.uuid(), &file.path).await;
        if is_needed.map_err(DeleteError::DefinitionUnread)? {
            return Err(DeleteError::MergeUnrecorded);
        }
    }
    if let Some(((disk, record), volume)) =
        records::completion(&state, file).zip(state.volumes.get(&file.volume))
    {
        let files = VolumeFiles::new(&host.broker, &state, volume);
        if file_records::read(&files, disk).await?.as_ref() != Some(&record) {
            file_records::set(&files, disk, Some(&record)).await?;
        }
    }
    host.broker.delete_file(&state, file, found).await?;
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
