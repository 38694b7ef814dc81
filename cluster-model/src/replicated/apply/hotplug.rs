//! Applies the steps of hot-plugging; see [`crate::node::hotplug`].

#[cfg(test)]
mod tests;

use super::specs::bad;
use super::{Applied, Entry, REASON_BYTES_MAX, clip};
use crate::ids::{LogIndex, Token, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    Bus, ClusterState, Definition, Device, Disk, DiskSpec, HotplugStep, LEFTOVERS_MAX,
    OwnershipCause, Vm, VmSpec,
};
use crate::text::text;

/// Inserts `new` after the last of the items that precede it in `wanted`, and not before `first`.
fn insert_in_order<T>(
    items: &mut Vec<T>,
    (new, first): (T, usize),
    wanted: &[T],
    is_same: impl Fn(&T, &T) -> bool,
) {
    let earlier = wanted.iter().take_while(|it| !is_same(it, &new));
    let places = earlier.filter_map(|it| items.iter().position(|item| is_same(item, it)));
    let at = places.max().map_or(0, |place| place + 1);
    items.insert(at.max(first).min(items.len()), new);
}

impl Vm {
    /// Keeps `wanted` pending, unless the VM now matches it.
    fn keep_pending(&mut self, wanted: Definition) {
        let differs = wanted.spec != self.spec || wanted.disks != self.disks;
        self.pending = differs.then(|| Box::new(wanted));
    }

    /// Takes a device out of the record, and returns it if it is a disk.
    fn remove_device(&mut self, device: Device) -> Vec<Disk> {
        let wanted = self.wanted();
        self.spec.nics.retain(|nic| nic.device() != Some(device));
        let is_removed = |disk: &mut Disk| disk.device() == Some(device);
        let former_disks = self.disks.clone();
        let removed = self.disks.extract_if(.., is_removed).collect();
        self.renumber_snapshots(&former_disks);
        self.keep_pending(wanted);
        removed
    }

    fn device_label(&self, device: Device) -> String {
        let disk = self.disks.iter().find(|it| it.device() == Some(device));
        let nic = self.spec.nics.iter().find(|it| it.device() == Some(device));
        let label = disk.map(|disk| text!(DiskLabel, path = disk.path));
        let label = label.or(nic.map(|nic| text!(NicLabel, mac = nic.mac)));
        label.unwrap_or_else(|| device.to_string())
    }

    /// Refuses what cannot be done while it is unknown whether the monitor has a device.
    pub(super) fn check_not_attaching(&self) -> Result<(), Rejection> {
        match self.hotplug.attaching {
            None => Ok(()),
            Some((device, _)) => bad(
                "vm",
                text!(
                    DeviceBeingAdded,
                    device = self.device_label(device),
                    vm = self.name
                ),
            ),
        }
    }
}

impl ClusterState {
    /// Orders a request's disks so that those that wait for the next start follow those that are hot-plugged, whose
    /// numbers would otherwise change then. The first disk and all slots stay as requested.
    pub fn in_hotplug_order(
        &self,
        vm: &Vm,
        spec: &VmSpec,
        mut disks: Vec<DiskSpec>,
    ) -> Vec<DiskSpec> {
        let next = LogIndex(self.applied.0 + 1);
        let Ok(changed) = self.redefinition(next, vm.id, &vm.name, (spec, &disks)) else {
            return disks;
        };
        let plugged = self.device_changes(&changed).new_disks;
        if plugged.is_empty() {
            return disks;
        }
        // The definition has the NVRAM last.
        disks.sort_by_key(|disk| disk.bus == Bus::Nvram);
        let mut pairs: Vec<_> = disks.into_iter().zip(changed.wanted().disks).collect();
        pairs[1..].sort_by_key(|(_, disk)| {
            disk.bus == Bus::Nvram || vm.disks.iter().chain(&plugged).all(|it| it.id != disk.id)
        });
        let with_slot = |(asked, disk): (DiskSpec, Disk)| DiskSpec {
            slot: disk.slot,
            ..asked
        };
        pairs.into_iter().map(with_slot).collect()
    }

    pub(super) fn hotplug(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, token): (VmId, Token),
        step: &HotplugStep,
    ) -> Applied {
        self.under(vm, token)?;
        if self.active_migration(vm).is_some() {
            // The destination was built with the devices that the VM had at the start.
            return bad("vm", text!(VmIsMigrating));
        }
        match step {
            HotplugStep::Prepare => self.prepare_hotplug(entry, vm)?,
            HotplugStep::Attach { device, defined } => self.attach(entry, vm, *device, *defined)?,
            HotplugStep::Attached => {
                let known = self.vm_mut(vm)?;
                if let Some((device, _)) = known.hotplug.attaching.take() {
                    let detail = text!(
                        DeviceChanged,
                        vm = known.name,
                        device = known.device_label(device)
                    );
                    self.note_device(entry, vm, (Severity::Info, "vm.device-added"), detail);
                }
            }
            HotplugStep::Failed { why } => {
                let (known, why) = (self.vm_mut(vm)?, clip(why.clone(), REASON_BYTES_MAX));
                if let Some((device, _)) = known.hotplug.attaching.take() {
                    known.remove_device(device);
                }
                let detail = text!(HotplugFailed, vm = known.name, why);
                known.hotplug.failure = Some(why);
                self.note_device(entry, vm, (Severity::Warn, "vm.change-waits"), detail);
            }
            HotplugStep::Detach { device } => self.detach(entry, vm, *device)?,
        }
        Ok(Outcome::Nothing)
    }

    fn note_device(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        (severity, kind): (Severity, &str),
        detail: String,
    ) {
        self.note(entry, severity, vec![Object::Vm(vm)], kind, detail, None);
    }

    fn prepare_hotplug(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        if !self.snapshots_allow(known, &known.wanted().disks) {
            return bad("vm", text!(VmHasSnapshots));
        }
        if self.device_changes(known).needs_newer_token(known) {
            let (owner, settle) = (known.ownership.owner, known.ownership.settle);
            self.change_owner(entry, vm, owner, OwnershipCause::Rekey, settle)?;
        }
        self.vm_mut(vm)?.delete_trackers();
        Ok(())
    }

    fn attach(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        device: Device,
        defined: LogIndex,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        known.check_not_attaching()?;
        let changes = self.device_changes(known);
        let disk = changes.new_disk(device).cloned();
        if known.defined != defined
            || changes.next_addition(known) != Some(device)
            || (disk.is_some() && !known.snapshots_are_settled())
        {
            return bad("vm", text!(CannotAttach, device));
        }
        if disk.as_ref().is_some_and(|disk| disk.made) {
            // An existing file must be claimed, and a token is claimed only once.
            let owner = known.ownership.owner;
            self.change_owner(entry, vm, owner, OwnershipCause::Rekey, true)?;
        }
        let known = self.vm_mut(vm)?;
        let mut wanted = known.wanted();
        if let Some(mut disk) = disk {
            disk.made = true;
            for pending in wanted.disks.iter_mut().filter(|it| it.id == disk.id) {
                pending.made = true;
            }
            let after_boot_disk = known.disks.iter().filter_map(Disk::device).take(1).count();
            let new = (disk, after_boot_disk);
            let former_disks = known.disks.clone();
            insert_in_order(&mut known.disks, new, &wanted.disks, |a, b| a.id == b.id);
            known.renumber_snapshots(&former_disks);
        }
        let mut nics = changes.new_nics.into_iter();
        if let Some(nic) = nics.find(|nic| nic.device() == Some(device)) {
            insert_in_order(&mut known.spec.nics, (nic, 0), &wanted.spec.nics, |a, b| {
                a == b
            });
        }
        known.keep_pending(wanted);
        known.hotplug.attaching = Some((device, entry.index));
        Ok(())
    }

    fn detach(&mut self, entry: &mut Entry<'_>, vm: VmId, device: Device) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        known.check_not_attaching()?;
        let is_disk = matches!(device, Device::Disk(_));
        if !self.device_changes(known).removed.contains(&device)
            || (is_disk
                && (!known.snapshots_are_settled() || self.leftovers.len() >= LEFTOVERS_MAX))
        {
            return bad("vm", text!(CannotDetach, device));
        }
        let detail = text!(
            DeviceChanged,
            vm = known.name,
            device = known.device_label(device)
        );
        let known = self.vm_mut(vm)?;
        let (removed, known) = (known.remove_device(device), known.clone());
        self.keep_disks(entry, &known, &removed);
        self.note_device(entry, vm, (Severity::Info, "vm.device-removed"), detail);
        Ok(())
    }
}
