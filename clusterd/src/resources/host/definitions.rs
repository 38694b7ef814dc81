//! Reads the VM definitions on volumes, and the [owner records](cluster_model::storage::owner) in them.
//!
//! A definition is the private file `.baton-vms/UUID.json`. Several clusters may write the files of a shared volume, so
//! a decision that depends on the owner checks the file again.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cluster_model::replicated::state::SnapshotHistory;
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::{ClusterState, Vm, VmUuid, Volume};
use host_util::failpoint;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::broker::Broker;
use super::volume_files::{VolumeFiles, is_transient};

const DIRECTORY: &str = ".baton-vms";

/// The time limit for reading the records of one VM, which delays its start as a claim does.
pub(crate) const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// A definition of any release, of which only the owner is parsed.
#[derive(Deserialize, Serialize)]
struct Owned {
    owner: Option<OwnerRecord>,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

/// A definition, of which only the snapshots are parsed.
#[derive(Deserialize)]
struct History {
    snapshots: Option<SnapshotHistory>,
}

pub(crate) fn file_name(vm: VmUuid) -> String {
    format!("{vm}.json")
}

/// Reads one definition. Returns `None` if it is missing, damaged or of a later release.
pub(crate) async fn read<T: DeserializeOwned>(
    files: &VolumeFiles,
    name: &str,
) -> io::Result<Option<T>> {
    read_json(files, &format!("{DIRECTORY}/{name}")).await
}

/// Like [`read`], for any private file.
pub(super) async fn read_json<T: DeserializeOwned>(
    files: &VolumeFiles,
    path: &str,
) -> io::Result<Option<T>> {
    let read = match files.read_small(path).await {
        // NFS reports a stale handle if the file is replaced or removed during the read.
        Err(error) if error.kind() != io::ErrorKind::TimedOut => files.read_small(path).await,
        read => read,
    };
    match read.map(|json| serde_json::from_slice(&json)) {
        Ok(Ok(stored)) => Ok(Some(stored)),
        // The error's text could quote cloud-init secrets.
        Ok(Err(_)) => {
            tracing::warn!(file = path, "cannot parse a VM definition or file record");
            Ok(None)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Skips a file of another user, such as one that was copied back as root, so that it does not hide the others.
pub(super) fn unless_denied<T>(read: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        read => read,
    }
}

/// Reads all definitions on a volume, by file name.
pub(crate) async fn read_all<T: DeserializeOwned>(
    files: &VolumeFiles,
) -> io::Result<BTreeMap<String, T>> {
    let mut found = BTreeMap::new();
    for (name, _) in files.list(DIRECTORY).await? {
        if name.ends_with(".json")
            && let Some(stored) = unless_denied(read(files, &name).await)?
        {
            found.insert(name, stored);
        }
    }
    Ok(found)
}

/// Replaces a definition. Writers that may overlap need different values of `writer`, which names the temporary file.
pub(crate) async fn write(
    files: &VolumeFiles,
    name: &str,
    definition: &impl Serialize,
    writer: &str,
) -> io::Result<()> {
    let reached = failpoint::reach("definition.before_write").await;
    reached.map_err(io::Error::other)?;
    let json = serde_json::to_vec_pretty(definition)?;
    let path = format!("{DIRECTORY}/{name}");
    let temporary = format!("{path}.{writer}.new");
    files.replace_via(&path, &temporary, json.into()).await
}

/// Removes a definition, and the temporary files that interrupted writers left.
pub(crate) async fn remove(files: &VolumeFiles, name: &str) -> io::Result<()> {
    for (other, _) in files.list(DIRECTORY).await? {
        if other.starts_with(name) && other.ends_with(".new") {
            files.remove(&format!("{DIRECTORY}/{other}")).await?;
        }
    }
    files.remove(&format!("{DIRECTORY}/{name}")).await
}

/// Treats a permanent error as the absence of records, so that the caller does not wait for ever. Either the volume is
/// unusable, which the caller's next request reports, or the definitions were not written under the volume's uid.
fn unless_permanent<T: Default>(read: io::Result<T>) -> io::Result<T> {
    match read {
        Err(error) if !is_transient(&error) => Ok(T::default()),
        read => read,
    }
}

/// Whether a VM's stored definition still needs a file, because it is older than the merge of that snapshot.
pub(super) async fn needs_file(files: &VolumeFiles, vm: VmUuid, path: &str) -> io::Result<bool> {
    let stored = unless_permanent(read::<History>(files, &file_name(vm)).await)?;
    let history = stored.and_then(|it| it.snapshots);
    Ok(history.is_some_and(|it| it.needs_file(path)))
}

/// Reads all owner records on a volume.
pub(crate) async fn owners(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
) -> io::Result<Vec<OwnerRecord>> {
    OwnerCache::default().owners(broker, state, volume).await
}

/// The owner records of one volume, by the name and version of their definitions.
#[derive(Default)]
pub(super) struct OwnerCache(BTreeMap<(String, String), Option<OwnerRecord>>);

impl OwnerCache {
    /// Returns all current records. It lists the definitions each time, and reads those that have changed.
    pub(super) async fn owners(
        &mut self,
        broker: &Broker,
        state: &ClusterState,
        volume: &Volume,
    ) -> io::Result<Vec<OwnerRecord>> {
        if !volume.records_owners() {
            return Ok(Vec::new());
        }
        let files = VolumeFiles::new(broker, state, volume);
        let listed = unless_permanent(files.versions(DIRECTORY).await)?;
        for key in self.invalidate(listed) {
            // A file that changes after the listing is stored under its former version, and so is read again.
            let stored = unless_permanent(read::<Owned>(&files, &key.0).await)?;
            self.0.extend(stored.map(|it| (key, it.owner)));
        }
        Ok(self.0.values().flatten().cloned().collect())
    }

    /// Drops the records that a listing does not confirm, and returns the definitions to read.
    fn invalidate(&mut self, mut listed: Vec<(String, String)>) -> Vec<(String, String)> {
        let mut known = std::mem::take(&mut self.0);
        known.retain(|(_, version), _| !version.is_empty());
        self.0
            .extend(listed.iter().filter_map(|key| known.remove_entry(key)));
        listed.retain(|key| key.0.ends_with(".json") && !self.0.contains_key(key));
        listed
    }
}

/// Reads a VM's owner record on each of its volumes.
pub(crate) async fn owners_of<'s>(
    broker: &Broker,
    state: &'s ClusterState,
    vm: &Vm,
) -> io::Result<Vec<(&'s Volume, OwnerRecord)>> {
    owners_on(broker, state, vm.uuid(), state.recording_volumes(vm)).await
}

/// Reads the owner record of a UUID on each of these volumes.
pub(crate) async fn owners_on<'s>(
    broker: &Broker,
    state: &ClusterState,
    vm: VmUuid,
    volumes: Vec<&'s Volume>,
) -> io::Result<Vec<(&'s Volume, OwnerRecord)>> {
    let read_each = async {
        let mut records = Vec::new();
        for volume in volumes {
            let files = VolumeFiles::new(broker, state, volume);
            let stored = unless_permanent(read::<Owned>(&files, &file_name(vm)).await)?;
            records.extend(stored.and_then(|it| it.owner).map(|it| (volume, it)));
        }
        Ok(records)
    };
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "the storage does not respond");
    let records = tokio::time::timeout(OWNER_TIMEOUT, read_each).await;
    records.unwrap_or_else(|_| Err(timed_out()))
}

/// Replaces the owner in an existing definition.
pub(crate) async fn set_owner(
    files: &VolumeFiles,
    record: OwnerRecord,
    state: &ClusterState,
) -> io::Result<()> {
    change_owner(files, record.vm, state, |_| Some(record)).await
}

/// Replaces the owner in an existing definition, if `change` returns a new one.
pub(crate) async fn change_owner(
    files: &VolumeFiles,
    vm: VmUuid,
    state: &ClusterState,
    change: impl FnOnce(Option<OwnerRecord>) -> Option<OwnerRecord>,
) -> io::Result<()> {
    let name = file_name(vm);
    let Some(mut stored) = read::<Owned>(files, &name).await? else {
        return Ok(());
    };
    stored.owner = change(stored.owner);
    if stored.owner.is_none() {
        return Ok(());
    }
    let cluster = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    write(files, &name, &stored, &format!("{cluster}-owner")).await
}

/// The reason that this cluster may not use a VM's files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OwnerError {
    #[error("cannot read which cluster owns the disks: {0}")]
    Unknown(io::Error),
    #[error("cannot record this cluster as the owner of the disks: {0}")]
    Unrecorded(io::Error),
    #[error("{0}")]
    Foreign(String),
}

/// Returns the reason that a stopped VM must not move: another cluster owns its files, and may be writing them. The agent
/// checks a running VM. Unreadable records are no reason, because a copy from that volume fails anyway.
pub(crate) async fn move_conflict(
    broker: &Broker,
    state: &ClusterState,
    vm: &Vm,
) -> Option<String> {
    if vm.ownership.owner.is_some() {
        return None;
    }
    let mut records = owners_of(broker, state, vm).await.ok()?.into_iter();
    records.find_map(|(volume, record)| state.owner_conflict(vm, volume, &record))
}

/// Checks that no other cluster owns a VM's files, and replaces the records that still name a former owner.
pub(crate) async fn confirm_owner(
    broker: &Broker,
    state: &ClusterState,
    vm: &Vm,
) -> Result<(), OwnerError> {
    let records = owners_of(broker, state, vm).await;
    let records = records.map_err(OwnerError::Unknown)?;
    for (volume, record) in &records {
        if let Some(why) = state.owner_conflict(vm, volume, record) {
            return Err(OwnerError::Foreign(why));
        }
    }
    for (volume, record) in &records {
        if let Some(own) = state.owner_update(vm, volume, record) {
            let files = VolumeFiles::new(broker, state, volume);
            let written = match set_owner(&files, own, state).await {
                // The VM must be able to start, or to be deleted. Its definition returns when there is space.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    remove(&files, &file_name(vm.uuid())).await
                }
                written => written,
            };
            written.map_err(OwnerError::Unrecorded)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of definitions that a check reads.
    fn reads(cache: &mut OwnerCache, listed: &[(String, String)]) -> usize {
        let missing = cache.invalidate(listed.to_vec());
        cache
            .0
            .extend(missing.iter().map(|key| (key.clone(), None)));
        assert_eq!(cache.0.len(), listed.len());
        missing.len()
    }

    #[test]
    fn a_deletion_reads_only_the_definitions_that_changed() {
        for count in [10, 100] {
            let mut listed =
                Vec::from_iter((0..count).map(|it| (format!("{it}.json"), "1".to_owned())));
            let mut cache = OwnerCache::default();
            assert_eq!(reads(&mut cache, &listed), count);
            assert_eq!(reads(&mut cache, &listed), 0);
            listed[0].1 = "2".into();
            listed[1].0 = "new.json".into();
            assert_eq!(reads(&mut cache, &listed), 2);
            // An older broker reports no version.
            listed[0].1.clear();
            assert_eq!(reads(&mut cache, &listed), 1);
            assert_eq!(reads(&mut cache, &listed), 1);
        }
    }
}
