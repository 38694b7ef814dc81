//! Applies the changes of a volume's nodes, and of the records of files that were found on it.

use std::collections::BTreeSet;

use super::specs::{bad, file_name_is_plain};
use super::{Applied, Entry};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{DiskId, LogIndex, NodeId, SnapshotId, VmId, VolumeId};
use crate::replicated::command::VolumeChange;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::snapshots::SNAPSHOTS_MAX;
use crate::replicated::state::{ClusterState, Image, Leftover, Snapshot, Vm, Volume};
use crate::text::text;

impl ClusterState {
    pub(super) fn change_volume(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        change: &VolumeChange,
    ) -> Applied {
        let Some(known) = self.volumes.get(&volume).cloned() else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: volume.to_string(),
            });
        };
        match change {
            VolumeChange::SetNodes { nodes } => self.set_volume_nodes(entry, &known, nodes),
            VolumeChange::SetServers { nodes } => self.set_servers(entry, &known, nodes),
            VolumeChange::SetCache { is_protected } => {
                let changed = Volume {
                    has_protected_cache: *is_protected,
                    // The test leaves out the flushes of a protected cache, so it must run again.
                    risks: known
                        .risks
                        .filter(|_| *is_protected || !known.has_protected_cache),
                    ..known
                };
                self.volumes.insert(volume, changed);
                Ok(Outcome::Nothing)
            }
            VolumeChange::SetCompression { compresses } => {
                let compresses = *compresses;
                self.volumes.insert(
                    volume,
                    Volume {
                        compresses,
                        ..known
                    },
                );
                Ok(Outcome::Nothing)
            }
            VolumeChange::RisksTested { risks } => {
                let risks = Some(*risks);
                self.volumes.insert(volume, Volume { risks, ..known });
                Ok(Outcome::Nothing)
            }
            VolumeChange::CephFound { servers } => self.record_ceph(entry, &known, servers),
            VolumeChange::Noout { flag, set } => self.record_noout(entry, &known, flag, *set),
            VolumeChange::AdoptImage {
                name,
                kind,
                path,
                size_bytes,
                token,
                checksum,
            } => {
                let image = Image {
                    kind: *kind,
                    volume,
                    path: path.clone(),
                    size_bytes: *size_bytes,
                    token: *token,
                    through: NodeId(0),
                    at_ms: entry.at_ms,
                    content: Some(*checksum),
                    fault: None,
                };
                self.adopt_image(entry, name, image)
            }
            VolumeChange::ImageChecked { token, fault } => {
                let mut images = self.images.values_mut();
                if let Some(image) = images.find(|it| (it.volume, it.token) == (volume, *token)) {
                    image.fault = *fault;
                }
                Ok(Outcome::Nothing)
            }
            VolumeChange::ForgetMap { disk } => self.forget_map(entry, volume, disk),
            VolumeChange::SnapshotsFound { vm, as_of, found } => {
                self.record_found_snapshots(*vm, volume, *as_of, found);
                Ok(Outcome::Nothing)
            }
            VolumeChange::ReplicaFound { vm, as_of, found } => {
                self.record_found_replica(*vm, volume, *as_of, found);
                Ok(Outcome::Nothing)
            }
            VolumeChange::RecoverVm {
                vm,
                snapshots,
                reverts_to,
                revert_begun,
                resumes_from,
                awaits_reports,
                replica,
            } => {
                self.check_found_snapshots(entry.index, snapshots)?;
                let created = self.create_vm(entry, &vm.name, (&vm.spec, &vm.disks), vm.desired)?;
                let (id, revert) = (VmId(entry.index.0), (*reverts_to, *revert_begun));
                if let Some(stored) = replica {
                    self.adopt_replica(id, stored)?;
                }
                self.adopt_snapshots(id, snapshots, revert, *resumes_from)?;
                if *awaits_reports {
                    self.await_reports(entry, id);
                }
                Ok(created)
            }
        }
    }

    /// Gives a VM without snapshots those that were found beside its disks.
    pub(super) fn adopt_snapshots(
        &mut self,
        vm: VmId,
        snapshots: &[Snapshot],
        (reverts_to, revert_begun): (Option<SnapshotId>, bool),
        resumes_from: Option<SnapshotId>,
    ) -> Result<(), Rejection> {
        for file in snapshots.iter().flat_map(Snapshot::all_files) {
            for path in std::iter::once(file.path.clone()).chain(file.map_file().map(|it| it.path))
            {
                self.leftovers.remove(&Leftover::key(file.volume, &path));
            }
        }
        let detached = snapshots.iter().flat_map(|it| &it.detached);
        let detached: BTreeSet<u32> = detached.map(|it| it.number).collect();
        let level = self.level;
        let vm = self.vm_mut(vm)?;
        for found in snapshots {
            let mut snapshot = found.clone();
            // The IDs of another log may be taken. No entry records a disk under the lowest ones.
            for it in &mut snapshot.detached {
                it.disk.id = DiskId(detached.range(..it.number).count() as u64);
            }
            let id = vm.adopt_snapshot(snapshot, level);
            if reverts_to == Some(found.id) {
                (vm.reverts_to, vm.revert_begun) = (Some(id), revert_begun);
            }
            if resumes_from == Some(found.id) {
                vm.resumes_from = Some(id);
            }
        }
        Ok(())
    }

    /// The snapshots are numbered from 1, and later ones by their entries, so the log must be longer than their list.
    pub(super) fn check_found_snapshots(
        &self,
        index: LogIndex,
        snapshots: &[Snapshot],
    ) -> Result<(), Rejection> {
        let mut files = snapshots.iter().flat_map(Snapshot::all_files);
        let are_free = files.all(|file| self.is_adoptable(file.volume, &file.path));
        if are_free && snapshots.len() <= SNAPSHOTS_MAX && (snapshots.len() as u64) < index.0 {
            Ok(())
        } else {
            bad("disks", text!(DisksJustChanged))
        }
    }

    /// Whether nothing uses the file, and no node may be deleting it.
    pub fn is_adoptable(&self, volume: VolumeId, path: &str) -> bool {
        let left = self.leftovers.get(&Leftover::key(volume, path));
        file_name_is_plain(path)
            && self.image_at(volume, path).is_none()
            && left.map_or_else(|| self.is_unknown_file(volume, path), |it| it.keep)
    }

    fn set_volume_nodes(
        &mut self,
        entry: &mut Entry<'_>,
        before: &Volume,
        nodes: &BTreeSet<NodeId>,
    ) -> Applied {
        nodes
            .iter()
            .try_for_each(|node| self.node(*node).map(drop))?;
        let (id, name) = (before.id, &before.name);
        let mut after = Volume {
            nodes: nodes.clone(),
            ..before.clone()
        };
        if let Some(other) =
            (self.volumes.values()).find(|it| it.id != id && it.is_same_device(&after))
        {
            return bad(
                "nodes",
                text!(StorageTaken, name = other.name, url = other.url),
            );
        }
        let all = self.nodes.keys().copied();
        let removed: BTreeSet<NodeId> = all
            .filter(|it| before.reaches(*it) && !after.reaches(*it))
            .collect();
        // A stopped fill without a fence relies on being the only host.
        let ends_fills = before.allows_stopped_fill() && !after.allows_stopped_fill();
        for vm in self.vms.records().filter(|vm| self.uses_volume(vm, id)) {
            let preparer = self.preparation_runner(vm);
            let destination = self.open_migration(vm.id).map(|it| it.to);
            let hosts = [
                vm.ownership.owner,
                destination,
                preparer,
                self.former_node(vm),
                vm.unfenced.map(|it| it.node),
            ];
            let host = hosts.into_iter().flatten().find(|it| removed.contains(it));
            if let Some(node) = host.or(preparer.filter(|_| ends_fills)) {
                return bad(
                    "nodes",
                    text!(
                        NodeUsesVolume,
                        node = self.node_label(node),
                        name,
                        vm = vm.name
                    ),
                );
            }
        }
        if let Some(open) = self
            .open_operations()
            .find(|it| it.runner.is_some_and(|node| removed.contains(&node)))
        {
            return bad(
                "nodes",
                text!(VolumeAwaitsOperation, name, operation = open.id),
            );
        }
        // Only a scan takes the key and the free space of a host that is still up.
        let rescans = before.kind().has_lun_server() && !removed.is_empty();
        if rescans {
            self.check_relocatable(before)?;
        }
        after
            .redirected
            .retain(|node, path| !removed.contains(node) && !removed.contains(&path.through));
        let names: Vec<String> = self
            .nodes
            .values()
            .filter(|it| after.reaches(it.id))
            .map(|it| it.name.to_string())
            .collect();
        self.volumes.insert(id, after);
        if rescans || before.is_orphan(self) {
            self.rescan_lun(entry.index, id);
        }
        let detail = text!(VolumeNodesSet, name, nodes = names.join(", "));
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(id)],
            "volume.attached",
            detail,
            None,
        );
        Ok(Outcome::Volume(id))
    }
}

impl Vm {
    /// Appends a snapshot of another log under the next ID, and returns that.
    fn adopt_snapshot(&mut self, mut snapshot: Snapshot, level: u32) -> SnapshotId {
        let id = SnapshotId(self.snapshots.len() as u64 + 1);
        for (number, file) in snapshot.files.iter_mut().enumerate() {
            // The entry with that index may have recorded the VM's disks, which take the first positions.
            let position = if level >= SAFE_DEFAULTS {
                (DiskId::EACH as usize - 1).saturating_sub(number)
            } else {
                number
            };
            file.id = DiskId::of(LogIndex(id.0), position);
            if !file.made {
                file.since = self.ownership.token;
            }
        }
        // The operation that took a temporary snapshot is gone, but older snapshots are read through it.
        self.snapshots.push(Snapshot {
            id,
            deleted: snapshot.temporary,
            replica: snapshot.replica.filter(|_| self.replica.is_some()),
            ..snapshot
        });
        id
    }
}

#[cfg(test)]
mod tests;
