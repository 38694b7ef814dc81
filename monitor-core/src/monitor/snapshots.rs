//! Takes snapshots of a running VM: from one instant on, all of its disks preserve the blocks that they overwrite.
//!
//! `clusterd` sends the wanted set of snapshots with the Raft log index at which it was decided, so that a delayed
//! request cannot undo a newer one. A *retired* snapshot has been deleted and is being merged into an older one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use cluster_model::replicated::state::Quiesce;
use futures::future::try_join_all;
use migration_core::HostError;
use storage_disk::snapshot::SnapshotWriter;

use super::{CallRejected, Monitor};
use crate::gate::PauseReason;
use crate::hypervisor::{Disk, DiskState, WatchedDisk};
use crate::phase::Phase;

/// The timeout for in-flight writes to finish. New guest writes wait meanwhile.
const WRITE_BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// The polling interval for the last writes to a retired snapshot.
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The freeze timeout under an older `clusterd`, which sends none and waits 15 s for the whole call.
pub(super) const FREEZE_TIMEOUT_UNSET: Duration = Duration::from_secs(10);

/// A snapshot whose files the VM's disks must keep up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveSnapshot {
    pub id: SnapshotId,
    pub keeps: SnapshotKind,
    /// A file for each disk, on the disk's volume. The name is empty for a disk that was added later.
    pub files: Vec<String>,
    /// Whether to save the VM's memory first, into an additional last entry of `files`.
    pub memory: bool,
}

impl ActiveSnapshot {
    fn file_of(&self, disk: usize) -> Option<&str> {
        let path = self.files.get(disk)?;
        (!path.is_empty()).then_some(path.as_str())
    }
}

/// The sizes of the VM's disks at the time of each snapshot, which determine the layout of its files.
pub(crate) type SnapshotSizes = BTreeMap<SnapshotId, Vec<u64>>;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    #[error("cannot open the snapshot file {path}: {source}")]
    Open { path: String, source: HostError },
    #[error("the snapshot file {path} has {found} bytes, expected {expected}")]
    Size {
        path: String,
        found: u64,
        expected: u64,
    },
    #[error("the request is older than the disks' current snapshot configuration")]
    Late,
    #[error("the VM is {0}; the snapshot will be taken when it runs")]
    NotRunning(Phase),
    #[error("the storage is not responding; the snapshot will be taken when it recovers")]
    StorageWaits,
    #[error("the VM's memory is being saved for another snapshot")]
    Saving,
    #[error("the guest has not been notified of the new disk size yet: {0}")]
    Growth(#[source] HostError),
}

impl Monitor {
    /// Sets how long later snapshots wait for the guest to freeze its file systems.
    pub fn set_freeze_timeout(&self, timeout: Duration) {
        self.lock().freeze_timeout = timeout;
    }

    pub(crate) fn set_skips_freeze(&self, skips_freeze: bool) {
        self.lock().skips_freeze = skips_freeze;
    }

    /// Sets the disk sizes for the snapshots that are opened next. Wrong ones fail the check of the file's size.
    pub(crate) fn set_snapshot_sizes(&self, sizes: SnapshotSizes) {
        self.lock().snapshot_sizes = sizes;
    }

    async fn quiesce(&self, wanted: &[ActiveSnapshot]) -> Option<Quiesce> {
        let known = self.snapshots();
        let mut new: Vec<SnapshotId> = wanted.iter().map(|wanted| wanted.id).collect();
        new.retain(|id| !known.contains(&id.0));
        let (first, last) = (*new.iter().min()?, *new.iter().max()?);
        let timeout = self.lock().freeze_timeout;
        let frozen = self.machine.quiesce(timeout).await;
        Some(Quiesce {
            first,
            last,
            frozen,
        })
    }

    /// Makes `wanted` the active snapshots of all disks at one instant, and notifies the guest of the sizes of `grown`
    /// disks. Rejects a request whose log index `entry` is older than the last one. An error leaves the active
    /// snapshots unchanged.
    pub async fn keep_snapshots(
        self: &Arc<Self>,
        call: (Token, u64),
        entry: u64,
        wanted: &[ActiveSnapshot],
        grown: &[(usize, u64)],
    ) -> Result<(), SnapshotError> {
        self.check_call(call.0, Some(call.1), true)?;
        let known = self.snapshots();
        let mut new = wanted.iter().filter(|wanted| !known.contains(&wanted.id.0));
        let may_freeze = {
            let mut state = self.lock();
            let with_memory = new
                .clone()
                .find(|new| new.memory && Some(new.id) != state.save_attempted);
            match (state.saving, with_memory) {
                (Some(saving), Some(snapshot)) if saving == snapshot.id => return Ok(()),
                (Some(_), _) => return Err(SnapshotError::Saving),
                (None, _) if entry < state.disk_config_entry => return Err(SnapshotError::Late),
                (None, Some(_)) if !self.disks_are_ready() => {
                    return Err(SnapshotError::StorageWaits);
                }
                (None, Some(snapshot)) => {
                    state.saving = Some(snapshot.id);
                    host_util::spawn(self.clone().keep_with_memory(
                        call,
                        entry,
                        wanted.to_vec(),
                        snapshot.clone(),
                    ));
                    return Ok(());
                }
                (None, None) => state.phase == Phase::Running && !state.skips_freeze,
            }
        };
        let freezes = may_freeze
            && self.disks_are_ready()
            && new.any(|new| new.keeps == SnapshotKind::Contents);
        let kept = self.keep(call, entry, (wanted, freezes), grown).await;
        if freezes {
            self.machine.thaw_file_systems();
        }
        kept
    }

    /// Stops writing the `retired` snapshots: the older one of `wanted` takes their place. Closes those that have been merged.
    /// Refuses if the snapshot `before` or a newer one has been taken. No guest write is waited for, so a full volume is no obstacle.
    pub async fn retire_snapshots(
        &self,
        (token, nonce): (Token, u64),
        (entry, before): (u64, Option<SnapshotId>),
        wanted: &[ActiveSnapshot],
        retired: &[ActiveSnapshot],
    ) -> Result<(), SnapshotError> {
        self.check_call(token, Some(nonce), true)?;
        // The call that saves memory must stay the latest one; `keep_snapshots` answers others meanwhile.
        if self.lock().saving.is_some() {
            return Ok(());
        }
        let disks = &self.machine.current_disks();
        let current = || {
            let written = disks.iter().map(|disk| disk.cow_disk().written_snapshot());
            written.flatten().min()
        };
        let contents = wanted
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Contents);
        let older = contents.max_by_key(|it| it.id);
        let (opened_for, mut resumed) = (current(), Vec::new());
        if let Some(older) = older.filter(|older| Some(older.id) < opened_for) {
            for index in 0..disks.len() {
                // A disk that is newer than `older` needs no snapshot any more, and `keep` closes its file.
                let Some(path) = older.file_of(index) else {
                    continue;
                };
                let file = self.open_snapshot(index, older, path, token).await?;
                let retired = retired.iter().map(|it| self.open_retired(index, it, token));
                resumed.push((index, file, try_join_all(retired).await?));
            }
        }
        let operation = self.operation.lock().await;
        self.check_call(token, Some(nonce), true)?;
        let has_taken = |before: SnapshotId| self.snapshots().iter().any(|id| *id >= before.0);
        {
            let mut state = self.lock();
            if entry < state.disk_config_entry
                || before.is_some_and(has_taken)
                || current() != opened_for
            {
                return Err(SnapshotError::Late);
            }
            state.disk_config_entry = entry;
        }
        for (index, older, retired) in resumed {
            disks[index].cow_disk().resume(older, retired);
        }
        // Until a newer snapshot has taken over, `retired` does not describe the current one.
        if older.map(|older| older.id) == current() {
            let ids: Vec<SnapshotId> = retired.iter().map(|it| it.id).collect();
            for disk in disks {
                disk.cow_disk().retain_retired(&ids);
            }
        }
        drop(operation);
        let sealed = async {
            while !disks.iter().all(|disk| disk.cow_disk().is_sealed()) {
                tokio::time::sleep(SEAL_POLL_INTERVAL).await;
            }
        };
        let sealed = tokio::time::timeout(WRITE_BARRIER_TIMEOUT, sealed).await;
        sealed.map_err(|_| SnapshotError::StorageWaits)
    }

    /// Saves the memory and snapshots the disks during one pause, so that they are consistent. If the save fails, the
    /// snapshot has no memory, because retries could pause the guest forever.
    async fn keep_with_memory(
        self: Arc<Self>,
        call: (Token, u64),
        entry: u64,
        wanted: Vec<ActiveSnapshot>,
        snapshot: ActiveSnapshot,
    ) {
        let saved = tokio::select! {
            biased;
            () = self.has_stopped_running() => Err("the VM was stopped in the meantime".into()),
            saved = self.save_memory(&snapshot, call.0) => saved,
        };
        self.machine.settled().await;
        let kept = self.keep(call, entry, (&wanted, false), &[]).await;
        let went_on = self.set_standstill(PauseReason::Saving, false).await;
        let done = saved.and(kept.map_err(Into::into));
        let saved = done.is_ok().then_some(snapshot.id);
        let done = done.map_err(|error| format!("cannot save the VM's memory: {error}").into());
        self.note_outcome(done.and(went_on.map_err(Into::into)));
        {
            let mut state = self.lock();
            (state.saving, state.saved, state.save_attempted) = (None, saved, Some(snapshot.id));
        }
        self.notify();
    }

    pub(super) async fn save_memory(
        &self,
        snapshot: &ActiveSnapshot,
        token: Token,
    ) -> Result<(), HostError> {
        let path = snapshot.files.get(self.machine.current_disks().len());
        let path = path.ok_or("no memory file was specified")?;
        let file = self.open_file(0, path, token).await?;
        self.machine
            .gate()
            .set_standstill(PauseReason::Saving, true)?;
        self.machine.save_memory(&*file).await
    }

    async fn has_stopped_running(&self) {
        let mut changes = self.watch();
        let runs = || {
            let state = self.lock();
            state.phase == Phase::Running && !state.stop_asked
        };
        while runs() && changes.changed().await.is_ok() {}
    }

    fn disks_are_ready(&self) -> bool {
        let is_ready = |disk: &Arc<WatchedDisk>| disk.watch().borrow().state == DiskState::Ready;
        self.machine.current_disks().iter().all(is_ready)
    }

    async fn keep(
        &self,
        (token, nonce): (Token, u64),
        entry: u64,
        (wanted, freezes): (&[ActiveSnapshot], bool),
        grown: &[(usize, u64)],
    ) -> Result<(), SnapshotError> {
        self.check_call(token, Some(nonce), true)?;
        let disks = &self.machine.current_disks();
        // Open the files before the guest has to wait.
        let mut new = Vec::new();
        for (index, disk) in disks.iter().enumerate() {
            let known = disk.cow_disk().ids();
            let mut files = Vec::new();
            for snapshot in wanted.iter().filter(|wanted| !known.contains(&wanted.id)) {
                if let Some(path) = snapshot.file_of(index) {
                    files.push(self.open_snapshot(index, snapshot, path, token).await?);
                }
            }
            new.push(files);
        }
        let quiesce = if freezes {
            self.quiesce(wanted).await
        } else {
            None
        };
        let _operation = self.operation.lock().await;
        self.check_call(token, Some(nonce), true)?;
        let phase = {
            let mut state = self.lock();
            if entry < state.disk_config_entry {
                return Err(SnapshotError::Late);
            }
            state.disk_config_entry = entry;
            state.phase
        };
        for (index, size_bytes) in grown {
            let Some(disk) = disks.get(*index) else {
                continue;
            };
            if disk.is_watched() {
                // A running copy relies on the old size.
                return Err(SnapshotError::Late);
            }
            disk.has_grown(*size_bytes);
            self.machine
                .disk_has_grown(*index)
                .await
                .map_err(SnapshotError::Growth)?;
            tracing::info!(index, size_bytes, "a disk has grown");
        }
        let ids: Vec<SnapshotId> = wanted.iter().map(|wanted| wanted.id).collect();
        if new.iter().all(Vec::is_empty) {
            for disk in disks {
                disk.cow_disk().let_go(&ids);
            }
            tracing::info!(?ids, "updated the active snapshots");
            return Ok(());
        }
        match phase {
            // The VM has migrated here and does not run yet.
            Phase::Complete => {
                for (disk, new) in disks.iter().zip(new) {
                    disk.cow_disk().keep_up_at_rest(&ids, new);
                }
            }
            Phase::Running => self.activate_snapshots(&ids, new).await?,
            _ => return Err(SnapshotError::NotRunning(phase)),
        }
        self.lock().quiesce = quiesce;
        tracing::info!(?ids, "updated the active snapshots");
        Ok(())
    }

    async fn activate_snapshots(
        &self,
        ids: &[SnapshotId],
        new: Vec<Vec<SnapshotWriter>>,
    ) -> Result<(), SnapshotError> {
        let disks = &self.machine.current_disks();
        if !self.disks_are_ready() {
            return Err(SnapshotError::StorageWaits);
        }
        let still = try_join_all(disks.iter().map(|disk| disk.cow_disk().pause_writes()));
        let still = tokio::time::timeout(WRITE_BARRIER_TIMEOUT, still).await;
        let Ok(Ok(still)) = still else {
            return Err(SnapshotError::StorageWaits);
        };
        for ((disk, still), new) in disks.iter().zip(&still).zip(new) {
            disk.cow_disk().keep_up(still, ids, new);
        }
        Ok(())
    }

    pub(super) async fn open_file(
        &self,
        disk: usize,
        path: &str,
        token: Token,
    ) -> Result<Arc<dyn Disk>, SnapshotError> {
        let routes = self.lock().routes.clone();
        let opened = self
            .machine
            .open_snapshot(disk, path, token, routes.as_ref());
        let file = opened.await.map_err(|source| SnapshotError::Open {
            path: path.to_owned(),
            source,
        })?;
        {
            let files = &mut self.lock().opened_files;
            files.retain(|file| file.strong_count() > 0);
            files.push(Arc::downgrade(&file));
        }
        self.apply_routes();
        Ok(file)
    }

    /// A merge may have truncated the file, so its size is not checked.
    async fn open_retired(
        &self,
        disk: usize,
        snapshot: &ActiveSnapshot,
        token: Token,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let path = snapshot.files.get(disk).map_or("", String::as_str);
        let file = self.open_file(disk, path, token).await?;
        let disk_bytes = self.machine.current_disks()[disk].size_bytes();
        Ok(SnapshotWriter::new(
            snapshot.id,
            snapshot.keeps,
            file,
            disk_bytes,
        ))
    }

    async fn open_snapshot(
        &self,
        disk: usize,
        snapshot: &ActiveSnapshot,
        path: &str,
        token: Token,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let file = self.open_file(disk, path, token).await?;
        let sizes = self.lock().snapshot_sizes.get(&snapshot.id).cloned();
        let disk_bytes = sizes.and_then(|sizes| sizes.get(disk).copied());
        let disk_bytes =
            disk_bytes.unwrap_or_else(|| self.machine.current_disks()[disk].size_bytes());
        let (found, expected) = (file.size_bytes(), snapshot.keeps.file_bytes(disk_bytes));
        if found != expected {
            return Err(SnapshotError::Size {
                path: path.to_owned(),
                found,
                expected,
            });
        }
        Ok(SnapshotWriter::new(
            snapshot.id,
            snapshot.keeps,
            file,
            disk_bytes,
        ))
    }
}
