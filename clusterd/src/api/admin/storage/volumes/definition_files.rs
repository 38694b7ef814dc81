//! Keeps each VM's definition on every volume that holds one of its disks, for `cluster recover --scan`.
//!
//! A definition is the private file `.baton-vms/UUID.json`. One that names a disk file unknown to this cluster is never
//! removed: after a restore from an older backup, or in a new cluster, it is all that is left of its VM. Nor is one
//! replaced while its VM's record may be older. It contains cloud-init data, so only the cluster's uid may read it.
//!
//! Files in the trash keep their names, so a restored record would take them for its VM's current disks. Their
//! definition therefore stays as long as they do, and is marked as [`Superseded`].

use std::collections::BTreeMap;
use std::io;

use cluster_model::replicated::level::FILE_RECORDS;
use cluster_model::replicated::level::{BLANK_TEST_DISKS, IDENTITY};
use cluster_model::replicated::state::{
    DefinedDisk, ListedFiles, SnapshotHistory, TrashOrigin, VolumeListing,
};
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::storage::stored_history::{DefinedRole, FoundFiles, StoredHistory};
use cluster_model::{ClusterState, Command, Leftover, Name, Token, Vm, Volume};
use proto::admin::vm_spec::Boot;
use proto::admin::{VmDefinition, VmSpec, VolumeFile};
use proto::broker::ListDisksRequest;
use serde::{Deserialize, Serialize};

use crate::api::admin::vm::spec;
use crate::resources::host::broker::{self, Broker};
use crate::resources::host::definitions;
use crate::resources::host::volume_files::VolumeFiles;
use crate::tasks::replica::role_file;

/// The definitions on one volume, by file name.
pub type Definitions = BTreeMap<String, Stored>;

/// The disk files on one volume, and their sizes in bytes.
pub type FileSizes = BTreeMap<String, u64>;

/// The contents of a definition file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stored {
    name: String,
    spec: VmSpec,
    /// The UUID of each volume that `spec` names. Another cluster may use other names.
    volumes: BTreeMap<String, String>,
    /// Absent below level 4, and on volumes that cannot be shared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<OwnerRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    superseded: Option<Superseded>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshots: Option<SnapshotHistory>,
    /// Absent below level 5, and in the definitions of release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<DefinedRole>,
}

/// The fate of a VM whose files on this volume went to the trash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Superseded {
    Deleted,
    /// The VM's current disks; none if it has left the cluster.
    Moved(Vec<DefinedDisk>),
}

impl Stored {
    fn of(state: &ClusterState, vm: &Vm, volume: &Volume) -> Stored {
        let wanted = vm.wanted();
        let volumes = wanted
            .disks
            .iter()
            .filter_map(|disk| state.volumes.get(&disk.volume));
        Stored {
            name: vm.name.to_string(),
            owner: state.next_owner_record(vm, volume, None),
            superseded: None,
            snapshots: SnapshotHistory::of(vm).filter(|_| state.level >= FILE_RECORDS),
            role: (state.level >= FILE_RECORDS).then(|| DefinedRole::of(state, vm)),
            volumes: volumes
                .map(|volume| (volume.name.to_string(), volume.uuid.clone()))
                .collect(),
            spec: VmSpec {
                uuid: Some(vm.uuid().to_string()),
                ..spec::describe(state, &wanted.spec, &wanted.disks)
            },
        }
    }

    /// A VM that was deleted or has moved left no snapshots and no replica here.
    pub(super) fn history(&self) -> Option<StoredHistory> {
        self.superseded.is_none().then(|| StoredHistory {
            snapshots: self.snapshots.clone(),
            role: self.role.clone(),
        })
    }

    fn volume<'s>(&self, state: &'s ClusterState, name: &str) -> Option<&'s Volume> {
        let uuid = self.volumes.get(name)?;
        state.volumes.values().find(|volume| volume.uuid == *uuid)
    }

    /// The VM's disks, as far as this file knows.
    fn disks(&self) -> Vec<DefinedDisk> {
        match &self.superseded {
            Some(Superseded::Deleted) => return Vec::new(),
            Some(Superseded::Moved(disks)) => return disks.clone(),
            None => {}
        }
        let disks = self.spec.disks.iter().map(|disk| DefinedDisk {
            volume_name: disk.volume.clone(),
            volume_uuid: self.volumes.get(&disk.volume).cloned().unwrap_or_default(),
            path: disk.path.clone(),
            made: disk.existing,
        });
        disks.collect()
    }

    /// Returns the file to write in place of `old`, unless that is current or belongs to another cluster.
    fn replacing(
        &self,
        state: &ClusterState,
        volume: &Volume,
        (old, files): (Option<&Stored>, &FileSizes),
    ) -> Option<Stored> {
        let record = old.and_then(|old| old.owner.as_ref());
        if old == Some(self) || record.is_some_and(|record| state.is_foreign(record)) {
            return None;
        }
        let vm = state.vm_named(&Name::new(&self.name).ok()?)?;
        let mut record = record.cloned();
        if let Some(record) = &mut record {
            record.files.retain(|path| files.contains_key(path));
        }
        let new = Stored {
            owner: state.next_owner_record(vm, volume, record.as_ref()),
            ..self.clone()
        };
        (old != Some(&new)).then_some(new)
    }

    /// Gives the volume that holds this definition its present UUID, in case its identity file was replaced.
    pub(super) fn follow_identity(
        &mut self,
        state: &ClusterState,
        volume: &Volume,
        files: &FileSizes,
    ) {
        let is_here = |disk: &&proto::admin::DiskSpec| {
            files.contains_key(&disk.path) && self.volume(state, &disk.volume).is_none()
        };
        if self.paths_on(volume).next().is_none()
            && let Some(disk) = self.spec.disks.iter().find(is_here)
        {
            self.volumes
                .insert(disk.volume.clone(), volume.uuid.clone());
        }
    }

    /// Lists the names of its disk files on a volume.
    fn paths_on<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a String> {
        let disks = self.spec.disks.iter();
        let disks = disks.filter(|disk| self.volumes.get(&disk.volume) == Some(&volume.uuid));
        disks.map(|disk| &disk.path)
    }

    fn is_foreign(&self, state: &ClusterState, volume: &Volume) -> bool {
        let record = self.owner.as_ref();
        record.is_some_and(|it| state.lists_foreign_files(volume.id, it))
    }

    fn describes(&self, vm: &Vm) -> bool {
        self.spec.uuid == Some(vm.uuid().to_string())
    }

    /// Returns the file to write after the VM has left this volume or this cluster, unless this one is current.
    fn after_departure(&self, state: &ClusterState, volume: &Volume) -> Option<Stored> {
        let mut new = self.clone();
        if let Some(record) = &self.owner {
            if let Some(owner) = state.handed_over(volume.id, record) {
                new.owner = Some(owner);
                return Some(new);
            }
            if !state.is_own(record) {
                return None;
            }
        }
        let fate = self.paths_on(volume).find_map(|path| {
            let left = state.leftovers.get(&Leftover::key(volume.id, path))?;
            match left.trash.as_ref()?.origin {
                TrashOrigin::DeletedVm { .. } => Some(Superseded::Deleted),
                TrashOrigin::MovedDisk { .. } => Some(Superseded::Moved(Vec::new())),
                TrashOrigin::Snapshot { .. }
                | TrashOrigin::DeletedFile
                | TrashOrigin::DeletedImage { .. } => None,
            }
        })?;
        // A deleted VM may have been restored from a backup, onto another volume.
        new.superseded = Some(match state.vms.records().find(|vm| self.describes(vm)) {
            Some(vm) => Superseded::Moved(Stored::of(state, vm, volume).disks()),
            None => fate,
        });
        (new != *self).then_some(new)
    }

    /// Whether it describes files that are outdated, or that an unfinished move is about to put into the trash.
    fn marks_old_files(&self, state: &ClusterState, volume: &Volume, files: &FileSizes) -> bool {
        let mut existing = self.paths_on(volume).filter(|it| files.contains_key(*it));
        existing.any(|path| match state.disk_user(volume.id, path) {
            Some(vm) => self.describes(vm),
            None => self.superseded.is_some(),
        })
    }

    /// Whether the definition of a VM that this cluster does not have can be removed.
    fn is_obsolete(&self, state: &ClusterState, volume: &Volume, files: &FileSizes) -> bool {
        let recorded = self.owner.iter().flat_map(|record| &record.files);
        let mut existing = recorded.filter(|path| files.contains_key(*path));
        match &self.owner {
            Some(record) if !state.is_own(record) => existing.next().is_none(),
            _ if self.is_needed(state, volume, files) => false,
            _ if self.marks_old_files(state, volume, files) => false,
            // A recovery forgets the unused files on a shared volume, and only this record then says whose they are.
            _ => {
                !state.is_shared(volume.id)
                    || existing.all(|path| state.disk_user(volume.id, path).is_some())
            }
        }
    }

    /// Whether the volume has one of its disk files that this cluster does not account for.
    pub fn is_needed(&self, state: &ClusterState, volume: &Volume, files: &FileSizes) -> bool {
        let mut unused = self.unused_files(state, volume, files);
        // An outdated record that is deleted leaves kept files, which the scan must not take for current ones.
        unused.any(|path| self.superseded.is_some() || !self.was_detached(state, volume, path))
    }

    /// Lists its disk files on the volume that no VM uses, and that have not been deleted.
    fn unused_files<'a>(
        &'a self,
        state: &'a ClusterState,
        volume: &'a Volume,
        files: &'a FileSizes,
    ) -> impl Iterator<Item = &'a String> {
        self.paths_on(volume).filter(|path| {
            let left = state.leftovers.get(&Leftover::key(volume.id, path));
            files.contains_key(*path)
                && state.disk_user(volume.id, path).is_none()
                && left.is_none_or(|left| left.keep && left.trash.is_none())
        })
    }

    /// Whether the cluster knows that its VM gave the file up.
    fn was_detached(&self, state: &ClusterState, volume: &Volume, path: &str) -> bool {
        let left = state.leftovers.get(&Leftover::key(volume.id, path));
        left.is_some_and(|left| left.of == self.name)
    }

    /// The request that recreates the VM in this cluster. `listings` caches the files of volumes.
    pub async fn view(
        &self,
        broker: &Broker,
        state: &ClusterState,
        listings: &mut BTreeMap<Name, FileSizes>,
    ) -> VmDefinition {
        let mut spec = self.spec.clone();
        if state.level < IDENTITY {
            spec::omit_identity(&mut spec);
        }
        let mut cdroms = Vec::new();
        match &mut spec.boot {
            // These are the test guest's own disks. From this level, the permission would outlast the request.
            Some(Boot::SelfCheck(guest)) => guest.overwrite_disks |= state.level < BLANK_TEST_DISKS,
            Some(Boot::Disk(boot)) => {
                cdroms.clone_from(&boot.cdroms);
                boot.cdroms
                    .retain(|name| state.images.keys().any(|image| image.as_str() == name));
            }
            Some(Boot::Linux(_)) | None => {}
        }
        let mut problems = Vec::new();
        if let Some(Superseded::Moved(disks)) = &self.superseded {
            let place = disks
                .first()
                .map_or("another cluster or were deleted".into(), |disk| {
                    format!("volume {}, which you can scan", disk.volume_name)
                });
            problems.push(format!(
                "these files are outdated, because the disks moved to {place}. To use them anyway, run `volume retain`, and attach them with: clusterctl vm create NAME --disk VOLUME:existing:FILE"
            ));
        }
        for disk in &mut spec.disks {
            let Some(volume) = self.volume(state, &disk.volume) else {
                problems.push(format!(
                    "{} is on the former volume {}; add that first: clusterctl volume add",
                    disk.path, disk.volume
                ));
                continue;
            };
            disk.volume = volume.name.to_string();
            if volume.is_device() {
                disk.existing = false;
                continue;
            }
            if !listings.contains_key(&volume.name) {
                match file_sizes(broker, state, volume).await {
                    Ok(files) => drop(listings.insert(volume.name.clone(), files)),
                    Err(error) => {
                        problems.push(format!(
                            "cannot list {}: {error}; scan through a node that reaches it",
                            volume.name
                        ));
                        continue;
                    }
                }
            }
            if let Some(vm) = state.disk_user(volume.id, &disk.path) {
                problems.push(format!(
                    "{} on {} is a disk of {}; if it no longer belongs there, detach it with `vm set {2} --remove-disk {0}`, and scan again",
                    disk.path, volume.name, vm.name
                ));
            }
            match listings[&volume.name].get(&disk.path) {
                Some(size_bytes) => (disk.existing, disk.size_bytes, disk.image) = (true, *size_bytes, String::new()),
                None if disk.existing => problems.push(format!(
                    "{} is missing on {}; attach the other files with: clusterctl vm create NAME --disk VOLUME:existing:FILE",
                    disk.path, volume.name
                )),
                None => disk.path.clear(),
            }
        }
        let snapshots = self.snapshots.iter().filter(|_| self.superseded.is_none());
        VmDefinition {
            name: self.name.clone(),
            spec: Some(spec),
            problem: problems.into_iter().next().unwrap_or_default(),
            deleted: self.superseded == Some(Superseded::Deleted),
            cdroms,
            detached_files: snapshots
                .flat_map(SnapshotHistory::detached_files)
                .collect(),
        }
    }
}

/// The definitions that belong on a volume.
pub fn wanted(state: &ClusterState, volume: &Volume) -> Definitions {
    let is_there = |vm: &&Vm| {
        vm.held_disks()
            .any(|disk| disk.made && disk.volume == volume.id)
    };
    let vms = state.vms.records().filter(is_there);
    let vms = vms.filter(|vm| state.remotes.import_of(vm.id).is_none());
    vms.map(|vm| {
        (
            definitions::file_name(vm.uuid()),
            Stored::of(state, vm, volume),
        )
    })
    .collect()
}

/// The cluster's VMs, by the file names of their definitions.
pub(super) fn existing_vms(state: &ClusterState) -> BTreeMap<String, &Vm> {
    let vms = state.vms.records();
    vms.map(|vm| (definitions::file_name(vm.uuid()), vm))
        .collect()
}

/// Lists the files that the stored definitions assign to existing VMs, whose records lack them.
pub(super) fn unattached(
    state: &ClusterState,
    volume: &Volume,
    stored: &Definitions,
    files: &FileSizes,
) -> Vec<VolumeFile> {
    let mut unattached = Vec::new();
    for (name, vm) in existing_vms(state) {
        let is_current = |it: &&Stored| it.superseded.is_none() && !it.is_foreign(state, volume);
        let Some(definition) = stored.get(&name).filter(is_current) else {
            continue;
        };
        for path in definition.unused_files(state, volume, files) {
            // The definition of a current record follows a removal only after a moment.
            if vm.stale.is_some() || !definition.was_detached(state, volume, path) {
                unattached.push(VolumeFile {
                    path: path.clone(),
                    size_bytes: files[path],
                    vm: vm.name.to_string(),
                    ..VolumeFile::default()
                });
            }
        }
    }
    unattached
}

/// Replaces the wanted definitions of stale records with the stored ones, which may be newer.
pub(super) fn preserve_newer(state: &ClusterState, stored: &Definitions, wanted: &mut Definitions) {
    for vm in state.vms.records().filter(|vm| vm.stale.is_some()) {
        let name = definitions::file_name(vm.uuid());
        match stored.get(&name) {
            Some(definition) => wanted.insert(name, definition.clone()),
            None => wanted.remove(&name),
        };
    }
}

/// Reads a volume's disk files and definitions, for the comparison with stale records. Also returns the reports of
/// snapshots and replicas that must precede it.
pub async fn listing(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
) -> io::Result<(VolumeListing, Vec<Command>)> {
    let files = listed_files(broker, state, volume).await?;
    let private = VolumeFiles::new(broker, state, volume);
    let stored: Definitions = definitions::read_all(&private).await?;
    let roles = role_file::revisions(&private).await?;
    let definitions = stored.iter().filter_map(|(name, definition)| {
        let uuid = name.strip_suffix(".json")?.parse().ok()?;
        Some((uuid, definition.disks()))
    });
    let listed = BTreeMap::from([(volume.id, files.clone())]);
    let found = FoundFiles::new(state, volume.id, listed, roles);
    let stale = state.vms.records().filter(|vm| vm.stale.is_some());
    let reports = stale.filter_map(|vm| {
        let definition = stored.get(&definitions::file_name(vm.uuid()))?;
        let is_own = vm.is_recreated() || !definition.is_foreign(state, volume);
        let history = definition.history().filter(|_| is_own)?;
        Some(history.reports(state, vm, &found))
    });
    let listing = VolumeListing {
        files,
        definitions: definitions.collect(),
    };
    Ok((listing, reports.flatten().collect()))
}

/// Brings a volume's definitions up to date. `stored` follows each step that succeeds.
pub async fn update(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
    (stored, wanted): (&mut Definitions, Definitions),
) -> io::Result<()> {
    let files = VolumeFiles::new(broker, state, volume);
    let writer = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    // Removals come first, because they succeed on a full volume.
    let others: Vec<String> = stored
        .keys()
        .filter(|name| !wanted.contains_key(*name))
        .cloned()
        .collect();
    let disks = if !others.is_empty() || state.is_shared(volume.id) {
        file_sizes(broker, state, volume).await?
    } else {
        FileSizes::new()
    };
    let after_departure = |it: &Stored| it.after_departure(state, volume);
    let is_obsolete = |it: &Stored| {
        let mut it = it.clone();
        it.follow_identity(state, volume, &disks);
        it.is_obsolete(state, volume, &disks)
    };
    for name in others {
        if !is_obsolete(&stored[&name]) && after_departure(&stored[&name]).is_none() {
            continue;
        }
        let Some(current) = reread(&files, stored, &name).await? else {
            continue;
        };
        if let Some(new) = after_departure(&current) {
            definitions::write(&files, &name, &new, writer).await?;
            stored.insert(name, new);
        } else if is_obsolete(&current) {
            definitions::remove(&files, &name).await?;
            stored.remove(&name);
        }
    }
    for (name, definition) in wanted {
        let replacing = |old: Option<&Stored>| definition.replacing(state, volume, (old, &disks));
        if replacing(stored.get(&name)).is_some()
            && let Some(new) = replacing(reread(&files, stored, &name).await?.as_ref())
        {
            definitions::write(&files, &name, &new, writer).await?;
            stored.insert(name, new);
        }
    }
    Ok(())
}

/// Refreshes one cached definition before a change, because another cluster may have replaced it.
async fn reread(
    files: &VolumeFiles,
    stored: &mut Definitions,
    name: &str,
) -> io::Result<Option<Stored>> {
    let current: Option<Stored> = definitions::read(files, name).await?;
    match &current {
        Some(current) => stored.insert(name.to_owned(), current.clone()),
        None => stored.remove(name),
    };
    Ok(current)
}

/// Lists the disk files of a volume.
pub async fn file_sizes(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
) -> io::Result<FileSizes> {
    let files = listed_files(broker, state, volume).await?.into_iter();
    Ok(files
        .map(|(path, (size_bytes, _))| (path, size_bytes))
        .collect())
}

pub(super) async fn listed_files(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
) -> io::Result<ListedFiles> {
    let volume = Some(broker::volume(state, volume, broker.relays()));
    let files = broker.list_disks(ListDisksRequest { volume }).await;
    let files = files
        .map_err(|error| io::Error::other(error.to_string()))?
        .into_iter();
    Ok(files
        .map(|file| (file.path, (file.size_bytes, Token(file.token))))
        .collect())
}
