//! Models a node's agent, monitor and storage broker. Each call performs one step.

use cluster_model::remote::protocol::Outgoing;
use cluster_model::remote::{Decision, Import, RemoteCommand, Request};
use cluster_model::{
    Command, Desired, FIRST_NODE, MigrationId, MigrationState, OwnershipCause, ReleaseReason,
    Token, Vm, VmId, VolumeId, Why,
};

use super::{File, History, Message, Mutant};

/// A monitor. `sees` is the number of writes that its guest's memory expects on the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Guest {
    vm: VmId,
    token: Token,
    sees: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Running,
    Quiet(MigrationId),
    Complete,
}

impl Guest {
    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }
}

impl History {
    fn key(&self, side: usize, volume: VolumeId, path: &str) -> (String, String) {
        (
            self.logs[side].volumes[&volume].uuid.clone(),
            path.to_owned(),
        )
    }

    fn disk(&self, side: usize, vm: &Vm) -> (String, String) {
        self.key(side, vm.disks[0].volume, &vm.disks[0].path)
    }

    /// Returns the file's number of writes, if it exists.
    fn claim(&mut self, side: usize, vm: &Vm, token: Token) -> Option<u64> {
        let key = self.disk(side, vm);
        let file = self.files.get_mut(&key)?;
        file.token = file.token.max(token);
        Some(file.writes)
    }

    pub(super) fn run_node(&mut self, side: usize) -> Result<(), String> {
        self.delete_files(side);
        let vm = self.vm(side);
        self.guests[side].take_if(|guest| vm.as_ref().is_none_or(|vm| vm.id != guest.vm));
        let Some(vm) = vm else {
            return Ok(());
        };
        if let Some(import) = self.logs[side].remotes.import_of(vm.id).cloned() {
            self.receive(side, &vm, &import);
        } else if vm.ownership.owner.is_some() {
            return self.own(side, &vm);
        } else {
            self.guests[side] = None;
            let start = Command::StartVm {
                vm: vm.id,
                node: FIRST_NODE,
                expects: vm.ownership.token,
                why: Why::rule("simulation"),
            };
            if vm.desired == Desired::Running {
                self.propose(side, start);
            }
        }
        Ok(())
    }

    fn delete_files(&mut self, side: usize) {
        let log = &self.logs[side];
        let mut migrations = log.migrations.values();
        if let Some(migration) = migrations.find(|it| !it.disks.is_empty()).map(|it| it.id) {
            self.propose(side, Command::LeaveCopies { migration });
        } else if let Some(file) = log.leftovers.values().find(|it| !it.keep).cloned() {
            let key = self.key(side, file.volume, &file.path);
            if self
                .files
                .get(&key)
                .is_some_and(|it| (file.since..=file.token).contains(&it.token))
            {
                self.files.remove(&key);
            }
            let (volume, path, token) = (file.volume, file.path, file.token);
            self.propose(
                side,
                Command::FileGone {
                    volume,
                    path,
                    token,
                },
            );
        }
    }

    fn own(&mut self, side: usize, vm: &Vm) -> Result<(), String> {
        let (id, node, token) = (vm.id, FIRST_NODE, vm.ownership.token);
        let release = |reason| Command::Release {
            vm: id,
            node,
            expects: token,
            reason,
        };
        let is_fresh = !vm.ownership.activated && vm.ownership.cause == OwnershipCause::Start;
        let Some(guest) = self.guests[side].filter(|it| it.token >= vm.ownership.image) else {
            if is_fresh && !vm.disks_made() {
                self.files
                    .insert(self.disk(side, vm), File { token, writes: 0 });
                self.propose(side, Command::DisksMade { vm: id, token });
            }
            match is_fresh.then(|| self.claim(side, vm, token)).flatten() {
                Some(sees) => self.resume(side, vm, token, sees),
                None => {
                    drop(self.propose(side, release(ReleaseReason::MonitorEnded("gone".into()))))
                }
            }
            return Ok(());
        };
        let migration = self.logs[side].active_migration(id).map(|it| it.id);
        match guest.phase {
            Phase::Complete => self.resume(side, vm, guest.token, guest.sees),
            Phase::Quiet(_) if self.mutant == Some(Mutant::ResumesUndecided) => {
                self.resume(side, vm, token, guest.sees)
            }
            Phase::Quiet(quiet) if migration == Some(quiet) => {
                // The pause is overdue now and then.
                if rand::Rng::random_ratio(&mut self.random, 1, 12) {
                    let reason = "overdue".into();
                    self.propose(
                        side,
                        Command::AbortMigration {
                            migration: quiet,
                            reason,
                        },
                    );
                }
            }
            Phase::Quiet(_) if self.mutant == Some(Mutant::KeepsToken) => {
                self.resume(side, vm, token, guest.sees)
            }
            Phase::Quiet(_) => {
                let rekey = Command::Rekey {
                    vm: id,
                    node,
                    expects: token,
                    above: None,
                    settle: false,
                    reason: "aborted".into(),
                };
                self.propose(side, rekey);
                let token = self.logs[side].vms[&id].ownership.token;
                self.claim(side, vm, token);
                self.resume(side, vm, token, guest.sees);
            }
            Phase::Running if vm.desired == Desired::Stopped => {
                self.guests[side] = None;
                self.propose(side, release(ReleaseReason::Stopped));
            }
            Phase::Running => {
                self.write(side, vm, guest)?;
                if let Some(migration) = migration {
                    self.send(side, vm, migration);
                }
            }
        }
        Ok(())
    }

    fn resume(&mut self, side: usize, vm: &Vm, token: Token, sees: u64) {
        let (vm, phase) = (vm.id, Phase::Running);
        self.guests[side] = Some(Guest {
            vm,
            token,
            sees,
            phase,
        });
        self.propose(
            side,
            Command::Activated {
                vm,
                node: FIRST_NODE,
                token,
            },
        );
    }

    fn write(&mut self, side: usize, vm: &Vm, guest: Guest) -> Result<(), String> {
        let key = self.disk(side, vm);
        let file = self
            .files
            .get_mut(&key)
            .ok_or("a running guest's disk is gone")?;
        if (guest.sees, file.writes, file.token) != (self.writes, self.writes, guest.token) {
            return Err(format!(
                "{guest:?} runs on {file:?} after {} writes",
                self.writes
            ));
        }
        self.writes += 1;
        file.writes = self.writes;
        self.guests[side] = Some(Guest {
            sees: self.writes,
            ..guest
        });
        Ok(())
    }

    /// Pauses the guest. Its memory and disk arrive only if the destination still waits for them.
    fn send(&mut self, side: usize, vm: &Vm, migration: MigrationId) {
        let (log, Some(guest)) = (&self.logs[1 - side], self.guests[side]) else {
            return;
        };
        let key = self.logs[side].remotes.exports[&migration].key;
        let import = log.remotes.import(super::IDS[side], key);
        let import = import.filter(|(id, _)| log.migrations[id].is_active());
        if let Some((token, there)) = import.map(|(_, it)| it.reserved).zip(self.vm(1 - side)) {
            self.copy(side, vm, &there, token);
            let (vm, phase) = (there.id, Phase::Complete);
            self.guests[1 - side] = Some(Guest {
                vm,
                token,
                phase,
                ..guest
            });
        }
        self.guests[side] = Some(Guest {
            phase: Phase::Quiet(migration),
            ..guest
        });
    }

    /// Returns whether the destination has a disk afterwards.
    fn copy(&mut self, from: usize, vm: &Vm, there: &Vm, token: Token) -> bool {
        let Some(file) = self.files.get(&self.disk(from, vm)).copied() else {
            return false;
        };
        if !there.disks_made() {
            let writes = if self.mutant == Some(Mutant::CommitsEarly) {
                0
            } else {
                file.writes
            };
            self.files
                .insert(self.disk(1 - from, there), File { token, writes });
        }
        true
    }

    fn receive(&mut self, side: usize, vm: &Vm, import: &Import) {
        let (migration, key, token) = (MigrationId(vm.id.0), import.key, import.reserved);
        let record = self.logs[side].migrations[&migration].clone();
        if matches!(record.state, MigrationState::Aborted { .. }) {
            self.guests[side] = None;
            return;
        }
        let source = self.logs[1 - side].migration_to(super::IDS[side], key);
        let source = source.map(|it| (it.is_open(), it.is_active()));
        if record.is_live() && self.guests[side].is_some() {
            self.claim(side, vm, token);
        } else if !import.is_complete {
            let sent = self
                .vm(1 - side)
                .filter(|_| source == Some((true, true)) && !record.is_live());
            if sent.is_some_and(|sent| self.copy(1 - side, &sent, vm, token)) {
                self.propose(side, RemoteCommand::Complete { migration });
            } else if source.is_none_or(|(is_open, _)| !is_open)
                || rand::Rng::random_ratio(&mut self.random, 1, 20)
            {
                let reason = "nothing arrived".into();
                self.propose(side, Command::AbortMigration { migration, reason });
            }
            return;
        }
        let cluster = import.cluster.clone();
        if self.mutant == Some(Mutant::CommitsLocally) {
            let decision = Decision::Committed(token);
            self.propose(
                side,
                RemoteCommand::Decide {
                    cluster,
                    key,
                    decision,
                },
            );
            return;
        }
        let asked = Outgoing {
            cluster,
            migration: Some(migration),
            request: Request::Commit { key, token },
        };
        self.network.push(Message::Request { from: side, asked });
    }
}
