//! Models the administrator, who moves the VM, overrules the protocol, and finally follows the manual.

use cluster_model::remote::{RemoteCommand, Target};
use cluster_model::{Command, Desired, MigrationCause, MigrationId, MigrationOptions, Vm};
use rand::RngExt;

use super::storage::disk_of;
use super::{History, IDS};

fn desire(vm: &Vm, desired: Desired) -> Command {
    Command::SetDesired {
        vm: vm.id,
        desired,
        forced: false,
        on: None,
    }
}

fn cancel(migration: MigrationId) -> Command {
    let reason = "cancelled".into();
    Command::AbortMigration { migration, reason }
}

impl History {
    /// Returns a cluster's VM, unless it is still arriving.
    pub(super) fn resident_vm(&self, side: usize) -> Option<Vm> {
        let has_arrived = |vm: &Vm| self.logs[side].remotes.import_of(vm.id).is_none();
        self.vm(side).filter(has_arrived)
    }

    pub(super) fn administer(&mut self, side: usize) {
        let Some(vm) = self.vm(side) else {
            return;
        };
        // A restored log may name a file that is not deleted yet, although its VM has since left and returned.
        let mut logs = self.logs.iter();
        let is_tidy = logs.all(|log| log.remotes.exports.is_empty() && log.leftovers.is_empty());
        let command = match (
            self.random.random_range(0..20),
            self.logs[side].open_migration(vm.id),
        ) {
            (0, Some(open)) => cancel(open.id),
            (1, None) => desire(&vm, Desired::Stopped),
            (2..6, None) => desire(&vm, Desired::Running),
            (6.., None) if is_tidy || !self.may_restore => RemoteCommand::Export {
                vm: vm.id,
                target: Target {
                    cluster: IDS[1 - side].into(),
                    with_storage: true,
                    ..Target::default()
                },
                options: MigrationOptions::default(),
                cause: MigrationCause::Asked,
            }
            .into(),
            _ => return,
        };
        self.propose(side, command);
    }

    /// Keeps the VM although the other cluster is alive, or does something about a duplicate.
    pub(super) fn overrule(&mut self, side: usize) {
        if !self.may_resolve {
            return;
        }
        let remotes = &self.logs[side].remotes;
        let unfinished = remotes.imports.keys().chain(remotes.exports.keys()).next();
        if let Some(&migration) = unfinished
            && !self.is_duplicated()
        {
            let keep = RemoteCommand::Resolve {
                migration,
                keep: true,
                force: false,
            };
            self.is_overruled |= self.propose(side, keep).into_result().is_ok();
        } else if let Some(vm) = self.resident_vm(side).filter(|_| self.is_overruled) {
            match self.random.random_range(0..6) {
                0 => self.follow_advice(side),
                // The API allows this while it cannot read the volume.
                1 | 2 if self.is_duplicated() && self.foreign_since(side, &vm).is_some() => {
                    self.propose(side, desire(&vm, Desired::Stopped));
                    let delete = Command::DeleteVm {
                        vm: vm.id,
                        keep_disks: false,
                    };
                    self.propose(side, delete);
                }
                _ if vm.is_held() => self.take_disks(side, &vm),
                _ => {}
            }
        }
    }

    fn is_duplicated(&self) -> bool {
        self.resident_vm(0).is_some() && self.resident_vm(1).is_some()
    }

    /// Returns the token with which the other cluster acquired the VM, if the volume records that one as the owner.
    fn foreign_since(&self, side: usize, vm: &Vm) -> Option<cluster_model::Token> {
        let state = &self.logs[side];
        let record = self.records.get(&disk_of(state, vm).0)?;
        state.is_foreign(record).then_some(record.since)
    }

    fn take_disks(&mut self, side: usize, vm: &Vm) {
        if let Some(above) = self.foreign_since(side, vm) {
            self.propose(side, RemoteCommand::AcquireVm { vm: vm.id, above });
        }
        self.propose(side, desire(vm, Desired::Running));
    }

    fn forget(&mut self, side: usize, vm: &Vm) {
        let state = &self.logs[side];
        let volume = &state.volumes[&vm.disks[0].volume];
        if vm.ownership.owner.is_some() {
            return;
        }
        if let Some(stored) = self.records.get_mut(&volume.uuid)
            && let Some(record) = state.record_to_forget(vm, volume, stored)
        {
            *stored = record;
        }
        self.propose(side, RemoteCommand::ForgetVm { vm: vm.id });
    }

    /// Cancels a move that cannot end, forgets one copy of a duplicate, and starts the other one if it is held.
    pub(super) fn follow_advice(&mut self, side: usize) {
        let Some(vm) = self.resident_vm(side).filter(|_| self.is_overruled) else {
            return;
        };
        let active = self.logs[side].active_migration(vm.id).map(|it| it.id);
        if let Some(migration) = active.filter(|_| self.logs[1 - side].remotes.imports.is_empty()) {
            // A destination that has resolved the move never asks for the decision.
            self.propose(side, cancel(migration));
        } else if self.is_duplicated() {
            self.propose(side, desire(&vm, Desired::Stopped));
            self.forget(side, &vm);
        } else if vm.is_held() {
            self.take_disks(side, &vm);
        }
    }
}
