//! Validates a task and creates its operation. A rejected start changes nothing.

use std::sync::Arc;

use super::{refuse, unknown};
use crate::feature_levels::TEAM_ISOLATION;
use crate::ids::{LogIndex, Name, OperationId, SnapshotId, VmId, VolumeId};
use crate::replicated::apply::{Entry, name_taken};
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::{Ending, NewVm, OPEN_MAX, Operation, Repository, Task};
use crate::replicated::state::team_shares::Table;
use crate::replicated::state::{
    ClusterState, Definition, Desired, DiskSource, LEFTOVERS_MAX, PowerAction, SnapshotChange,
    SnapshotKind, Vm, Volume,
};
use crate::text::text;

/// The longest client key, backup name or URL, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;

/// The longest shutdown timeout: one day.
const SHUTDOWN_TIMEOUT_S_MAX: u32 = 86_400;

/// The range of a validation's client timeout. After its upper end, any operation counts as stalled.
const CLIENT_TIMEOUT_S: std::ops::RangeInclusive<u32> = 5..=600;

impl ClusterState {
    pub(super) fn start_or_resume(
        &mut self,
        entry: &mut Entry<'_>,
        task: &Task,
        client_key: Option<&str>,
        resume: bool,
    ) -> Result<OperationId, Rejection> {
        if client_key.is_some_and(|key| key.len() > TEXT_BYTES_MAX) {
            return refuse(text!(ClientKeyTooLong));
        }
        let actor = entry.recorded_actor();
        let is_same = |it: &&Operation| {
            client_key.is_some()
                && it.client_key.as_deref() == client_key
                && it.actor == actor
                && (it.task.kind(), it.task.vm()) == (task.kind(), task.vm())
        };
        let earlier = self.open_operations().find(is_same).map(|it| it.id);
        match earlier {
            Some(earlier) if resume => Ok(earlier),
            Some(earlier) => self.atomically(|state| {
                let reason = text!(OperationReplaced).to_owned();
                state.end_operation(entry, earlier, Ending::Cancelled(reason));
                state.start_operation(entry, task, client_key)
            }),
            None => self.start_operation(entry, task, client_key),
        }
    }

    /// Makes several changes, or none if one is rejected.
    pub(in crate::replicated::apply) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut ClusterState) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        let mut changed = self.clone();
        let result = change(&mut changed)?;
        *self = changed;
        Ok(result)
    }

    /// Starts a clone of an existing snapshot, which outlasts the operation.
    pub(in crate::replicated::apply) fn start_point_clone(
        &mut self,
        entry: &mut Entry<'_>,
        (source, point): (VmId, SnapshotId),
        target: &NewVm,
    ) -> Result<OperationId, Rejection> {
        let sizes = target.disks.iter().map(|disk| &disk.size_bytes);
        if !sizes.eq(&self.chosen_point(source, Some(point))?.disk_bytes) {
            return refuse(text!(DisksJustChanged));
        }
        self.check_record(self.vm(source)?)?;
        self.check_target(entry.index, target)?;
        let target = target.clone();
        let task = Task::Clone { source, target };
        self.check_room_for(entry, &task)?;
        let operation = Operation {
            snapshot: Some(point),
            ..self.new_operation(entry, &task, None)?
        };
        let id = operation.id;
        self.operations.records.insert(id, Arc::new(operation));
        Ok(id)
    }

    fn check_room_for(&self, entry: &Entry<'_>, task: &Task) -> Result<(), Rejection> {
        if self.open_operations().count() >= OPEN_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitOperations).into(),
                max: OPEN_MAX as u64,
            });
        }
        if self.leftovers.len() >= LEFTOVERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitOperationFiles).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        self.check_team_share(entry, Table::Operations)?;
        match (task, task.vm()) {
            (Task::MoveDisks { .. } | Task::Restore { .. }, Some(_)) => {
                self.check_team_share(entry, Table::Leftovers)?;
            }
            _ if task.target().is_some() => self.check_team_share(entry, Table::Vms)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn start_operation(
        &mut self,
        entry: &mut Entry<'_>,
        task: &Task,
        client_key: Option<&str>,
    ) -> Result<OperationId, Rejection> {
        self.check_room_for(entry, task)?;
        let existing = match task {
            Task::Apply { existing, .. } => existing.map(|(vm, _)| vm),
            task => task.vm(),
        };
        existing.map_or(Ok(()), |vm| self.check_unlocked(vm))?;
        existing.map_or(Ok(()), |vm| self.check_not_replica(vm))?;
        let mut operation = self.new_operation(entry, task, client_key)?;
        let (id, mut is_done) = (operation.id, false);
        match task {
            Task::Clone { source, target } => {
                self.check_target(entry.index, target)?;
                let sizes = self.vm(*source)?.disks.iter().map(|disk| disk.size_bytes);
                if !sizes.eq(target.disks.iter().map(|disk| disk.size_bytes)) {
                    return refuse(text!(DisksJustChanged));
                }
                operation.snapshot = Some(self.take_operation_snapshot(entry, *source, id)?);
            }
            Task::Backup { vm, to, .. } => {
                if let Some(volume) = to {
                    self.check_backup_writer(&operation.subject, *volume)?;
                }
                self.check_record(self.vm(*vm)?)?;
                let name = Name::new(operation.tracker_name());
                let name = name.or_else(|error| refuse(error.to_string()))?;
                let keeps = SnapshotKind::Changes;
                self.change_snapshots(entry, *vm, &SnapshotChange::Take { name, keeps })?;
                operation.tracker = Some(SnapshotId::of(entry.index));
            }
            Task::Restore {
                backup,
                from,
                target,
                options,
            } => {
                self.check_backup(backup, from.as_ref())?;
                match options.replaces {
                    Some(vm) => self.check_replacement(entry.index, vm, target)?,
                    None => self.check_target(entry.index, target)?,
                }
            }
            Task::Validate {
                target,
                client_timeout_s,
            } => {
                limits::within(
                    "client_timeout_s",
                    *client_timeout_s,
                    &CLIENT_TIMEOUT_S,
                    "seconds",
                )?;
                self.check_new_vm(entry.index, target)?;
            }
            Task::ImportVm { target } => {
                let (_, volumes) = self.check_new_vm(entry.index, target)?;
                self.check_one_node_reaches(&volumes)?;
            }
            Task::Verify { backup, from, .. } => self.check_backup(backup, Some(from))?,
            Task::Prune { vm, volume, .. } | Task::BackupTrash { vm, volume, .. } => {
                self.check_backup_writer(vm, *volume)?
            }
            Task::DeleteBackup { vm, volume, backup } => {
                self.check_backup(backup, None)?;
                self.check_backup_writer(vm, *volume)?;
                let read = Some((backup.as_str(), &Repository::Volume(*volume)));
                let mut open = self.open_operations();
                if let Some(reader) = open.find(|it| it.task.backup_read() == read) {
                    return busy(&reader.subject, reader.id);
                }
            }
            Task::ImportImage {
                name,
                kind,
                volume,
                size_bytes,
            } => {
                self.check_import((name, *kind), *volume, *size_bytes)?;
                self.check_unique(&operation, makes_image)?;
            }
            Task::CreateImage {
                name,
                kind,
                volume,
                source,
            } => {
                self.check_unique(&operation, makes_image)?;
                self.start_image(entry, &mut operation, (name, *kind, *volume), source)?;
            }
            Task::MoveDisks { vm, to } => {
                self.check_move(self.vm(*vm)?, *to)?;
                self.check_unique(&operation, |it| matches!(it, Task::MoveDisks { .. }))?;
            }
            Task::Fill { vm } => {
                self.unlink_disks(*vm)?;
                if let Some(open) = self.fill_of(*vm) {
                    return Ok(open.id);
                }
            }
            Task::Shutdown { vm, timeout_s, .. } => {
                if !(1..=SHUTDOWN_TIMEOUT_S_MAX).contains(timeout_s) {
                    return refuse(text!(InvalidTimeout));
                }
                self.request_power_action(entry, *vm, PowerAction::Shutdown)?;
                operation.guest_started = self.vm(*vm)?.started;
                let is_repeated = |it: &&Operation| {
                    it.task == *task && it.guest_started == operation.guest_started
                };
                if self.level >= TEAM_ISOLATION
                    && let Some(open) = self.open_operations().find(is_repeated)
                {
                    return Ok(open.id);
                }
            }
            Task::Apply {
                existing: None,
                target,
                ..
            } => {
                let definition = (&target.spec, &target.disks[..]);
                self.create_vm(entry, &target.name, definition, target.desired)?;
                is_done = true;
            }
            Task::Apply {
                existing: Some(existing),
                target,
                sizes,
            } => self.atomically(|state| state.update_vm(entry, *existing, target, sizes))?,
        }
        self.operations.records.insert(id, Arc::new(operation));
        if is_done {
            self.end_operation(entry, id, Ending::Succeeded(text!(Created).into()));
        }
        Ok(id)
    }

    pub(super) fn new_operation(
        &self,
        entry: &Entry<'_>,
        task: &Task,
        client_key: Option<&str>,
    ) -> Result<Operation, Rejection> {
        let (subject, tags, total_bytes) = match task {
            Task::Clone { target, .. }
            | Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Validate { target, .. } => {
                let sizes = target.disks.iter().map(|disk| disk.size_bytes);
                let total_bytes = sizes.fold(0, u64::saturating_add);
                (&target.name, Some(&target.spec.tags), total_bytes)
            }
            Task::Apply { target, .. } => (&target.name, Some(&target.spec.tags), 0),
            Task::Backup { vm, .. } => {
                let vm = self.vm(*vm)?;
                let total_bytes = vm.disks.iter().map(|disk| disk.size_bytes).sum();
                (&vm.name, Some(&vm.spec.tags), total_bytes)
            }
            Task::Fill { vm } => {
                let vm = self.vm(*vm)?;
                let backings = vm.disks.iter().filter_map(|disk| disk.backing.as_deref());
                let total_bytes = backings.map(|backing| backing.image_bytes).sum();
                (&vm.name, Some(&vm.spec.tags), total_bytes)
            }
            Task::MoveDisks { vm, .. } | Task::Shutdown { vm, .. } => {
                (&self.vm(*vm)?.name, self.tags_of(*vm), 0)
            }
            Task::Verify { vm, .. }
            | Task::Prune { vm, .. }
            | Task::DeleteBackup { vm, .. }
            | Task::BackupTrash { vm, .. } => (vm, None, 0),
            Task::CreateImage { name, .. } => (name, None, 0),
            Task::ImportImage {
                name, size_bytes, ..
            } => (name, None, *size_bytes),
        };
        Ok(Operation {
            id: OperationId(entry.index.0),
            task: task.clone(),
            actor: entry.recorded_actor(),
            subject: subject.clone(),
            tags: tags.cloned().unwrap_or_default(),
            client_key: client_key.map(str::to_owned),
            schedule: None,
            copy: Default::default(),
            started_at_ms: entry.at_ms,
            ended_at_ms: 0,
            ending: None,
            runner: None,
            last_runner: None,
            attempt: 0,
            last_error: None,
            done_bytes: 0,
            total_bytes,
            snapshot: None,
            tracker: None,
            files: Vec::new(),
            backed_up: Default::default(),
            source: None,
            guest_started: LogIndex::default(),
            forced: false,
            needs_cleanup: false,
            test_vm: None,
            heartbeat: None,
        })
    }

    /// Refuses a second operation of one kind on the same subject.
    fn check_unique(&self, new: &Operation, is_alike: fn(&Task) -> bool) -> Result<(), Rejection> {
        let mut alike = self.open_operations().filter(|it| is_alike(&it.task));
        match alike.find(|it| it.subject == new.subject) {
            Some(other) => busy(&new.subject, other.id),
            None => Ok(()),
        }
    }

    /// Checks, before any data is copied, that the VM could be created. Returns its definition and its disks' volumes.
    fn check_new_vm(
        &self,
        index: LogIndex,
        target: &NewVm,
    ) -> Result<(Definition, Vec<&Volume>), Rejection> {
        let name = &target.name;
        if self.vm_named(name).is_some() {
            return Err(name_taken("VM", name));
        }
        let creates_it = |it: &&Operation| it.task.target().is_some_and(|it| it.name == *name);
        if let Some(other) = self.open_operations().find(creates_it) {
            return busy(name, other.id);
        }
        let volumes = self.volumes_of_copy(target)?;
        let definition =
            self.definition(index, (VmId(index.0), name), (&target.spec, &target.disks))?;
        Ok((definition, volumes))
    }

    fn volumes_of_copy(&self, target: &NewVm) -> Result<Vec<&Volume>, Rejection> {
        let mut volumes = Vec::new();
        for disk in &target.disks {
            let volume = self.volume_named(&disk.volume);
            let volume = volume.ok_or_else(|| unknown("volume", &disk.volume))?;
            volumes.push(self.file_volume(volume.id)?);
            if disk.source != DiskSource::Blank || !disk.path.is_empty() {
                return refuse(text!(CopyNamesFiles));
            }
        }
        Ok(volumes)
    }

    /// Also checks that one node can copy all disks of the VM.
    fn check_target(&self, index: LogIndex, target: &NewVm) -> Result<(), Rejection> {
        let (definition, volumes) = self.check_new_vm(index, target)?;
        self.check_copy(&definition, target, &volumes)
    }

    /// Checks, before any data is copied, that a VM could receive the target's disks.
    fn check_replacement(
        &self,
        index: LogIndex,
        vm: VmId,
        target: &NewVm,
    ) -> Result<(), Rejection> {
        let restores_it =
            |it: &&Operation| matches!(it.task, Task::Restore { .. }) && it.task.vm() == Some(vm);
        if let Some(other) = self.open_operations().find(restores_it) {
            return busy(&target.name, other.id);
        }
        let volumes = self.volumes_of_copy(target)?;
        let definition = self.replacement(index, vm, (&target.spec, &target.disks))?;
        self.check_copy(&definition, target, &volumes)
    }

    fn check_copy(
        &self,
        definition: &Definition,
        target: &NewVm,
        volumes: &[&Volume],
    ) -> Result<(), Rejection> {
        let buses = definition.disks.iter().map(|disk| disk.bus);
        if !buses.eq(target.disks.iter().map(|disk| disk.bus)) {
            return refuse(text!(CopyNeedsAllDisks));
        }
        self.check_one_node_reaches(volumes)
    }

    fn check_one_node_reaches(&self, volumes: &[&Volume]) -> Result<(), Rejection> {
        let reaches_all = |node| volumes.iter().all(|volume| volume.reaches(node));
        if self.nodes.keys().copied().any(reaches_all) {
            Ok(())
        } else {
            refuse(text!(NoNodeReachesCopy))
        }
    }

    /// A volume that can hold files.
    pub(super) fn file_volume(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        match self.volumes.get(&id) {
            None => Err(unknown("volume", id)),
            Some(volume) if volume.is_device() => {
                refuse(text!(DeviceHoldsNoFiles, volume = volume.name))
            }
            Some(volume) => Ok(volume),
        }
    }

    fn check_backup(&self, name: &str, from: Option<&Repository>) -> Result<(), Rejection> {
        match from {
            _ if name.len() > TEXT_BYTES_MAX => refuse(text!(BackupNameTooLong)),
            Some(Repository::Foreign { url, .. }) if url.len() > TEXT_BYTES_MAX => {
                refuse(text!(UrlTooLong))
            }
            Some(Repository::Volume(volume)) => self.file_volume(*volume).map(drop),
            Some(Repository::Foreign { .. }) | None => Ok(()),
        }
    }

    fn check_backup_writer(&self, vm: &Name, volume: VolumeId) -> Result<(), Rejection> {
        self.file_volume(volume)?;
        self.check_not_borrowed(volume)?;
        let other = self.backup_writer(vm, volume);
        other.map_or(Ok(()), |other| busy(vm, other))
    }

    fn check_move(&self, vm: &Vm, to: VolumeId) -> Result<(), Rejection> {
        let (name, destination) = (&vm.name, self.file_volume(to)?);
        if vm.desired == Desired::Running {
            return refuse(text!(VmNotStopped, name));
        }
        if vm.unfenced.is_some() || vm.unheard.is_some() || self.former_node(vm).is_some() {
            let why = self.disk_doubt(vm).or_else(|| self.record_doubt(vm));
            return refuse(why.unwrap_or_else(|| text!(MoveUnverifiedDisks, name)));
        }
        self.check_record(vm)?;
        vm.check_no_detached_disk()?;
        for disk in &vm.disks {
            self.file_volume(disk.volume)?;
        }
        let is_there =
            |disk: &crate::Disk| disk.volume == to && (!disk.made || disk.backing.is_none());
        if vm.disks.iter().all(is_there) {
            refuse(text!(NoDiskToMove, name, destination = destination.name))
        } else {
            Ok(())
        }
    }

    pub(in crate::replicated::apply) fn update_vm(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, revision): (VmId, LogIndex),
        target: &NewVm,
        sizes: &[(VolumeId, String, u64)],
    ) -> Result<(), Rejection> {
        let definition = (&target.spec, &target.disks[..]);
        let before = self.vm(vm)?;
        let after = self.redefinition(entry.index, vm, &target.name, definition)?;
        if after.wanted() != before.wanted() || before.defined != revision {
            self.define_vm(entry, (vm, revision), &target.name, definition)?;
        }
        for (volume, path, size_bytes) in sizes {
            let mut disks = self.vm(vm)?.disks.iter();
            let number = disks.position(|disk| disk.volume == *volume && disk.path == *path);
            let number = number.ok_or_else(|| unknown("disk", path))?;
            self.grow_disk(entry, vm, number as u32, *size_bytes)?;
        }
        Ok(())
    }
}

fn makes_image(task: &Task) -> bool {
    matches!(task, Task::ImportImage { .. } | Task::CreateImage { .. })
}

fn busy<T>(subject: &Name, other: OperationId) -> Result<T, Rejection> {
    refuse(text!(OperationBusy, other, subject))
}
