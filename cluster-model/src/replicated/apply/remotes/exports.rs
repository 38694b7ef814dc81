//! Applies the log entries of an *export*: the source's part of a VM's move to another cluster.
//!
//! This log alone decides the move, so the VM never runs in both clusters:
//!
//! 1. `open_export` queues the move, and the leader offers the VM to the destination.
//! 2. `reserve_export` records the destination's fencing token. Every later token of this cluster is higher, so the
//!    source can lock the destination out of shared disks after an abort.
//! 3. `commit_export` gives up the VM, unless the move was aborted or the tokens have changed.
//! 4. `forget_export` schedules the old files for deletion once the destination has acknowledged the decision.
//!
//! Until the last step, the export keeps the VM's record, so that `take_back` can restore a VM that the destination
//! will never run. That record may be older than its files; see [`super::super::stale_records`].

use super::super::migrations::{is_ticket, wrong_state};
use super::super::{Applied, Entry, name_taken};
use super::pairing::is_plain;
use super::{busy, refuse};
use crate::feature_levels::COMPARED_RECORDS;
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::command::remote::Prepared;
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::settings::HotGuest;
use crate::replicated::state::operations::Task;
use crate::replicated::state::remotes::{
    Export, ExportState, MoveKey, RemoteDrain, RemoteEnd, Target,
};
use crate::replicated::state::{
    ClusterState, Desired, Leftover, Liveness, Migration, MigrationCause, MigrationOptions,
    MigrationState, NodeRole, OwnershipCause, SnapshotKind, TrashOrigin, Vm,
};
use crate::text::text;

/// The limit on queued, active and unacknowledged moves. Each committed one stores its VM's record.
const EXPORTS_MAX: usize = 4_096;
/// The limit on one move's volume mappings, and on its network mappings.
const MAPPINGS_MAX: usize = 256;

impl Target {
    pub(in crate::replicated::apply) fn check_mappings(&self) -> Result<(), Rejection> {
        if self.volumes.len().max(self.networks.len()) > MAPPINGS_MAX
            || !(self.networks.iter()).all(|(from, to)| is_plain(from) && is_plain(to))
        {
            return refuse(text!(TooManyMappings));
        }
        Ok(())
    }
}

impl ClusterState {
    /// Checks that a target's cluster is paired, and that its mappings can be stored.
    pub(in crate::replicated::apply) fn check_mappings(
        &self,
        target: &Target,
    ) -> Result<(), Rejection> {
        self.paired(&target.cluster)?;
        target.check_mappings()
    }

    /// Checks that a VM can leave the cluster now, and returns the node that sends it.
    ///
    /// # Errors
    /// [`Rejection::RemoteBusy`] for a temporary obstacle, and another rejection otherwise.
    pub fn may_export(&self, vm: &Vm, target: &Target) -> Result<NodeId, Rejection> {
        let name = &vm.name;
        if self.paired(&target.cluster)?.must_ask || self.remotes.unconfirmed.contains_key(&vm.id) {
            return refuse(text!(RemotesUnconfirmed));
        }
        if self.remotes.import_of(vm.id).is_some() {
            return busy(text!(StillArriving, name));
        }
        self.check_mappings(target)?;
        if vm.replica.is_some() {
            return refuse(text!(ReplicatedCannotLeave, name));
        }
        if vm.exported {
            return Err(Rejection::Exported { vm: vm.id });
        }
        if vm.unfenced.is_some() || vm.unheard.is_some() || self.former_node(vm).is_some() {
            let why = self.disk_doubt(vm).or_else(|| self.record_doubt(vm));
            return refuse(why.unwrap_or_else(|| text!(ExportUnverifiedDisks, name)));
        }
        let is_device = |volume| self.volumes.get(&volume).is_some_and(|it| it.is_device());
        if let Some(disk) = vm.disks.iter().find(|disk| is_device(disk.volume)) {
            let device = self.volume_label(disk.volume);
            return refuse(text!(DeviceCannotLeave, name, device));
        }
        if vm.uses_san() {
            return refuse(text!(SanCannotLeave, vm = name));
        }
        if self.preparing_node(vm).is_some() {
            return busy(text!(VmBusy, vm = name, doing = text!(BusyPreparing)));
        }
        if vm.disks.iter().any(|disk| disk.image.is_some()) {
            self.check_disks_prepared(vm)?;
            return refuse(text!(DiskNotFilled, name));
        }
        let mut backings = vm.disks.iter().filter_map(|disk| disk.backing.as_deref());
        if let Some(backing) = backings.find(|backing| backing.linked) {
            return refuse(text!(BackedDiskCannotLeave, name, image = backing.image));
        }
        if let Some(advice) = self.fill_advice(vm) {
            return refuse(advice);
        }
        if vm.disks.iter().any(|disk| disk.backing.is_some()) {
            return busy(text!(VmBusy, vm = name, doing = text!(BusyFilling)));
        }
        let wanted = vm.wanted();
        if wanted.disks != vm.disks || wanted.spec.nics != vm.spec.nics {
            return refuse(text!(DeviceChangesPending, name));
        }
        self.check_record(vm)?;
        self.check_at_rest(vm)?;
        // An offer does not say that the revert has begun, so the destination could cancel it.
        vm.check_not_partly_reverted()?;
        vm.check_no_detached_disk()?;
        let reaches = |node: NodeId| {
            let mut volumes = vm.files().map(|file| self.volumes.get(&file.volume));
            volumes.all(|volume| volume.is_some_and(|volume| volume.reaches(node)))
        };
        let mut readers = self.nodes.values().filter(|node| {
            node.liveness == Liveness::Up && node.role != NodeRole::Witness && reaches(node.id)
        });
        match vm.ownership.owner.or(readers.next().map(|node| node.id)) {
            Some(node) => Ok(node),
            None => refuse(text!(NoOnlineNodeReachesDisks, name)),
        }
    }

    /// Returns the state as it will be once the VM's disks are filled; `None` if no fill is due. A move is checked
    /// against that state, and stays queued until then.
    pub fn after_fill(&self, vm: VmId) -> Option<ClusterState> {
        let known = self.vms.get(&vm)?;
        let must_prepare = known.ownership.owner.is_none() && known.has_unprepared_disks();
        if must_prepare || self.fill_advice(known).is_some() {
            return None;
        }
        // An attempt and an operation both end a moment after their last disk is filled.
        let has_attempt = known.preparation.runner.is_some() && !known.has_unprepared_disks();
        let is_due = known.unfilled_disks().next().is_some();
        if !is_due && !has_attempt && self.fill_of(vm).is_none() {
            return None;
        }
        let mut state = self.clone();
        let known = state.vms.get_mut(&vm)?;
        if has_attempt {
            known.preparation.runner = None;
        }
        let pending = known.pending.iter_mut().flat_map(|it| &mut it.disks);
        for disk in known.disks.iter_mut().chain(pending).filter(|it| it.made) {
            disk.backing.take_if(|backing| !backing.linked);
        }
        state.vms.reindex();
        (state.operations.records).retain(|_, it| it.task != Task::Fill { vm });
        Some(state)
    }

    /// Explains how to complete the disks of a stopped VM, if they will not be filled without a user's action.
    fn fill_advice(&self, vm: &Vm) -> Option<String> {
        if vm.ownership.owner.is_some() || vm.unfilled_disks().next().is_none() {
            None
        } else if !self.allows_stopped_fill(vm) {
            Some(text!(FillAwaitsStart, name = vm.name))
        } else {
            (vm.preparation.is_suspended).then(|| vm.preparation_advice())
        }
    }

    /// Aborts the VM's queued move if the fill that it waits for will not continue.
    pub(in super::super) fn abort_export_without_fill(&mut self, entry: &mut Entry<'_>, vm: VmId) {
        let advice = self.vms.get(&vm).and_then(|known| self.fill_advice(known));
        if let Some(advice) = advice.filter(|_| self.is_export_queued(vm))
            && let Some(id) = self.open_migration(vm).map(|it| it.id)
        {
            self.end_migration_aborted(entry, id, &advice);
        }
    }

    /// Whether the VM's move to another cluster has yet to start.
    pub(crate) fn is_export_queued(&self, vm: VmId) -> bool {
        let open = self.open_migration(vm);
        open.is_some_and(|it| it.to == NodeId::REMOTE && it.state == MigrationState::Queued)
    }

    /// Whether a fill must wait for the VM's migration. A move to another cluster waits for the fill instead.
    pub fn migration_pauses_fill(&self, vm: VmId) -> bool {
        self.open_migration(vm).is_some() && !self.is_export_queued(vm)
    }

    /// Checks that nothing is changing the VM's record, which the destination copies once.
    fn check_at_rest(&self, vm: &Vm) -> Result<(), Rejection> {
        let is_running = vm.ownership.owner.is_some();
        let mut snapshots = vm
            .snapshots
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Contents);
        let doing = if !is_running && vm.desired == Desired::Running {
            return refuse(text!(WaitingToStart, vm = vm.name));
        } else if is_running && (vm.desired == Desired::Stopped || vm.leaves) {
            text!(BusyStopping)
        } else if is_running && !vm.ownership.activated {
            text!(BusyStarting)
        } else if vm.remainder.is_some() {
            text!(BusyPostCopy)
        } else if vm.hotplug.attaching.is_some() || (is_running && vm.growth().is_some()) {
            text!(BusyHotplug)
        } else if snapshots.any(|it| it.deleted || !it.taken || (is_running && !it.is_made())) {
            text!(BusySnapshot)
        } else if self.open_operations().any(|it| it.task.vm() == Some(vm.id)) {
            text!(BusyOperation)
        } else {
            return Ok(());
        };
        busy(text!(VmBusy, vm = vm.name, doing))
    }

    pub(super) fn open_export(
        &mut self,
        entry: &mut Entry<'_>,
        id: VmId,
        target: &Target,
        options: &MigrationOptions,
        cause: &MigrationCause,
    ) -> Applied {
        let vm = self.vm(id)?;
        if let Some(open) = self.open_migration(id) {
            return Err(Rejection::AlreadyMigrating {
                vm: id,
                migration: open.id,
            });
        }
        let from = match self.after_fill(id) {
            Some(filled) => filled.may_export(filled.vm(id)?, target)?,
            None => self.may_export(vm, target)?,
        };
        if self.remotes.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitRemoteMoves).into(),
                max: EXPORTS_MAX as u64,
            });
        }
        // Post-copy would leave the source with memory of a VM that its log no longer knows.
        let in_force = options.in_force(vm, self);
        let options = MigrationOptions {
            hot_guest: in_force
                .hot_guest
                .filter(|it| *it != HotGuest::PostCopy)
                .or(Some(HotGuest::Slow)),
            transport: in_force.transport,
            storage: None,
            ..options.clone()
        };
        let key = MoveKey {
            epoch: self.remotes.epoch,
            migration: MigrationId(entry.index.0),
        };
        let detail = text!(
            MigrationQueued,
            vm = vm.name,
            from = self.node_label(from),
            to = self.remotes.label(&target.cluster)
        );
        let migration = Migration {
            id: key.migration,
            vm: id,
            from,
            to: NodeId::REMOTE,
            state: MigrationState::Queued,
            options,
            cause: cause.clone(),
            actor: entry.actor.to_owned(),
            queued_at_ms: entry.at_ms,
            started_at_ms: 0,
            ended_at_ms: 0,
            summary: None,
            disks: Vec::new(),
            remote: Some(Box::new(RemoteEnd {
                cluster: target.cluster.clone(),
                key,
                node: None,
                address: String::new(),
                vm: vm.name.clone(),
                is_live: vm.ownership.owner.is_some(),
                is_same_host: false,
            })),
        };
        let export = Export {
            key,
            target: target.clone(),
            state: ExportState::Open,
            copied: Default::default(),
            copied_bytes: 0,
            obstacle: None,
        };
        self.migrations.insert(key.migration, migration);
        self.remotes.exports.insert(key.migration, export);
        self.note_move(
            entry,
            key.migration,
            Severity::Info,
            "migration.queued",
            detail,
        );
        Ok(Outcome::Migration(key.migration))
    }

    pub(super) fn reserve_export(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        prepared: &Prepared,
    ) -> Applied {
        let migration = self.migration(id)?;
        let export = self.remotes.exports.get(&id);
        let Some(export) = export.filter(|_| migration.state == MigrationState::Queued) else {
            return Err(wrong_state(migration, text!(CannotStart)));
        };
        self.migration_slot(migration.from, true)?;
        if let Err(rejection) = self.check_prepared(migration, export, prepared) {
            let reason = rejection.in_words(self);
            self.end_migration_aborted(entry, id, &reason);
            return Ok(Outcome::Nothing);
        }
        // From here on, every token of this cluster fences the destination out.
        self.token_last = self.token_last.max(prepared.reserved);
        if let Some(export) = self.remotes.exports.get_mut(&id) {
            export.copied = prepared.copied.clone();
        }
        if let Some(migration) = self.migrations.get_mut(&id) {
            migration.started_at_ms = entry.at_ms;
            migration.state = MigrationState::Active {
                expects: prepared.expects,
                reserved: prepared.reserved,
                reserved_at: entry.index,
                renewals: 0,
                ticket: prepared.ticket.clone(),
            };
            if let Some(remote) = &mut migration.remote {
                remote.node = Some(prepared.node.clone());
                remote.address = prepared.address.clone();
            }
        }
        let [vm, from, to] = self.migration_labels(self.migration(id)?);
        let detail = text!(
            ExportStarted,
            vm,
            from,
            expects = prepared.expects,
            to,
            reserved = prepared.reserved
        );
        self.note_move(entry, id, Severity::Info, "migration.started", detail);
        Ok(Outcome::Token(prepared.reserved))
    }

    fn check_prepared(
        &self,
        migration: &Migration,
        export: &Export,
        prepared: &Prepared,
    ) -> Result<(), Rejection> {
        let vm = self.vm(migration.vm)?;
        self.may_export(vm, &export.target)?;
        if vm.ownership.token != prepared.expects {
            return refuse(text!(TokenChangedDuringMove));
        }
        self.check_foreign_token(prepared.reserved)?;
        let stays = |volume| !prepared.copied.contains(&volume);
        let is_valid = prepared.reserved > prepared.expects
            && is_ticket(&prepared.ticket)
            && is_plain(&prepared.address)
            && prepared
                .copied
                .iter()
                .all(|id| vm.files().any(|file| file.volume == *id))
            && vm
                .files()
                .all(|file| !stays(file.volume) || self.is_shared(file.volume));
        if is_valid {
            Ok(())
        } else {
            refuse(text!(InvalidAnswer))
        }
    }

    /// Transfers the VM to the destination. A late request changes nothing, and its sender then learns the decision.
    pub(super) fn commit_export(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        key: MoveKey,
        token: Token,
    ) -> Applied {
        let id = key.migration;
        let Some(migration) = self.migration_to(cluster, key) else {
            return Ok(Outcome::Nothing);
        };
        let MigrationState::Active {
            expects, reserved, ..
        } = migration.state
        else {
            return Ok(Outcome::Nothing);
        };
        let (vm, [name, from, to]) = (migration.vm, self.migration_labels(migration));
        if reserved != token || self.vm(vm)?.ownership.token != expects {
            self.end_migration_aborted(entry, id, text!(TokensDiffer));
            return Ok(Outcome::Nothing);
        }
        self.change_owner(entry, vm, None, OwnershipCause::Release, true)?;
        let origin = self.remotes.origins.get(&vm).cloned();
        let Some(vm) = self.forget_vm(vm).map(Box::new) else {
            return Ok(Outcome::Nothing);
        };
        if let Some(peer) = self.peer_mut(cluster) {
            for receipt in &mut peer.receipts {
                receipt.returned |= receipt.arrived.is_some_and(|(uuid, _)| uuid == vm.uuid());
            }
        }
        if let Some(export) = self.remotes.exports.get_mut(&id) {
            export.state = ExportState::Committed { token, vm, origin };
        }
        if let Some(migration) = self.migrations.get_mut(&id) {
            let at = entry.index;
            migration.state = MigrationState::CutOver { at, expects, token };
            migration.ended_at_ms = entry.at_ms;
        }
        let detail = text!(ExportCommitted, name, from, expects, to, token);
        self.note_move(entry, id, Severity::Info, "migration.cut-over", detail);
        Ok(Outcome::Token(token))
    }

    /// Ends a decided export. The files that the destination did not take over are deleted, or kept for an administrator.
    pub(super) fn forget_export(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        keep_files: bool,
    ) -> Applied {
        let exports = &mut self.remotes.exports;
        if exports
            .get(&id)
            .is_some_and(|it| it.state != ExportState::Open)
            && let Some(export) = exports.remove(&id)
            && let ExportState::Committed { vm, .. } = &export.state
        {
            let mut files: Vec<_> = export.files_left(vm).cloned().collect();
            // The lost log may have taken the VM back, and the destination's copy may be gone.
            if self.level >= COMPARED_RECORDS && self.remotes.is_recovered(&export) {
                self.keep_unverified_files(entry, vm, &std::mem::take(&mut files));
            }
            let trashed = self.trash_record(entry, TrashOrigin::MovedDisk { vm: vm.id });
            for file in &files {
                let is_disk = file.made && vm.disks.contains(file);
                let mut leftover = Leftover {
                    volume: file.volume,
                    path: file.path.clone(),
                    size_bytes: file.size_bytes,
                    of: vm.name.to_string(),
                    since: file.since,
                    token: vm.ownership.token,
                    at_ms: entry.at_ms,
                    keep: keep_files && is_disk,
                    backing: None,
                    trash: None,
                    retained: None,
                    tags: Default::default(),
                };
                leftover.move_to_trash(trashed.clone().filter(|_| is_disk));
                if self.volumes.contains_key(&file.volume) {
                    self.leftovers
                        .insert(Leftover::key(file.volume, &file.path), leftover);
                }
            }
        }
        self.forget_old_migrations();
        Ok(Outcome::Nothing)
    }

    /// Whether a committed export's record may be older than its files: the destination or a lost log could use them.
    pub(in super::super) fn is_outdated(&self, export: &Export) -> bool {
        let mut disks = export.record().into_iter().flat_map(|vm| &vm.disks);
        self.remotes.is_recovered(export) || disks.any(|it| !export.copied.contains(&it.volume))
    }

    /// Reverses a commit that the destination will never act on. The VM restarts from its disks.
    pub(super) fn take_back(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        reason: &str,
    ) -> Applied {
        let state = self.remotes.exports.get(&id).map(|it| it.state.clone());
        let Some(ExportState::Committed { vm, origin, .. }) = state else {
            return Ok(Outcome::Nothing);
        };
        if self.vm_named(&vm.name).is_some() {
            return Err(name_taken("VM", &vm.name));
        }
        let export = self.remotes.exports.get(&id);
        let global = export.and_then(|it| it.global_uuid(self.cluster_id()));
        let mut uuids = std::iter::once(vm.uuid()).chain(global);
        if let Some(other) = uuids.find_map(|uuid| self.vm_known_as(uuid)) {
            return refuse(text!(AlreadyReturned, other = other.name));
        }
        if vm
            .files()
            .any(|file| !self.volumes.contains_key(&file.volume))
        {
            return refuse(text!(VolumeWasRemoved, vm = vm.name));
        }
        self.tokens_left(1)?;
        let (vm_id, mut detail) = (vm.id, text!(TakenBack, vm = vm.name, reason));
        let export = self.remotes.exports.remove(&id);
        self.remotes
            .origins
            .extend(origin.map(|origin| (vm_id, origin)));
        self.vms.insert(vm_id, *vm);
        self.rejoin_rules(vm_id);
        self.change_owner(entry, vm_id, None, OwnershipCause::Release, true)?;
        if self.level >= COMPARED_RECORDS && export.is_some_and(|it| self.is_outdated(&it)) {
            detail += &self.distrust_shared_record(entry, vm_id);
        }
        if let Some(migration) = self.migrations.get_mut(&id) {
            let (at, reason) = (entry.index, reason.to_owned());
            migration.state = MigrationState::Aborted { at, reason };
        }
        self.note_move(entry, id, Severity::Warn, "migration.reversed", detail);
        Ok(Outcome::Vm(vm_id))
    }

    pub(super) fn start_remote_drain(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        reason: &str,
        target: &Target,
    ) -> Applied {
        self.paired(&target.cluster)?;
        self.start_drain(entry, node, reason, target.with_storage)?;
        let vms = self.leaving_with(node).map(|vm| vm.id).collect();
        if let Some(drain) = self.drains.get_mut(&node) {
            drain.machines = vms;
        }
        let target = target.clone();
        self.remotes.drains.insert(node, RemoteDrain { target });
        Ok(Outcome::Nothing)
    }

    /// Lists the VMs that a drain to another cluster moves: the node's own, and stopped ones that no other node could
    /// start.
    pub fn leaving_with(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        let can_start = move |vm: &Vm, other: &crate::Node| {
            let mut volumes = vm
                .disks
                .iter()
                .filter_map(|disk| self.volumes.get(&disk.volume));
            other.role != NodeRole::Witness && volumes.all(|volume| volume.reaches(other.id))
        };
        let stopped = self.vms.records().filter(move |vm| {
            let hosts = self.nodes.values().filter(|other| can_start(vm, other));
            vm.ownership.owner.is_none()
                && self.remotes.import_of(vm.id).is_none()
                && hosts.map(|host| host.id).eq([node])
        });
        self.owned_by(node).chain(stopped)
    }
}
