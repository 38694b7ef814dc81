//! Creates or updates a VM from a specification.

use cluster_model::operations::{NewVm, Task};
use cluster_model::replicated::level::OPERATIONS;
use cluster_model::{
    ClusterState, Command, Desired, Leftover, LogIndex, Object, Vm, VmChange, VolumeId,
};
use proto::admin::{Bus, DiskGrowth, DiskSpec, VmApplyReply, VmApplyRequest, VmSpec, VmView};
use tonic::{Code, Status};

use super::OperationsService;
use super::copies::desired;
use crate::api::admin::error::{invalid, redefinition_rejected, rejected, status};
use crate::api::admin::pipeline::Update;
use crate::api::admin::service::{ChangeRequest, name, parse_change};
use crate::api::admin::vm::spec;
use crate::api::admin::{Principal, consent, views, vm};

/// Pairs the devices of a specification with those of the VM, by their indexes.
#[derive(Clone)]
struct Matching {
    /// The specification's devices that have no match yet.
    open: Vec<usize>,
    /// The VM's devices that have no match yet.
    free: Vec<usize>,
    pairs: Vec<(usize, usize)>,
}

impl Matching {
    /// Gives each open device the first free one that fits.
    fn pair(&mut self, fits: impl Fn(usize, usize) -> bool) {
        for new in std::mem::take(&mut self.open) {
            match self.free.iter().position(|old| fits(new, *old)) {
                Some(at) => self.pairs.push((new, self.free.remove(at))),
                None => self.open.push(new),
            }
        }
    }
}

fn indexes<T>(items: &[T], keep: impl Fn(&T) -> bool) -> Vec<usize> {
    (0..items.len()).filter(|at| keep(&items[*at])).collect()
}

/// Matches NICs without an address by slot, then by network if NICs were only added or only removed, then in order.
fn match_nics(spec: &VmSpec, existing: &VmSpec) -> Vec<(usize, usize)> {
    let (written, known) = (&spec.nics, &existing.nics);
    let mut matching = Matching {
        open: indexes(written, |nic| nic.mac.is_empty()),
        free: indexes(known, |nic| written.iter().all(|it| it.mac != nic.mac)),
        pairs: Vec::new(),
    };
    matching.pair(|new, old| {
        let slot = existing.nic_slots.get(old).copied().unwrap_or(old as u32);
        spec.nic_slots.get(new) == Some(&slot)
    });
    let mut by_network = matching.clone();
    by_network.pair(|new, old| {
        written[new].bridge == known[old].bridge && written[new].vlan == known[old].vlan
    });
    // A NIC keeps a VLAN that the specification omits.
    by_network
        .pair(|new, old| written[new].bridge == known[old].bridge && written[new].vlan.is_none());
    if by_network.open.is_empty() != by_network.free.is_empty() {
        return by_network.pairs;
    }
    matching.pair(|_, _| true);
    matching.pairs
}

/// Matches disks without a file by serial number, then by slot, then in order. Refuses to guess which disk to detach.
fn match_disks(written: &[DiskSpec], known: &[DiskSpec]) -> Result<Vec<(usize, usize)>, Status> {
    let mut matching = Matching {
        open: indexes(written, |disk| disk.path.is_empty()),
        free: indexes(known, |disk| {
            written
                .iter()
                .all(|it| (&it.volume, &it.path) != (&disk.volume, &disk.path))
        }),
        pairs: Vec::new(),
    };
    let alike = |new: usize, old: usize| {
        (written[new].bus() == Bus::Nvram) == (known[old].bus() == Bus::Nvram)
    };
    // Whether the serial numbers and the slots are equal; `None` unless both disks have one.
    let compare = |new: usize, old: usize| {
        let (new, old) = (&written[new], &known[old]);
        let serials = new
            .serial
            .as_deref()
            .filter(|it| !it.is_empty())
            .zip(old.serial.as_deref());
        [
            serials.map(|(a, b)| a == b),
            new.slot.zip(old.slot).map(|(a, b)| a == b),
        ]
    };
    matching.pair(|new, old| alike(new, old) && compare(new, old) == [Some(true); 2]);
    matching.pair(|new, old| alike(new, old) && compare(new, old)[0] == Some(true));
    matching.pair(|new, old| alike(new, old) && compare(new, old)[1] == Some(true));
    let identified = matching.pairs.len();
    matching.pair(|new, old| alike(new, old) && !compare(new, old).contains(&Some(false)));
    let same_size = |new: usize, old: usize| {
        written[new].volume == known[old].volume && written[new].size_bytes == known[old].size_bytes
    };
    for &omitted in &matching.free {
        let fits_better = matching.pairs[identified..]
            .iter()
            .filter(|&&(new, old)| same_size(new, omitted) && !same_size(new, old))
            .map(|&(new, _)| new);
        let mut doubtful = matching.open.iter().copied().chain(fits_better);
        if let Some(new) = doubtful.find(|new| alike(*new, omitted)) {
            return Err(invalid(format!(
                "cannot tell whether disks[{new}] is the existing disk {}; specify its `path`, or remove the unwanted disk first (clusterctl vm set --remove-disk)",
                known[omitted].path
            )));
        }
    }
    // Hot-plugging can reorder a VM's disks. Matching in order would then grow one, and exchange their options.
    let guessed = &matching.pairs[identified..];
    for &(new, old) in guessed.iter().filter(|it| !same_size(it.0, it.1)) {
        let is_crossed = |it: &(usize, usize)| same_size(new, it.1) && same_size(it.0, old);
        if guessed.iter().any(is_crossed) {
            return Err(invalid(format!(
                "cannot tell whether disks[{new}] is the existing disk {}; specify its `path` or `slot`",
                known[old].path
            )));
        }
    }
    Ok(matching.pairs)
}

/// Gives disks without a file and NICs without an address those of the VM. Any without a match are new.
fn match_existing(spec: &mut VmSpec, existing: &VmSpec) -> Result<(), Status> {
    for (new, old) in match_nics(spec, existing) {
        spec.nics[new].mac.clone_from(&existing.nics[old].mac);
    }
    for (new, old) in match_disks(&spec.disks, &existing.disks)? {
        let (disk, known) = (&mut spec.disks[new], &existing.disks[old]);
        if disk.volume.is_empty() {
            disk.volume.clone_from(&known.volume);
        }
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
    let is_gone = |disk: &&DiskSpec| {
        let volume = state
            .volumes
            .values()
            .find(|it| it.name.as_str() == disk.volume);
        volume.is_some_and(|volume| {
            let is_kept = state.leftovers.get(&Leftover::key(volume.id, &disk.path));
            let is_kept = is_kept.is_some_and(|left| left.keep && left.trash.is_none());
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
        let update = Update::of(request.change.as_ref());
        let (change, state) = (
            parse_change(principal, request.change.clone())?,
            self.admin.cluster_state()?,
        );
        let existing = match principal.resolved(&request.name) {
            Some(Object::Vm(id)) => state.vms.get(&id),
            _ => views::vm_with_name_or_uuid(&state, &request.name),
        };
        let name = existing.map_or_else(|| name(&request.name), |vm| Ok(vm.name.clone()))?;
        if existing.is_some() {
            principal.may_touch(existing)?;
        }
        let mut reply = VmApplyReply {
            before: self.view_of(existing).await?,
            ..VmApplyReply::default()
        };
        if !request.dry_run && self.admin.answered(&change)?.is_some() {
            let written = vm::passwords::cloud_init_of(request.spec.as_ref());
            self.admin
                .check_repeated_password(&change, name.as_str(), written)?;
            reply.after.clone_from(&reply.before);
            reply.operation = self.started_before(&change)?;
            return Ok(reply);
        }
        let mut spec = request.spec.ok_or_else(|| invalid("`spec` is missing"))?;
        spec::check_bounds(&spec)?;
        let (definition, mut sizes) = match existing {
            None if request.defined.is_some() => {
                return Err(crate::api::admin::error::changed_meanwhile(&name));
            }
            None => (
                self.admin.new_vm(principal, &name, spec, request.start)?,
                Vec::new(),
            ),
            // If the VM is created meanwhile, the log refuses the second creation.
            Some(_) if request.create_only => {
                let message = format!("the VM {name} already exists");
                return Err(status(Code::AlreadyExists, "E-EXISTS", message));
            }
            Some(vm) if vm::revision::check(vm, request.defined).is_err() => {
                let message = format!("{name} has just been changed; apply the file again");
                return Err(status(Code::Aborted, "E-STALE", message));
            }
            Some(vm) => {
                let wanted = vm.wanted();
                let stored = spec::of(&state, &wanted.spec, &wanted.disks);
                match_existing(&mut spec, &stored)?;
                let spec = vm::update::apply(&update, spec, &stored)?;
                if !request.detach_disks {
                    consent::keep_disks(name.as_str(), &stored.disks, &spec.disks)?;
                }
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
        let mut target = NewVm {
            name: name.clone(),
            spec,
            disks,
            desired: desired(request.start),
        };
        principal.may_use(&state, &definition_of(existing, &target))?;
        if existing.is_none() {
            self.admin.await_names(&target.disks).await;
        }
        let state = match existing {
            Some(vm) => {
                let asked = (&target.spec, target.disks.as_slice());
                self.admin.state_for_redefinition((&state, vm), asked).await
            }
            None => state.clone(),
        };
        let mut changes_definition = true;
        if let Some(vm) = existing {
            self.admin
                .adapt_to_monitor((&state, vm), &mut target.spec, &target.disks)
                .await?;
            let next = LogIndex(state.applied.0 + 1);
            let after = state.redefinition(next, vm.id, &name, (&target.spec, &target.disks));
            let after = after.map_err(|why| redefinition_rejected(&state, &why))?;
            changes_definition = after.wanted() != vm.wanted();
            if after.hotplug.added != vm.hotplug.added {
                let command = definition_of(existing, &target);
                self.admin.admit_definition(&change, &command).await?;
            }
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
        let applied = if state.level >= OPERATIONS {
            self.start(&change, task).await.map(Some)
        } else {
            self.apply_in_steps(&change, task).await.map(|()| None)
        };
        // The log reports a lost race as an invalid specification.
        reply.operation = applied.map_err(|refusal| {
            let state = self.admin.state();
            let vm = existing.and_then(|vm| state.vms.get(&vm.id));
            vm.filter(|_| refusal.code() == Code::InvalidArgument)
                .and_then(|vm| vm::revision::check(vm, request.defined).err())
                .unwrap_or(refusal)
        })?;
        let latest = self.admin.state();
        let created = latest.vm_named(&name).filter(|vm| principal.sees(vm));
        reply.after = match existing.or(created).map(|vm| vm.id) {
            Some(vm) => self.admin.prepared_reply(vm).await?.vm,
            None => None,
        };
        Ok(reply)
    }

    /// Makes the checks of `VmCreate` that the log does not repeat: the format level and admission control.
    pub(super) async fn check_creation(
        &self,
        change: &ChangeRequest<'_>,
        state: &ClusterState,
        target: &NewVm,
    ) -> Result<(), Status> {
        let command = definition_of(None, target);
        state
            .may_write(&command)
            .map_err(|why| rejected(state, &why))?;
        match target.desired {
            Desired::Running => self.admin.admit(change, &[command]).await,
            Desired::Stopped => Ok(()),
        }
    }

    async fn view_of(&self, vm: Option<&Vm>) -> Result<Option<VmView>, Status> {
        match vm {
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

/// The command that creates the VM, or redefines the existing one.
fn definition_of(existing: Option<&Vm>, target: &NewVm) -> Command {
    let NewVm {
        name,
        spec,
        disks,
        desired,
    } = target.clone();
    match existing {
        Some(vm) => Command::DefineVm {
            vm: vm.id,
            expects: vm.defined,
            name,
            spec,
            disks,
        },
        None => Command::CreateVm {
            name,
            spec,
            disks,
            desired,
        },
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::NicSpec;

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

    #[test]
    fn omitting_a_middle_disk_never_detaches_another() {
        let disk =
            |path: &str, slot: Option<u32>, serial: Option<&str>, size_bytes: u64| DiskSpec {
                path: path.into(),
                slot,
                serial: serial.map(str::to_owned),
                size_bytes,
                ..DiskSpec::default()
            };
        let known = [
            disk("boot", Some(0), None, 1),
            disk("logs", Some(1), Some("LOGS"), 2),
            disk("data", Some(2), Some("DATA"), 3),
        ];
        for (slot, serial, size, expected) in [
            (Some(2), Some("DATA"), 3, Some(vec![(1, 2), (0, 0)])),
            (Some(1), Some("DATA"), 3, Some(vec![(1, 2), (0, 0)])),
            (Some(2), None, 3, Some(vec![(1, 2), (0, 0)])),
            (None, None, 2, Some(vec![(0, 0), (1, 1)])),
            (None, None, 3, None),
            (Some(3), Some("NEW"), 2, None),
        ] {
            let written = [disk("", None, None, 1), disk("", slot, serial, size)];
            assert_eq!(match_disks(&written, &known).ok(), expected, "{written:?}");
        }
    }

    #[test]
    fn disks_in_another_order_are_not_exchanged() {
        let disks = |path: &str, sizes: [u64; 3]| {
            sizes.map(|size_bytes| DiskSpec {
                path: path.into(),
                size_bytes,
                ..DiskSpec::default()
            })
        };
        let known = disks("known", [1, 10, 100]);
        for (sizes, is_clear) in [([1, 100, 10], false), ([1, 100, 200], true)] {
            assert_eq!(match_disks(&disks("", sizes), &known).is_ok(), is_clear);
        }
    }

    #[test]
    fn omitting_a_middle_nic_keeps_the_other_addresses() {
        let spec = |bridges: &str, mac: &str, nic_slots: Vec<u32>| {
            let nic = |bridge: char| NicSpec {
                bridge: bridge.to_string(),
                mac: mac.into(),
                ..NicSpec::default()
            };
            VmSpec {
                nics: bridges.chars().map(nic).collect(),
                nic_slots,
                ..VmSpec::default()
            }
        };
        let existing = spec("abc", "52:54:00:00:00:01", vec![]);
        for written in [spec("ac", "", vec![]), spec("ax", "", vec![0, 2])] {
            assert_eq!(match_nics(&written, &existing), [(0, 0), (1, 2)]);
        }
    }
}
