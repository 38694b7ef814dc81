//! Protects clusters below level 4, whose `apply` is frozen and cannot mark a stale record.

use crate::feature_levels::COMPARED_RECORDS;
use crate::ids::{MigrationId, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::apply::specs::bad;
use crate::replicated::command::Command;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::Task;
use crate::replicated::state::recovery::TOKENS_LEFT_OUT;
use crate::replicated::state::remotes::Export;
use crate::replicated::state::{ClusterState, Disk, DiskSpec, SnapshotChange, SnapshotKind, Vm};
use crate::text::text;

/// The disks that are recorded as not created, and were requested before a recovery. Its gap in the tokens shows that
/// even after its event has left the history.
fn possibly_created(vm: &Vm) -> impl Iterator<Item = &Disk> {
    let age = |disk: &Disk| vm.ownership.token.0.saturating_sub(disk.since.0);
    let disks = vm.disks.iter();
    disks.filter(move |disk| !disk.made && age(disk) >= TOKENS_LEFT_OUT)
}

impl ClusterState {
    /// Refuses to propose a command that promises to preserve a disk, but would delete its file as never created.
    pub(crate) fn check_uncreated_disks(&self, command: &Command) -> Result<(), Rejection> {
        let Some((vm, remaining)) = released_by(command).filter(|_| self.level < COMPARED_RECORDS)
        else {
            return Ok(());
        };
        let stays = |disk: &Disk| {
            let mut remaining = remaining.iter().filter_map(|it| self.own_disk(vm, it));
            remaining.any(|it| it.id == disk.id)
        };
        let mut disks = self.vms.get(&vm).into_iter().flat_map(possibly_created);
        match disks.find(|disk| !stays(disk)) {
            None => Ok(()),
            Some(disk) => bad(
                "disks",
                text!(
                    DiskMayExist,
                    path = disk.path,
                    volume = self.volume_label(disk.volume)
                ),
            ),
        }
    }

    /// The commands that must follow the reversal of this move, to delete the snapshots that `apply` wrongly keeps.
    pub fn deletions_after_take_back(&self, migration: MigrationId) -> Vec<Command> {
        let export = self.remotes.exports.get(&migration);
        let export = export.filter(|it| self.level < COMPARED_RECORDS && self.is_outdated(it));
        let Some(vm) = export.and_then(Export::record) else {
            return Vec::new();
        };
        // The other cluster may have begun a pending revert, which only its snapshot can finish.
        let is_reverting = vm.reverts_to.is_some();
        let cancel = vm.resumes_from.filter(|_| !is_reverting);
        let snapshots = vm.snapshots.iter().filter(|it| !it.deleted);
        let snapshots = snapshots.filter(|it| !is_reverting || it.keeps == SnapshotKind::Changes);
        let deletions = snapshots.map(|it| SnapshotChange::Delete { snapshot: it.id });
        (cancel.map(|_| SnapshotChange::Stay).into_iter())
            .chain(deletions)
            .map(|change| Command::Snapshot { vm: vm.id, change })
            .collect()
    }

    /// Marks the records that a recovery at a lower level has left unverified. Runs when the level is raised.
    pub(in crate::replicated::apply) fn mark_recovered_records(&mut self, entry: &Entry<'_>) {
        let is_unverified = |vm: &&Vm| {
            let mut volumes = vm.disks.iter().map(|disk| &disk.volume);
            !vm.ownership.activated
                && (volumes.any(|volume| self.unmeasured_volumes.contains(volume))
                    || possibly_created(vm).next().is_some())
        };
        let vms = self.vms.records().filter(is_unverified).map(|vm| vm.id);
        for vm in vms.collect::<Vec<_>>() {
            self.require_comparison(entry, vm);
        }
    }
}

/// The VM whose files a command gives up while promising to preserve their data, and the disks that remain in place.
fn released_by(command: &Command) -> Option<(VmId, &[DiskSpec])> {
    const NONE: &[DiskSpec] = &[];
    match command {
        Command::DeleteVm {
            vm,
            keep_disks: true,
        } => Some((*vm, NONE)),
        Command::DefineVm { vm, disks, .. } => Some((*vm, &disks[..])),
        Command::Remote(command) => match &**command {
            RemoteCommand::Export { vm, .. } => Some((*vm, NONE)),
            _ => None,
        },
        Command::Operation(command) => match &**command {
            OperationCommand::Start { task, .. } => match &**task {
                Task::MoveDisks { vm, .. } => Some((*vm, NONE)),
                Task::Apply {
                    existing: Some((vm, _)),
                    target,
                    ..
                } => Some((*vm, &target.disks[..])),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    }
}
