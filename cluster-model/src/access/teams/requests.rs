//! Keeps a team's requests within its networks, VLANs and volumes.
//!
//! Only additions are checked, so a VM keeps what an administrator gave it, or what it had before the lists were set.

use std::collections::BTreeSet;

use super::{TeamRefusal, fields};
use crate::access::CallerIdentity;
use crate::ids::{MigrationId, Name, VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::state::operations::Task;
use crate::replicated::state::{
    ClusterState, DiskSpec, DrainStrategy, Key, MigrationCause, NicSpec, Team, TrashOrigin, VmSpec,
    parse_mac,
};

type Verdict = Result<(), TeamRefusal>;

impl ClusterState {
    /// Checks the resources that a command would use, if the caller is restricted. The node that receives a
    /// request checks this, and so does the leader for a request from a learner.
    pub fn check_team_request(
        &self,
        who: &CallerIdentity,
        command: &Command,
    ) -> Result<(), TeamRefusal> {
        match who.narrowed_to().filter(|_| self.restricts(who)) {
            Some(scope) => Request { state: self, scope }.check(command),
            None => Ok(()),
        }
    }

    /// Like [`ClusterState::check_team_request`], for only the NICs of a specification.
    pub fn check_team_nics(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &VmSpec,
    ) -> Result<(), TeamRefusal> {
        match who.narrowed_to().filter(|_| self.restricts(who)) {
            Some(scope) => Request { state: self, scope }.check_nics(before, spec),
            None => Ok(()),
        }
    }
}

struct Request<'s> {
    state: &'s ClusterState,
    /// The tags that the caller is limited to.
    scope: &'s BTreeSet<Name>,
}

impl Request<'_> {
    fn check(&self, command: &Command) -> Verdict {
        let state = self.state;
        match command {
            Command::CreateVm { spec, disks, .. } => self.check_definition(None, spec, disks),
            Command::DefineVm {
                vm, spec, disks, ..
            } => self.check_definition(Some(*vm), spec, disks),
            Command::ChangeVm { vm, change } if change.accept_disks => match state.vms.get(vm) {
                Some(vm) if state.lost_host_may_write(vm) => Err(TeamRefusal::LostHost),
                _ => Ok(()),
            },
            Command::Operation(command) => match &**command {
                OperationCommand::Start { task, .. } => self.check_task(task),
                _ => Ok(()),
            },
            Command::QueueMigration {
                vm, to, options, ..
            } => {
                let Some((known, node)) = state.vms.get(vm).zip(state.nodes.get(to)) else {
                    return Ok(());
                };
                let after = state.along(known, node, options.storage.as_ref(), MigrationId(0));
                let disks = known.disks.iter().zip(&after.disks);
                for (_, moved) in disks.filter(|(old, new)| old.volume != new.volume) {
                    self.check_volume(&known.spec.tags, moved.volume)?;
                }
                Ok(())
            }
            // A drain or another team's failover may be waiting for it.
            Command::AbortMigration { migration, .. }
            | Command::LimitMigration { migration, .. } => match state.migrations.get(migration) {
                Some(it) if it.cause != MigrationCause::Asked => Err(TeamRefusal::PlannedMigration),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn check_task(&self, task: &Task) -> Verdict {
        let state = self.state;
        let vm = task.vm().and_then(|vm| state.vms.get(&vm));
        match task {
            Task::Clone { target, .. } | Task::ImportVm { target } => {
                self.check_definition(None, &target.spec, &target.disks)
            }
            Task::Apply { target, .. } => {
                self.check_definition(task.vm(), &target.spec, &target.disks)
            }
            Task::Restore { target, .. } => {
                let Some(vm) = vm else {
                    return self.check_definition(None, &target.spec, &target.disks);
                };
                // A restore in place keeps the VM's NICs, and may keep its volumes.
                target
                    .disks
                    .iter()
                    .filter_map(|disk| state.volume_named(&disk.volume))
                    .filter(|volume| vm.disks.iter().all(|disk| disk.volume != volume.id))
                    .try_for_each(|volume| self.check_volume(&vm.spec.tags, volume.id))
            }
            // Unlinking a stopped VM can copy its disks within their volume.
            Task::MoveDisks { to, .. }
                if vm.is_some_and(|vm| vm.disks.iter().all(|disk| disk.volume == *to)) =>
            {
                Ok(())
            }
            Task::Backup { to: Some(to), .. } | Task::MoveDisks { to, .. } => {
                vm.map_or(Ok(()), |vm| self.check_volume(&vm.spec.tags, *to))
            }
            Task::Backup { to: None, .. } | Task::Shutdown { .. } | Task::Fill { .. } => Ok(()),
            // These need a caller without tags.
            Task::Verify { .. }
            | Task::Prune { .. }
            | Task::DeleteBackup { .. }
            | Task::BackupTrash { .. }
            | Task::ImportImage { .. }
            | Task::CreateImage { .. }
            | Task::Validate { .. } => Ok(()),
        }
    }

    fn check_definition(&self, vm: Option<VmId>, spec: &VmSpec, disks: &[DiskSpec]) -> Verdict {
        let state = self.state;
        let before = vm.and_then(|vm| state.vms.get(&vm)).map(|vm| vm.wanted());
        for disk in disks {
            if let Some(own) = vm.and_then(|vm| state.own_disk(vm, disk)) {
                let wanted = before
                    .iter()
                    .flat_map(|it| &it.disks)
                    .find(|it| it.id == own.id);
                fields::check_disk(wanted.unwrap_or(own), disk)?;
            } else if let Some(volume) = state.volume_named(&disk.volume) {
                self.check_volume(&spec.tags, volume.id)?;
            }
        }
        let before = before.as_ref().map(|it| &it.spec);
        self.check_nics(before, spec)?;
        // A drain chooses among all volumes of its destination.
        let moves_disks = |it: &VmSpec| it.scheduling.drain == DrainStrategy::WithStorage;
        if moves_disks(spec) && !before.is_some_and(moves_disks) {
            let option = "scheduling.drain to with-storage";
            return Err(TeamRefusal::Reserved { option });
        }
        Ok(())
    }

    fn check_nics(&self, before: Option<&VmSpec>, spec: &VmSpec) -> Verdict {
        for nic in &spec.nics {
            let is_kept = |it: &NicSpec| {
                it.bridge == nic.bridge && it.vlan == nic.vlan && it.trunks == nic.trunks
            };
            if !fields::same_nic(before, nic).is_some_and(is_kept) {
                self.check_port(&spec.tags, nic)?;
                self.check_mac(nic)?;
            }
        }
        Ok(())
    }

    /// Returns the lists of the caller's teams among a VM's tags.
    fn lists(&self, tags: &BTreeSet<Name>) -> Vec<&Team> {
        let own = tags.intersection(self.scope);
        own.filter_map(|tag| self.state.teams.get(tag))
            .map(|team| &**team)
            .collect()
    }

    fn check_volume(&self, tags: &BTreeSet<Name>, id: VolumeId) -> Verdict {
        match self.state.volumes.get(&id) {
            Some(volume) if !self.lists(tags).iter().any(|it| it.volumes.contains(&id)) => {
                let volume = volume.name.clone();
                Err(TeamRefusal::Volume { volume })
            }
            _ => Ok(()),
        }
    }

    fn check_port(&self, tags: &BTreeSet<Name>, nic: &NicSpec) -> Verdict {
        let mut teams = self.lists(tags);
        let network = nic.bridge.clone();
        teams.retain(|team| team.networks.iter().any(|it| it.as_str() == network));
        if teams.is_empty() {
            return Err(TeamRefusal::Network { network });
        }
        let is_listed = |vlan: &u16| {
            let mut ranges = teams.iter().flat_map(|team| &team.vlans.0);
            ranges.any(|&(first, last)| (first..=last).contains(vlan))
        };
        if let Some(vlan) = nic.trunks.ids().chain(nic.vlan).find(|it| !is_listed(it)) {
            return Err(TeamRefusal::Vlan { vlan });
        }
        // Untagged frames would reach the bridge's default VLAN, which often has the hosts.
        let fixed = self.state.network_named(&network).and_then(|it| it.vlan);
        if fixed.or(nic.vlan).is_none() && teams.iter().all(|team| !team.vlans.is_empty()) {
            return Err(TeamRefusal::Untagged { network });
        }
        Ok(())
    }

    /// `apply` refuses a duplicate address only under the same name, but two networks can share a bridge and VLAN.
    /// A VM in the trash keeps its addresses, because it may return.
    fn check_mac(&self, nic: &NicSpec) -> Verdict {
        let Some(mac) = parse_mac(&nic.mac) else {
            return Ok(());
        };
        let users = self.state.vms.with(Key::Mac(mac));
        let others = users.filter(|vm| vm.spec.tags.is_disjoint(self.scope));
        let mut nics = others.flat_map(|vm| vm.specs()).flat_map(|spec| &spec.nics);
        let has_mac = |it: &NicSpec| parse_mac(&it.mac) == Some(mac);
        let is_in_trash = self.state.deletions().any(|(_, file)| match &file.origin {
            TrashOrigin::DeletedVm { vm, definition } if !self.state.vms.contains_key(vm) => {
                let spec = &definition.spec;
                spec.tags.is_disjoint(self.scope) && spec.nics.iter().any(has_mac)
            }
            _ => false,
        });
        if is_in_trash || nics.any(|it| it.bridge != nic.bridge && has_mac(it)) {
            let mac = nic.mac.clone();
            return Err(TeamRefusal::Mac { mac });
        }
        Ok(())
    }
}
