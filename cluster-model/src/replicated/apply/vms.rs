//! Applies the commands that create, change and delete VMs, and that set their desired state.

use std::collections::BTreeSet;

use super::specs::{bad, check_policy};
use super::{Applied, Entry, name_taken};
use crate::feature_levels::{CREATION_TIMES, PREPARED_DISKS, SAFE_DEFAULTS};
use crate::ids::{LogIndex, Name, NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::team_shares::{Table, VMS_MAX};
use crate::replicated::state::{
    ClusterState, Definition, Desired, DiskSpec, LEFTOVERS_MAX, Ownership, OwnershipCause, Vm,
    VmChange, VmSpec,
};
use crate::safeguards::Safeguard;
use crate::text::text;

/// The treatment of a deleted VM's disks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    Keep,
    /// They go to the trash if the cluster has one, and are deleted otherwise.
    Trash,
    Delete,
}

impl Vm {
    /// The record of a new VM, which is numbered by the entry that creates it.
    pub(super) fn created(
        id: VmId,
        name: &Name,
        definition: Definition,
        desired: Desired,
        token: Token,
    ) -> Vm {
        Vm {
            id,
            name: name.clone(),
            spec: definition.spec,
            disks: definition.disks,
            desired,
            ownership: Ownership {
                owner: None,
                token,
                since: LogIndex(id.0),
                cause: OwnershipCause::Created,
                settle: false,
                activated: false,
                image: token,
            },
            crashes: Vec::new(),
            held: None,
            unfenced: None,
            moved_at_ms: 0,
            created_at_ms: 0,
            home: None,
            failed_on: BTreeSet::new(),
            stop_forced: false,
            exported: false,
            export: None,
            generation: None,
            hotplug: Default::default(),
            reboots: 0,
            leaves: false,
            cpu: Default::default(),
            unheard: None,
            stale: None,
            remainder: None,
            left_behind: Vec::new(),
            snapshots: Vec::new(),
            reverts_to: None,
            revert_begun: false,
            resumes_from: None,
            retained_events: Vec::new(),
            pending: None,
            started: Default::default(),
            defined: Default::default(),
            wishes: Default::default(),
            qemu_cpu: None,
            replaced_qemu: None,
            qemu_cpu_extras: Default::default(),
            stop_timeout_s: None,
            shutdown_timed_out: false,
            acquired: None,
            lost_host_is_off: false,
            preparation: Default::default(),
            wwpn_set: Default::default(),
            copy_of: None,
            replica: None,
        }
    }

    /// Rejects the deletion of a protected VM.
    pub fn check_unprotected(&self) -> Result<(), Rejection> {
        if self.spec.protected {
            bad(text!(FieldVm), text!(VmProtected, vm = self.name))
        } else {
            Ok(())
        }
    }
}

impl ClusterState {
    /// Requests that the VM run, and clears its failure history and any hold that is not for a fence.
    pub(super) fn request_run(&mut self, vm: VmId, on: Option<NodeId>) -> Result<(), Rejection> {
        let stays_held = self.level >= SAFE_DEFAULTS && self.awaits_fence(self.vm(vm)?);
        let known = self.vm_mut(vm)?;
        known.desired = Desired::Running;
        known.stop_forced = false;
        known.home = on.or(known.home);
        if !stays_held {
            (known.held, known.unfenced) = (None, None);
        }
        known.crashes.clear();
        known.failed_on.clear();
        Ok(())
    }

    pub(super) fn create_vm(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        asked: (&VmSpec, &[DiskSpec]),
        desired: Desired,
    ) -> Applied {
        if self.vm_named(name).is_some() {
            return Err(name_taken(text!(NounVm), name));
        }
        self.check_team_share(entry, Table::Vms)?;
        if self.vms.len() >= VMS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitVms).into(),
                max: VMS_MAX as u64,
            });
        }
        let id = VmId(entry.index.0);
        let Definition { spec, mut disks } = self.definition(entry.index, (id, name), asked)?;
        let token = self.take_token()?;
        self.take_kept_files(&disks);
        for disk in disks.iter_mut().filter(|disk| !disk.made) {
            disk.since = token;
        }
        let (count, settle) = (disks.len(), disks.iter().any(|disk| disk.made));
        let definition = Definition {
            spec: spec.clone(),
            disks,
        };
        let mut vm = Vm::created(id, name, definition, desired, token);
        // The server may still hold unstable writes from a kept file's last owner.
        vm.ownership.settle = settle;
        if self.level >= CREATION_TIMES {
            vm.created_at_ms = entry.at_ms;
        }
        self.vms.insert(id, vm);
        self.rejoin_rules(id);
        self.record_request(id, desired, true);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(id)],
            "vm.created",
            text!(
                VmCreated,
                name,
                vcpus = counted(spec.vcpus as usize, "vCPU"),
                memory_mib = spec.memory_mib,
                disks = counted(count, "disk")
            ),
            None,
        );
        Ok(Outcome::Vm(id))
    }

    pub(super) fn change_vm(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        change: &VmChange,
    ) -> Applied {
        let known = self.vm(vm)?;
        if let Some(owner) = known.ownership.owner
            && change.requires_restart()
        {
            return Err(Rejection::Owned { vm, owner });
        }
        let (name, spec) = (known.name.clone(), change.of(&known.spec));
        limits::check_spec(&spec, known.disks.iter().map(|disk| disk.size_bytes))?;
        check_policy(&spec)?;
        if change.accept_disks {
            // A host that is back or was removed cannot be confirmed off.
            let replaces_confirmation =
                self.level >= PREPARED_DISKS && self.unconfirmed_host(known).is_none();
            let stays_held = self.level >= SAFE_DEFAULTS && !replaces_confirmation;
            let known = self.vm_mut(vm)?;
            if replaces_confirmation {
                known.unfenced = None;
                known.lost_host_is_off = known.ownership.owner.is_none();
            }
            if known.unheard.take().is_some() && !stays_held {
                known.held = None;
            }
            known.accept_disk_list();
            known.revert_begun &= known.ownership.owner.is_some();
        }
        if spec != self.vm(vm)?.spec || change.accept_disks {
            let known = self.vm_mut(vm)?;
            known.spec = spec;
            if let Some(pending) = &mut known.pending {
                pending.spec = change.of(&pending.spec);
            }
            self.note(
                entry,
                Severity::Info,
                vec![Object::Vm(vm)],
                "vm.changed",
                text!(VmChanged, name, changes = change.in_words()),
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn delete_vm(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        disposal: Disposal,
    ) -> Applied {
        let known = self.vm(vm)?;
        known.check_unprotected()?;
        if let Some(owner) = known.ownership.owner
            && entry.safeguards.hold(Safeguard::OwnedStay)
        {
            return Err(Rejection::Owned { vm, owner });
        }
        if let Some(why) = self.keeps_its_luns(known) {
            return bad(text!(FieldVm), why);
        }
        // Kept disks outlast the snapshot that would make them consistent.
        if disposal == Disposal::Keep && self.level >= SAFE_DEFAULTS && known.stale.is_none() {
            known.check_not_partly_reverted()?;
        }
        let name = known.name.clone();
        if disposal != Disposal::Delete {
            self.check_team_share(entry, Table::Leftovers)?;
        }
        let files = known.disks.len() * (1 + known.snapshots.len());
        if self.leftovers.len() + files > LEFTOVERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitLeftovers).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        let keep_disks = disposal == Disposal::Keep || known.has_unverified_files();
        // Without the record, only a file's removal or the fence of the trash ends a former owner's storage lease.
        let is_fenced_anyway = |volume: &crate::Volume| match disposal {
            Disposal::Trash => volume.fence.stores_tokens() && !self.is_shared(volume.id),
            Disposal::Delete | Disposal::Keep => !volume.is_device(),
        };
        let mut volumes = (known.disks.iter()).filter_map(|disk| self.volumes.get(&disk.volume));
        if let Some(node) = self.former_node(known)
            && (keep_disks || !volumes.any(is_fenced_anyway))
        {
            let node = self.node_label(node);
            return bad(text!(FieldVm), text!(FormerOwnerMayRun, name, node));
        }
        let volumes = known.disks.iter().map(|disk| &disk.volume);
        let devices =
            volumes.filter_map(|volume| self.volumes.get(volume).filter(|it| it.is_device()));
        let devices: String = devices
            .map(|device| text!(DeviceKeepsContent, device = device.name))
            .collect();
        let mut is_trashed = false;
        if let Some(gone) = self.forget_vm(vm) {
            self.leave_disks(entry, &gone, keep_disks);
            is_trashed = disposal != Disposal::Delete && self.trash_disks_of(entry, &gone);
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.deleted",
            match keep_disks {
                true => text!(VmDeletedKeepingDisks, name, devices),
                false if is_trashed => text!(VmDeletedToTrash, name, devices),
                false => text!(VmDeleted, name, devices),
            },
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Removes a VM's record and what refers to it. Its files are the caller's concern.
    pub(super) fn forget_vm(&mut self, vm: VmId) -> Option<Vm> {
        self.leave_rules(vm);
        self.follow_in_schedules(vm);
        self.scheduling.requested.remove(&vm);
        self.scheduling.stopped_by.remove(&vm);
        self.scheduling.former_owners.remove(&vm);
        self.remotes.origins.remove(&vm);
        self.remotes.unconfirmed.remove(&vm);
        self.vms.remove(&vm)
    }

    pub(super) fn set_desired(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        desired: Desired,
        forced: bool,
        on: Option<NodeId>,
    ) -> Applied {
        if let Some(node) = on {
            self.node(node)?;
        }
        if self.vm(vm)?.exported && desired == Desired::Running {
            return Err(Rejection::Exported { vm });
        }
        self.apply_pending(entry, vm);
        let known = self.vm_mut(vm)?;
        let name = known.name.clone();
        let forced = forced && desired == Desired::Stopped;
        let changed = known.desired != desired || (forced && !known.stop_forced);
        if changed && desired == Desired::Stopped {
            known.stop_timeout_s = None;
        }
        known.desired = desired;
        // A later, gentler request does not take back a forced one that is under way.
        known.stop_forced = desired == Desired::Stopped && (forced || known.stop_forced);
        if desired == Desired::Running {
            self.request_run(vm, on)?;
        } else if known.ownership.owner.is_none() {
            known.is_released();
        }
        self.record_request(vm, desired, changed);
        if desired == Desired::Stopped
            && let Some(migration) = self.open_migration(vm).map(|migration| migration.id)
        {
            self.end_migration_aborted(entry, migration, text!(VmBeingStopped));
        }
        if changed {
            let (kind, words) = match desired {
                Desired::Running => ("vm.start-asked", text!(AskedToStart)),
                Desired::Stopped if forced => ("vm.stop-forced", text!(AskedToForceStop)),
                Desired::Stopped => ("vm.stop-asked", text!(AskedToStop)),
            };
            self.note(
                entry,
                Severity::Info,
                vec![Object::Vm(vm)],
                kind,
                text!(PowerRequested, name, words),
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn stop_vm(&mut self, entry: &mut Entry<'_>, vm: VmId, timeout_s: u32) -> Applied {
        limits::within("timeout_s", timeout_s, &limits::STOP_TIMEOUT_S, "seconds")?;
        self.set_desired(entry, vm, Desired::Stopped, false, None)?;
        let known = self.vm_mut(vm)?;
        known.stop_timeout_s = known.ownership.owner.map(|_| timeout_s);
        Ok(Outcome::Nothing)
    }
}
