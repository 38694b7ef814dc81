//! Models the file server that both clusters use, and each daemon's background work on it.

use cluster_model::node::flow::{Answer, Failure, FailureKind, Flow, Step};
use cluster_model::remote::RemoteCommand;
use cluster_model::replicated::state::VolumeListing;
use cluster_model::{ClusterState, Command, MigrationId, Token, Vm, VmId};
use rand::RngExt;

use super::agent::Executed;
use super::{History, IDS, Mutant};

/// A volume's UUID and a file's name.
pub(super) type FileKey = (String, String);

/// A disk file: its token, and the number of writes that it has.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) token: Token,
    pub(super) writes: u64,
}

pub(super) fn disk_of(state: &ClusterState, vm: &Vm) -> FileKey {
    let disk = &vm.disks[0];
    (state.volumes[&disk.volume].uuid.clone(), disk.path.clone())
}

impl History {
    pub(super) fn call_broker(&mut self, side: usize, flow: &Flow, step: &Step) -> Executed {
        let (state, vm) = (flow.state(), &flow.state().vms[&flow.vm()]);
        let (disk, passes) = (disk_of(state, vm), Some(Mutant::PassesForeignTokens));
        if let Step::LookAtDisks { .. }
        | Step::MakeDisks { incoming: None, .. }
        | Step::Claim { incoming: None, .. } = step
            && ![passes, Some(Mutant::ClaimsForeignFiles)].contains(&self.mutant)
        {
            self.confirm_owner(state, vm)?;
        }
        match (step, self.files.get_mut(&disk)) {
            (Step::FetchFiles { migration }, _) => return self.fetch(side, *migration, &disk),
            (Step::MakeDisks { token, .. }, None) if !vm.disks_made() => {
                let token = *token;
                self.files.insert(disk, File { token, writes: 0 });
            }
            (Step::LookAtDisks { .. }, Some(file)) if self.mutant != passes => {
                let (token, apart) = (file.token, self.random.random_range(1..1 << 10));
                return Ok(Some(Answer::Newest { token, apart }));
            }
            // The server does not compare tokens, so a claim can lower one.
            (Step::Claim { token, .. }, Some(file)) => file.token = *token,
            (Step::Claim { .. }, None) => {
                return Err(Failure::new(FailureKind::RefusedForGood, "no such file"));
            }
            (Step::VerifyAndCommit { token, .. }, Some(file)) if file.token == *token => {}
            (Step::VerifyAndCommit { .. }, _) => {
                return Err(Failure::new(FailureKind::Burnt, "another token"));
            }
            _ => {}
        }
        Ok(Some(Answer::Done))
    }

    fn confirm_owner(&mut self, state: &ClusterState, vm: &Vm) -> Result<(), Failure> {
        let volume = &state.volumes[&vm.disks[0].volume];
        let Some(record) = self.records.get_mut(&volume.uuid) else {
            return Ok(());
        };
        if let Some(why) = state.owner_conflict(vm, volume, record) {
            return Err(Failure::new(FailureKind::NotItsDisks, why));
        }
        if let Some(own) = state.owner_update(vm, volume, record) {
            *record = own;
        }
        Ok(())
    }

    /// Copies a stopped VM's disk as soon as its source allows that.
    fn fetch(&mut self, side: usize, migration: MigrationId, disk: &FileKey) -> Executed {
        let (here, there) = (self.logs[side].clone(), self.logs[1 - side].clone());
        let import = here.remotes.import_of(VmId(migration.0));
        let source = import.and_then(|import| there.migration_to(IDS[side], import.key));
        match source.filter(|source| source.is_open()) {
            Some(source) if source.is_active() => {
                self.copy(&disk_of(&there, &there.vms[&source.vm]), disk);
                Ok(Some(Answer::Done))
            }
            Some(_) => Ok(None),
            None => Err(Failure::new(FailureKind::Host, "the move has ended")),
        }
    }

    pub(super) fn copy(&mut self, from: &FileKey, to: &FileKey) {
        if let Some(writes) = self.files.get(from).map(|file| file.writes)
            && let Some(copy) = self.files.get_mut(to)
            && self.mutant != Some(Mutant::CommitsEarly)
        {
            copy.writes = writes;
        }
    }

    /// Compares stale records with the volume, updates its owner record, and deletes one unused file.
    pub(super) fn maintain_volumes(&mut self, side: usize) {
        let state = self.logs[side].clone();
        let Some(volume) = state.volumes.values().next() else {
            return;
        };
        if state.unmeasured_volumes.contains(&volume.id) {
            let files = self.files.iter().filter(|(key, _)| key.0 == volume.uuid);
            let files = files.map(|(key, file)| (key.1.clone(), (1 << 20, file.token)));
            let listing = VolumeListing {
                files: files.collect(),
                definitions: Default::default(),
            };
            self.propose(
                side,
                state.compare_volume(volume.id, &listing, &Default::default()),
            );
            return;
        }
        let stored = self.records.get(&volume.uuid);
        let next = match self.resident_vm(side) {
            Some(_) if stored.is_some_and(|record| state.is_foreign(record)) => None,
            Some(vm) => state.next_owner_record(&vm, volume, stored),
            None => stored.and_then(|record| state.handed_over(volume.id, record)),
        };
        self.records
            .extend(next.map(|record| (volume.uuid.clone(), record)));
        self.delete_file(side, &state, &volume.uuid);
    }

    fn delete_file(&mut self, side: usize, state: &ClusterState, volume_uuid: &str) {
        let Some(file) = state.leftovers.values().find(|it| !it.keep) else {
            return;
        };
        let (volume, path, token) = (file.volume, file.path.clone(), file.token);
        if let Some(record) = self.records.get(volume_uuid)
            && state.protects(record, &path)
            && self.mutant != Some(Mutant::DeletesForeignFiles)
        {
            let forget = RemoteCommand::ForgetFile {
                volume,
                path,
                cluster: record.cluster.clone(),
            };
            self.propose(side, forget);
            return;
        }
        let key = (volume_uuid.to_owned(), path.clone());
        let is_unused = |it: &File| (file.since..=token).contains(&it.token);
        if self.files.get(&key).is_some_and(is_unused) {
            self.files.remove(&key);
        }
        let gone = Command::FileGone {
            volume,
            path,
            token,
        };
        self.propose(side, gone);
    }
}
