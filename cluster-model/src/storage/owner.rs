//! Decides which cluster owns a VM whose files several clusters can reach.
//!
//! Two logs can both list a VM, after a restore or after an administrator has resolved a move. Each NFS volume
//! therefore holds an [`OwnerRecord`] beside the VM's disks. It names the owning cluster, and the token with which that
//! cluster *acquired* the VM: by a move, or by an administrator's decision. Each acquisition takes a token above the
//! previous one, so the later acquisition wins. A recovery skips tokens but acquires nothing, so a restored cluster
//! loses against every move that it has forgotten.
//!
//! Files without a record, as older releases leave them, belong to any cluster whose log lists them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::feature_levels::{ASKS_FOR_DISKS, OWNER_RECORDS};
use crate::ids::{MigrationId, Name, Token, VolumeId};
use crate::replicated::state::remotes::ExportState;
use crate::replicated::state::{ClusterState, Key, Leftover, Vm, VmUuid, Volume};

/// The owner of a VM's files on one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerRecord {
    pub vm: VmUuid,
    /// The owning cluster's ID.
    pub cluster: String,
    /// The token with which that cluster acquired the VM; [`Token::NONE`] if it created the VM.
    pub since: Token,
    /// The VM's disk and snapshot files on the volume.
    pub files: BTreeSet<String>,
}

impl Volume {
    /// Whether the volume holds owner records. Only NFS volumes can be shared.
    pub fn records_owners(&self) -> bool {
        self.capabilities().can_share
    }
}

/// The owner of a VM that its cluster has run and then forgotten. Every cluster yields to it, and can take it over.
const FORGOTTEN: &str = "forgotten";

fn files_on(vm: &Vm, volume: VolumeId) -> impl Iterator<Item = &String> {
    let snapshots = vm.snapshots.iter().flat_map(|it| &it.files);
    let files = vm.held_disks().chain(snapshots);
    files
        .filter(move |file| file.volume == volume)
        .map(|file| &file.path)
}

impl ClusterState {
    /// Tells an administrator how to resolve a VM that another cluster has too.
    pub(crate) fn duplicate_advice(&self, name: &Name) -> String {
        format!(
            "{}To leave the VM to that cluster, run: clusterctl vm forget {name}. To run it here, stop it there, and run: clusterctl vm set {name} --accept-disks && clusterctl vm start {name}",
            self.level_advice()
        )
    }

    /// Returns the sentence that must precede advice to forget or acquire a VM, if the format level is too low for that.
    pub fn level_advice(&self) -> &'static str {
        if self.level >= OWNER_RECORDS {
            ""
        } else {
            "First raise the format level: clusterctl cluster upgrade finalize. "
        }
    }

    /// Whether this log has no record of a file.
    pub fn is_unknown_file(&self, volume: VolumeId, path: &str) -> bool {
        self.disk_user(volume, path).is_none()
            && self.operation_at(volume, path).is_none()
            && self.leftover_with_map(volume, path).is_none()
            && !self.leftovers.contains_key(&Leftover::key(volume, path))
    }

    /// Lists the files for a VM's record. Those of the stored record that this log does not know stay in it, such as the
    /// snapshots of a recreated VM, because no cluster could delete them from a shared volume otherwise.
    fn recorded_files(
        &self,
        vm: &Vm,
        volume: VolumeId,
        stored: Option<&OwnerRecord>,
    ) -> BTreeSet<String> {
        // The source of a move has yet to remove the files that stay behind, such as change trackers. It would not delete
        // them if the destination listed them.
        let arrival = self.remotes.origins.get(&vm.id).map(|origin| origin.token);
        let is_from_source = |record: &OwnerRecord| {
            !self.is_own(record) && arrival > Some(record.since) && arrival > vm.acquired
        };
        let stored = stored.filter(|it| {
            self.is_shared(volume) && !is_from_source(it) && !self.lists_foreign_files(volume, it)
        });
        let earlier = stored.into_iter().flat_map(|record| &record.files);
        let unknown = earlier.filter(|path| self.is_unknown_file(volume, path));
        files_on(vm, volume).chain(unknown).cloned().collect()
    }

    /// Returns the token with which this cluster acquired a VM.
    fn acquired(&self, vm: &Vm) -> Token {
        let arrival = self.remotes.origins.get(&vm.id).map(|origin| origin.token);
        arrival.max(vm.acquired).unwrap_or(Token::NONE)
    }

    /// Lists the volumes of a VM's attached disks that may hold its record.
    pub fn recording_volumes(&self, vm: &Vm) -> Vec<&Volume> {
        let ids: BTreeSet<VolumeId> = vm.disks.iter().map(|disk| disk.volume).collect();
        let volumes = ids.iter().filter_map(|id| self.volumes.get(id));
        volumes.filter(|volume| volume.records_owners()).collect()
    }

    /// Returns the record that should replace `stored`, which must not be [foreign](Self::is_foreign).
    pub fn next_owner_record(
        &self,
        vm: &Vm,
        volume: &Volume,
        stored: Option<&OwnerRecord>,
    ) -> Option<OwnerRecord> {
        // A recovered log may lack the latest acquisition.
        let since = self
            .acquired(vm)
            .max(stored.map_or(Token::NONE, |it| it.since));
        // Kept files stay in the record. A recovery forgets them, and only the record then says whose they are. The
        // snapshots that a take-back has discarded must also follow the VM if it returns to the other cluster.
        let shared = stored.filter(|_| self.is_shared(volume.id));
        let kept = shared.into_iter().flat_map(|it| &it.files).filter(|path| {
            let left = self.leftovers.get(&Leftover::key(volume.id, path));
            left.is_some_and(|left| left.keep)
        });
        let mut files = self.recorded_files(vm, volume.id, stored);
        files.extend(kept.cloned());
        (self.level >= OWNER_RECORDS && volume.records_owners()).then(|| OwnerRecord {
            vm: vm.uuid(),
            cluster: self.cluster_id().to_owned(),
            since,
            files,
        })
    }

    /// Returns the record that names the destination of a committed move, if `stored` is older than the commit. The
    /// source writes it, because the destination may not learn of the commit for a long time.
    pub fn handed_over(&self, volume: VolumeId, stored: &OwnerRecord) -> Option<OwnerRecord> {
        self.remotes.exports.values().find_map(|export| {
            let ExportState::Committed { token, vm, .. } = &export.state else {
                return None;
            };
            if !self.is_own(stored) || vm.uuid() != stored.vm || stored.since >= *token {
                return None;
            }
            let mut files = self.recorded_files(vm, volume, Some(stored));
            for left in export.files_left(vm).filter(|it| it.volume == volume) {
                files.remove(&left.path);
            }
            (!files.is_empty()).then(|| OwnerRecord {
                vm: stored.vm,
                cluster: export.target.cluster.clone(),
                since: *token,
                files,
            })
        })
    }

    /// Returns the record that must replace `stored` before this cluster forgets a VM on a shared volume.
    ///
    /// A VM that was taken back and never started returns to the cluster that may still run it. Any other has been written
    /// here, so its next owner must acquire it, and thereby stop trusting its own record of the disks.
    pub fn record_to_forget(
        &self,
        vm: &Vm,
        volume: &Volume,
        stored: &OwnerRecord,
    ) -> Option<OwnerRecord> {
        if !self.is_shared(volume.id) || self.is_foreign(stored) {
            return None;
        }
        let peer = self.returnable(vm.uuid());
        Some(OwnerRecord {
            cluster: peer.map_or(FORGOTTEN, |(_, cluster)| cluster).to_owned(),
            ..self.next_owner_record(vm, volume, Some(stored))?
        })
    }

    /// Finds a VM that was taken back and has not run since, with the cluster whose record of it is therefore still valid.
    fn returnable(&self, uuid: VmUuid) -> Option<(&Vm, &str)> {
        let mut disputed = self.disputed_vms().map(|(vm, _, cluster)| (vm, cluster));
        disputed.find(|(vm, _)| vm.uuid() == uuid && vm.acquired >= Some(vm.ownership.token))
    }

    /// Returns the reason that an unused file in this cluster's record must not be deleted yet.
    pub fn deletion_dispute(&self, record: &OwnerRecord) -> Option<String> {
        let (vm, cluster) = self.returnable(record.vm)?;
        let (remote, name) = (self.remotes.peer(cluster)?.0, &vm.name);
        Some(format!(
            "{remote} may still use it for its copy of {name}. First start {name} here, or forget one of the copies"
        ))
    }

    /// Whether a record names this cluster.
    pub fn is_own(&self, record: &OwnerRecord) -> bool {
        record.cluster == self.cluster_id()
    }

    /// Whether a record names another cluster, and this one has not acquired the VM since.
    pub fn is_foreign(&self, record: &OwnerRecord) -> bool {
        let mut vms = self.vms.with(Key::uuid(record.vm));
        let is_outdated = vms.any(|vm| vm.uuid() == record.vm && self.acquired(vm) > record.since);
        !self.is_own(record) && !is_outdated
    }

    /// Whether the files that a record lists on a volume are another cluster's.
    ///
    /// A VM that was restored from a backup can have the UUID of one that this cluster has acquired. Its record then
    /// looks outdated, but lists no file that this log knows.
    pub fn lists_foreign_files(&self, volume: VolumeId, record: &OwnerRecord) -> bool {
        if self.is_own(record) {
            return false;
        }
        // The destination may have replaced all files of a VM that was then taken back.
        let mut disputed = self.disputed_vms();
        let is_same_vm = record.cluster == FORGOTTEN
            || disputed.any(|(vm, _, cluster)| vm.uuid() == record.vm && cluster == record.cluster)
            || record
                .files
                .iter()
                .any(|path| !self.is_unknown_file(volume, path));
        self.is_foreign(record) || !is_same_vm
    }

    /// Whether a record forbids this cluster to delete or attach a file that its log knows.
    pub fn protects(&self, record: &OwnerRecord, path: &str) -> bool {
        record.files.contains(path) && self.is_foreign(record)
    }

    /// Returns the reason that this cluster must neither use nor delete a VM's files, given the record on a volume.
    ///
    /// Unrelated VMs of two clusters can have the same UUID, so the record must also name one of the files.
    pub fn owner_conflict(&self, vm: &Vm, volume: &Volume, record: &OwnerRecord) -> Option<String> {
        let mut files = files_on(vm, volume.id);
        let is_conflict = self.level >= ASKS_FOR_DISKS
            && self.is_foreign(record)
            && files.any(|path| record.files.contains(path));
        is_conflict.then(|| {
            let (name, volume) = (&vm.name, &volume.name);
            match record.cluster.as_str() {
                FORGOTTEN => format!(
                    "another cluster has used the disks of {name} on {volume}, and has forgotten the VM. {}To run it here: clusterctl vm set {name} --accept-disks && clusterctl vm start {name}",
                    self.level_advice()
                ),
                cluster => format!(
                    "the disks of {name} on {volume} belong to cluster {}. {}",
                    self.remotes.label(cluster),
                    self.duplicate_advice(name)
                ),
            }
        })
    }

    /// Returns the record that must replace `stored` before this cluster uses or deletes a VM's files. From then on, the
    /// cluster that it names no longer claims them.
    pub fn owner_update(
        &self,
        vm: &Vm,
        volume: &Volume,
        stored: &OwnerRecord,
    ) -> Option<OwnerRecord> {
        let is_outdated = !self.is_own(stored) && !self.is_foreign(stored);
        self.next_owner_record(vm, volume, Some(stored))
            .filter(|_| is_outdated)
    }

    /// Whether a file of a running VM carries a token that this log did not issue for it. `is_quiet` means that the VM
    /// was paused for a cutover.
    pub(crate) fn is_foreign_token(&self, vm: &Vm, found: Token, is_quiet: bool) -> bool {
        // Two clusters count independently, so the other one's token can be below this counter. It is always above the
        // VM's token, which only the token of a migration's destination can be too.
        let is_migrating = is_quiet || self.open_migration(vm.id).is_some();
        let newest = if self.has_shared_disk(vm) && !is_migrating {
            vm.ownership.token
        } else {
            self.token_last
        };
        self.level >= ASKS_FOR_DISKS && found > newest
    }

    /// Lists the VMs that another cluster may have kept on the same files: their move was aborted or taken back, and
    /// the destination has not acknowledged that. Each comes with its move and the destination's ID.
    pub fn disputed_vms(&self) -> impl Iterator<Item = (&Vm, MigrationId, &str)> {
        self.remotes.exports.iter().filter_map(|(id, export)| {
            let migration = self.migrations.get(id)?;
            let vm = self.vms.get(&migration.vm)?;
            let stays = |volume| self.is_shared(volume) && !export.copied.contains(&volume);
            let is_disputed = export.state == ExportState::Aborted
                && migration.started_at_ms != 0
                && vm.disks.iter().any(|disk| stays(disk.volume));
            is_disputed.then_some((vm, *id, export.target.cluster.as_str()))
        })
    }
}
