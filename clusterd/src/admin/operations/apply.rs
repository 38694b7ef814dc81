//! Creates or updates a VM from a complete specification.

use cluster_model::operations::{NewVm, Task};
use cluster_model::replicated::level::OPERATIONS;
use cluster_model::{
    ClusterState, Command, Desired, Leftover, LogIndex, Name, Vm, VmChange, VolumeId,
};
use proto::admin::{Bus, DiskGrowth, VmApplyReply, VmApplyRequest, VmSpec, VmView};
use tonic::{Code, Status};

use super::OperationsService;
use super::copies::desired;
use crate::admin::error::{invalid, rejected, status};
use crate::admin::service::{ChangeRequest, name, parse_change};
use crate::admin::vm::spec;
use crate::admin::{Principal, views};

/// Gives disks without a file and NICs without an address those of the VM, in order. Any beyond them are new.
fn match_existing(spec: &mut VmSpec, existing: &VmSpec) -> Result<(), Status> {
    let written = spec.clone();
    let is_unnamed = |nic: &&proto::admin::NicSpec| written.nics.iter().all(|it| it.mac != nic.mac);
    let open = spec.nics.iter_mut().filter(|nic| nic.mac.is_empty());
    for (nic, known) in open.zip(existing.nics.iter().filter(is_unnamed)) {
        nic.mac.clone_from(&known.mac);
    }
    let mut free: Vec<_> = existing.disks.iter().collect();
    free.retain(|disk| {
        let mut named = written.disks.iter();
        named.all(|it| (&it.volume, &it.path) != (&disk.volume, &disk.path))
    });
    for disk in spec.disks.iter_mut().filter(|disk| disk.path.is_empty()) {
        let is_nvram = disk.bus() == Bus::Nvram;
        let alike = free
            .iter()
            .position(|known| (known.bus() == Bus::Nvram) == is_nvram);
        let Some(known) = alike.map(|at| free.remove(at)) else {
            continue;
        };
        if known.volume != disk.volume {
            return Err(invalid(format!(
                "disk {} is on {}, but the file specifies {}; move it (clusterctl vm move-storage), or remove it first (clusterctl vm set --remove-disk)",
                known.path, known.volume, disk.volume
            )));
        }
        disk.path.clone_from(&known.path);
    }
    Ok(())
}

/// Refuses a specification that was saved before the VM's disks were moved or restored.
fn check_files_exist(state: &ClusterState, vm: &Vm, spec: &VmSpec) -> Result<(), Status> {
    let is_gone = |disk: &&proto::admin::DiskSpec| {
        let volume = state
            .volumes
            .values()
            .find(|it| it.name.as_str() == disk.volume);
        volume.is_some_and(|volume| {
            let is_kept = state.leftovers.get(&Leftover::key(volume.id, &disk.path));
            let is_kept = is_kept.is_some_and(|left| left.keep);
            !volume.is_device() && !is_kept && state.disk_user(volume.id, &disk.path).is_none()
        })
    };
    let mut named = spec.disks.iter().filter(|disk| disk.existing);
    named.find(is_gone).map_or(Ok(()), |disk| {
        Err(invalid(format!(
            "{}:{} is neither a disk of {2} nor a kept file; if the disk was moved or restored, save the VM again: clusterctl vm show {2} -o yaml",
            disk.volume, disk.path, vm.name
        )))
    })
}

/// The disks that the specification makes larger.
fn growth(
    state: &ClusterState,
    vm: &Vm,
    spec: &VmSpec,
) -> Result<Vec<(VolumeId, DiskGrowth)>, Status> {
    let mut grown = Vec::new();
    for disk in &vm.disks {
        let volume = state.volume_label(disk.volume);
        let written = spec
            .disks
            .iter()
            .find(|it| it.volume == volume && it.path == disk.path);
        let to_bytes = written.map_or(0, |written| written.size_bytes);
        if [0, disk.size_bytes].contains(&to_bytes) || disk.grows_to == Some(to_bytes) {
            continue;
        }
        if to_bytes < disk.size_bytes {
            return Err(invalid(format!(
                "disk {} has {} bytes, but the file specifies {to_bytes}; disks only grow",
                disk.path, disk.size_bytes
            )));
        }
        let growth = DiskGrowth {
            path: disk.path.clone(),
            from_bytes: disk.size_bytes,
            to_bytes,
        };
        grown.push((disk.volume, growth));
    }
    Ok(grown)
}

impl OperationsService {
    pub(super) async fn vm_apply(
        &self,
        principal: &Principal,
        request: VmApplyRequest,
    ) -> Result<VmApplyReply, Status> {
        let (change, state) = (
            parse_change(principal, request.change.clone())?,
            self.admin.cluster_state()?,
        );
        let name = name(&request.name)?;
        let existing = state.vm_named(&name);
        if existing.is_some() {
            principal.may_touch(existing)?;
        }
        let mut reply = VmApplyReply {
            before: self.view_of(&name).await?,
            ..VmApplyReply::default()
        };
        if !request.dry_run && self.admin.answered(&change)?.is_some() {
            reply.after.clone_from(&reply.before);
            reply.operation = self.started_before(&change)?;
            return Ok(reply);
        }
        let mut spec = request.spec.ok_or_else(|| invalid("`spec` is missing"))?;
        let (definition, mut sizes) = match existing {
            None if request.defined.is_some() => {
                return Err(crate::admin::error::changed_meanwhile(&name));
            }
            None => (
                self.admin.new_vm(principal, &name, spec, request.start)?,
                Vec::new(),
            ),
            Some(vm) if request.defined.is_some_and(|it| it != vm.defined.0) => {
                let message = format!("{name} has just been changed; apply the file again");
                return Err(status(Code::Aborted, "E-STALE", message));
            }
            Some(vm) => {
                let wanted = vm.wanted();
                match_existing(&mut spec, &spec::of(&state, &wanted.spec, &wanted.disks))?;
                check_files_exist(&state, vm, &spec)?;
                let growth = growth(&state, vm, &spec)?;
                let definition =
                    self.admin
                        .wanted(principal, (&state, vm), Some(spec), &VmChange::default())?;
                (definition, growth)
            }
        };
        reply.growth = sizes.iter().map(|(_, growth)| growth.clone()).collect();
        let (spec, disks) = definition;
        let target = NewVm {
            name: name.clone(),
            spec,
            disks,
            desired: desired(request.start),
        };
        let mut changes_definition = true;
        if let Some(vm) = existing {
            let next = LogIndex(state.applied.0 + 1);
            let after = state.redefinition(next, vm.id, &name, (&target.spec, &target.disks));
            let after = after.map_err(|why| rejected(&state, &why))?;
            changes_definition = after.wanted() != vm.wanted();
            reply.after = Some(views::vm(&state, &Default::default(), &after));
        } else {
            self.check_creation(&change, &state, &target).await?;
        }
        if !changes_definition && sizes.is_empty() {
            return Ok(reply);
        }
        let task = Task::Apply {
            existing: existing.map(|vm| (vm.id, vm.defined)),
            sizes: sizes
                .drain(..)
                .map(|(volume, it)| (volume, it.path, it.to_bytes))
                .collect(),
            target,
        };
        if request.dry_run {
            return self.try_start(task).map(|()| reply);
        }
        match state.level >= OPERATIONS {
            true => reply.operation = Some(self.start(&change, task).await?),
            false => self.apply_in_steps(&change, task).await?,
        }
        reply.after = self.view_of(&name).await?;
        Ok(reply)
    }

    /// Makes the checks of `VmCreate` that the log does not repeat: the format level and admission control.
    async fn check_creation(
        &self,
        change: &ChangeRequest<'_>,
        state: &ClusterState,
        target: &NewVm,
    ) -> Result<(), Status> {
        let command = Command::CreateVm {
            name: target.name.clone(),
            spec: target.spec.clone(),
            disks: target.disks.clone(),
            desired: target.desired,
        };
        state
            .may_write(&command)
            .map_err(|why| rejected(state, &why))?;
        match target.desired {
            Desired::Running => self.admin.admit(change, &[command]).await,
            Desired::Stopped => Ok(()),
        }
    }

    async fn view_of(&self, name: &Name) -> Result<Option<VmView>, Status> {
        match self.admin.state().vm_named(name) {
            Some(vm) => Ok(self.admin.vm_reply(vm.id).await?.vm),
            None => Ok(None),
        }
    }

    /// Below level 3, the log has no command that does all of it.
    async fn apply_in_steps(&self, change: &ChangeRequest<'_>, task: Task) -> Result<(), Status> {
        let Task::Apply {
            existing,
            target,
            sizes,
        } = task
        else {
            return Ok(());
        };
        let NewVm {
            name,
            spec,
            disks,
            desired,
        } = target;
        let Some((vm, expects)) = existing else {
            let command = Command::CreateVm {
                name,
                spec,
                disks,
                desired,
            };
            return self.admin.propose(change, command).await.map(drop);
        };
        let command = Command::DefineVm {
            vm,
            expects,
            name,
            spec,
            disks,
        };
        self.admin
            .admit(change, std::slice::from_ref(&command))
            .await?;
        self.admin.propose(change, command).await?;
        for (volume, path, size_bytes) in sizes {
            let state = self.admin.state();
            let mut disks = state.vms.get(&vm).into_iter().flat_map(|vm| &vm.disks);
            if let Some(disk) = disks.position(|it| it.volume == volume && it.path == path) {
                let command = Command::GrowDisk {
                    vm,
                    disk: disk as u32,
                    size_bytes,
                };
                self.admin
                    .propose_part(change, &format!("grow-{disk}"), command)
                    .await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::{DiskSpec, NicSpec};

    use super::*;

    #[test]
    fn disks_and_nics_without_names_are_the_existing_ones() {
        let disk = |path: &str| DiskSpec {
            volume: "a".into(),
            path: path.into(),
            ..DiskSpec::default()
        };
        let written = VmSpec {
            disks: vec![disk(""), disk("kept.raw")],
            nics: vec![NicSpec::default()],
            ..VmSpec::default()
        };
        let mut existing = written.clone();
        existing.disks[0].path = "web-7-0.raw".into();
        existing.nics[0].mac = "52:54:00:00:00:01".into();
        let mut matched = written.clone();
        match_existing(&mut matched, &existing).unwrap();
        assert_eq!(matched, existing);
        existing.disks[0].volume = "b".into();
        let moved = match_existing(&mut written.clone(), &existing);
        assert!(
            moved.is_err(),
            "a blank disk must not replace one that has moved"
        );
    }
}
