//! Decides which pending disk and NIC changes apply while a VM runs.
//!
//! ```text
//!  add      create the file ─► Attach: in the record ─► the monitor plugs it in ─► Attached, or Failed: pending again
//!  remove   the monitor asks the guest ─► the guest releases it ─► Detach: out of the record ─► the monitor closes it
//! ```
//!
//! A device enters the record first and leaves it last, so the storage leases cover every disk that the guest can write.
//!
//! A request to the guest cannot be withdrawn, and may never be answered. The device therefore stays in the record,
//! where migrations and backups treat it like any other. If the guest releases a device that must stay, the monitor
//! plugs it in again.

use serde::{Deserialize, Serialize};

use crate::replicated::limits::QEMU_DISKS_MAX;
use crate::replicated::state::{
    Bus, ClusterState, Desired, Device, Disk, HardwareRevision, NicSpec, OnIsolation, Os, Vm,
};

const _: () = assert!(QEMU_DISKS_MAX <= u32::BITS as usize);

/// A set of devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSet {
    disks: u32,
    nics: u32,
}

impl DeviceSet {
    /// Whether the set has `device`.
    pub fn contains(self, device: Device) -> bool {
        let one = DeviceSet::from_iter([device]);
        (self.disks & one.disks) | (self.nics & one.nics) != 0
    }
}

impl FromIterator<Device> for DeviceSet {
    fn from_iter<T: IntoIterator<Item = Device>>(devices: T) -> DeviceSet {
        let bit = |slot: u8| 1_u32.checked_shl(slot.into()).unwrap_or(0);
        let mut set = DeviceSet::default();
        for device in devices {
            match device {
                Device::Disk(slot) => set.disks |= bit(slot),
                Device::Nic(slot) => set.nics |= bit(slot),
            }
        }
        set
    }
}

/// A monitor's report on its devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorDevices {
    /// The devices whose file or tap it has open.
    pub open: DeviceSet,
    /// The open devices that the guest was asked to release.
    pub unplugging: DeviceSet,
    /// The devices among those that the guest does not have. Their writes are on stable storage.
    pub unplugged: DeviceSet,
}

/// The pending changes that can apply to a running VM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceChanges {
    /// The disks to add.
    pub new_disks: Vec<Disk>,
    /// The NICs to add.
    pub new_nics: Vec<NicSpec>,
    /// The devices to remove.
    pub removed: Vec<Device>,
}

impl Vm {
    /// Returns the VM's disks and NICs.
    pub fn devices(&self) -> impl Iterator<Item = Device> {
        let nics = self.spec.nics.iter().filter_map(NicSpec::device);
        self.disks.iter().filter_map(Disk::device).chain(nics)
    }

    /// Whether it runs on virtual hardware that supports hot-plugging.
    pub fn supports_hotplug(&self) -> bool {
        let revision = self.pc().map(|pc| pc.hardware_revision);
        self.ownership.owner.is_some() && revision >= Some(HardwareRevision::V4)
    }
}

impl DeviceChanges {
    /// The first new device whose slot and address are free. A changed NIC waits for the removal of the old one.
    pub(crate) fn next_addition(&self, vm: &Vm) -> Option<Device> {
        let is_unique = |new: &&NicSpec| {
            let mut macs = vm.spec.nics.iter().map(|nic| &nic.mac);
            macs.all(|mac| !mac.eq_ignore_ascii_case(&new.mac))
        };
        let nics = self.new_nics.iter().filter(is_unique);
        let disks = self.new_disks.iter().filter_map(Disk::device);
        let taken: DeviceSet = vm.devices().collect();
        let mut new = nics.filter_map(NicSpec::device).chain(disks);
        new.find(|device| !taken.contains(*device))
    }

    /// The disk that `device` will be.
    pub fn new_disk(&self, device: Device) -> Option<&Disk> {
        let mut disks = self.new_disks.iter();
        disks.find(|disk| disk.device() == Some(device))
    }

    /// Whether [`crate::replicated::state::HotplugStep::Prepare`] must re-key the VM before a file is created.
    pub(crate) fn needs_newer_token(&self, vm: &Vm) -> bool {
        let mut disks = self.new_disks.iter();
        disks.any(|disk| !disk.made && disk.since > vm.ownership.token)
    }
}

impl ClusterState {
    /// Returns the pending changes of `vm` that need no restart.
    pub fn device_changes(&self, vm: &Vm) -> DeviceChanges {
        if vm.pending.is_none() || !vm.supports_hotplug() || vm.desired != Desired::Running {
            return DeviceChanges::default();
        }
        // Saved memory must match the hardware that was recorded when the snapshot was requested.
        if vm.saving().is_some() {
            return DeviceChanges::default();
        }
        let wanted = vm.wanted();
        let is_among = |disk: &Disk, others: &[Disk]| others.iter().any(|it| it.id == disk.id);
        // The SCSI controller exists only in Linux guests and with a SCSI disk, and cannot come or go.
        let keeps_scsi = vm.pc().is_some_and(|pc| pc.os == Os::Linux)
            || (vm.disks.iter()).any(|disk| disk.bus == Bus::Scsi && is_among(disk, &wanted.disks));
        let is_pluggable = |disk: &&Disk| {
            let volume = self.volumes.get(&disk.volume);
            (disk.bus == Bus::Virtio || (disk.bus == Bus::Scsi && keeps_scsi))
                && volume.is_some_and(|volume| !volume.is_device())
                && disk.grows_to.is_none()
                && self.snapshots_allow(vm, &wanted.disks)
        };
        // The guest cannot run without its boot disk.
        let disks = vm.disks.iter().skip(1).filter(is_pluggable);
        let disks = disks.filter(|disk| !is_among(disk, &wanted.disks));
        let nics = vm.spec.nics.iter();
        let nics = nics.filter(|nic| !wanted.spec.nics.contains(nic));
        let removed = disks.filter_map(Disk::device);
        let mut changes = DeviceChanges {
            removed: removed.chain(nics.filter_map(NicSpec::device)).collect(),
            ..DeviceChanges::default()
        };
        if vm.hotplug.failure.is_some() {
            return changes;
        }
        let has_slot = |disk: &&Disk| {
            let is_free = |slot| vm.devices().all(|device| device != slot);
            (disk.device()).is_some_and(|slot| is_free(slot) || changes.removed.contains(&slot))
        };
        let disks = wanted.disks.iter().filter(is_pluggable).filter(has_slot);
        let disks = disks.filter(|disk| !is_among(disk, &vm.disks) && self.can_attach(vm, disk));
        changes.new_disks = disks.cloned().collect();
        changes.new_nics = wanted.spec.nics;
        changes.new_nics.retain(|nic| !vm.spec.nics.contains(nic));
        changes
    }

    fn can_attach(&self, vm: &Vm, disk: &Disk) -> bool {
        let Some((volume, owner)) = self.volumes.get(&disk.volume).zip(vm.ownership.owner) else {
            return false;
        };
        // Copying an image would occupy the VM's only flow, which a thaw may need.
        disk.image.is_none()
            && disk.backing.is_none()
            && volume.reaches(owner)
            && (vm.spec.on_isolation == OnIsolation::Freeze || volume.fence.stores_tokens())
    }
}
