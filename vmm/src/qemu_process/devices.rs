//! Builds the `-device` options of disks and NICs, for the command line and for hot-plugging.

use cluster_model::replicated::limits::{CDROMS, NICS_MAX};
use cluster_model::replicated::state::{Bus, Device, HardwareRevision, NicModel, QemuConfig};
use cluster_model::replicated::state::{Firmware, NetworkBoot};
use proto::machine_file::{MachineDisk, MachineFile, MachineNic};

use super::compute::ComputeLayout;
use super::slots;
use crate::tap::TapMode;

/// Queues of a virtio device, and I/O threads. QEMU's default is one per vCPU, which takes 16,000 descriptors in the largest VM.
const QUEUES_MAX: u32 = 4;

/// The size of a cylinder with 16 heads and 63 sectors per track.
const CYLINDER_BYTES: u64 = 16 * 63 * 512;
const CYLINDERS_MAX: u64 = 16_383;

/// The size of a NIC's boot ROM. The ROM migrates with the VM, so its size must not depend on the host's build of iPXE.
const ROM_BYTES: u32 = 512 << 10;
/// Above the boot indexes of all disks, CD drives and LUNs.
const LAST_BOOT_INDEX: usize = 1_000;

/// A pluggable device's ID in QEMU.
pub(crate) fn device_id(device: Device) -> String {
    match device {
        Device::Disk(slot) => format!("hd{slot}"),
        Device::Nic(slot) => format!("nic{slot}"),
    }
}

/// The properties of a VM that its devices depend on.
#[derive(Clone, Debug)]
pub(crate) struct DeviceModels {
    revision: HardwareRevision,
    machine_type: String,
    queues: u32,
    kvm: bool,
    network_boot: NetworkBoot,
    is_uefi: bool,
    /// The number of I/O threads.
    pub io_threads: usize,
}

impl DeviceModels {
    pub fn of(file: &MachineFile, pc: &QemuConfig) -> DeviceModels {
        let queues = ComputeLayout::of(file).boot_vcpus.min(QUEUES_MAX);
        DeviceModels {
            revision: pc.hardware_revision,
            machine_type: pc.machine_type.clone().unwrap_or_default(),
            queues,
            kvm: file.qemu.as_ref().is_some_and(|qemu| qemu.kvm),
            network_boot: pc.network_boot,
            is_uefi: pc.firmware != Firmware::Bios,
            io_threads: if pc.hardware_revision >= HardwareRevision::V3 {
                (queues as usize).min(file.disks.len().max(1))
            } else {
                0
            },
        }
    }

    pub(crate) fn can_use_vhost(&self, nic: &MachineNic) -> bool {
        let has_tap = proto::nat::socket(&nic.bridge).is_none();
        self.kvm
            && has_tap
            && self.revision >= HardwareRevision::V3
            && nic.model == NicModel::Virtio
    }

    /// The boot index of the disk or CD drive that has this place among them.
    pub(crate) fn boot_index(&self, place: usize) -> usize {
        match self.network_boot {
            NetworkBoot::First => NICS_MAX + place,
            NetworkBoot::Off | NetworkBoot::Last => place,
        }
    }

    /// The options for a NIC's boot ROM and its place in the boot order.
    fn nic_boot(&self, slot: usize, model: NicModel) -> String {
        let index = match self.network_boot {
            NetworkBoot::Off => return "romfile=".into(),
            NetworkBoot::First => slot,
            NetworkBoot::Last => LAST_BOOT_INDEX + slot,
        };
        // OVMF has its own virtio driver, which Secure Boot accepts.
        if self.is_uefi && model == NicModel::Virtio {
            format!("romfile=,bootindex={index}")
        } else {
            format!("romsize={ROM_BYTES},bootindex={index}")
        }
    }

    pub fn is_pluggable(&self) -> bool {
        self.revision >= HardwareRevision::V4
    }

    /// The option that sets the number of queues through `property`.
    pub fn queues(&self, property: &str) -> String {
        match self.revision {
            HardwareRevision::V1 => String::new(),
            _ => format!(",{property}={}", self.queues),
        }
    }

    pub fn io_thread(&self, slot: usize) -> String {
        let thread = slot.checked_rem(self.io_threads);
        thread.map_or(String::new(), |thread| format!(",iothread=io{thread}"))
    }

    /// The options of disk number `number` that must be the same on every node. Those of a pluggable disk depend only on its slot.
    pub fn disk(&self, number: usize, disk: &MachineDisk) -> String {
        let slot = disk.slot.map_or(number, usize::from);
        let (mut kind, _) = slots::disk(self.revision, disk.bus, slot);
        if disk.bus == Bus::Virtio {
            kind += &self.queues("num-queues");
        }
        let names = if self.is_pluggable() {
            format!("id={}", device_id(Device::Disk(slot as u8)))
        } else {
            let index = self.boot_index(CDROMS + number);
            format!("drive=disk{number},bootindex={index}")
        };
        let serial = match (&disk.serial, disk.bus) {
            (None, _) => format!("disk-{slot}"),
            // QEMU derives the SCSI device ID from the serial number only up to 20 characters.
            (Some(serial), Bus::Scsi) => format!("{serial},device_id={serial}"),
            (Some(serial), _) => serial.clone(),
        };
        // Requests wait instead of failing, and QEMU must never pause or resume the guest on its own.
        format!("{kind},{names},serial={serial},werror=report,rerror=report,heads=16,secs=63")
    }

    /// The remaining options of a disk whose block node is `node`.
    pub fn disk_backend(&self, node: &str, disk: &MachineDisk) -> String {
        // With a geometry, QEMU does not probe a disk that it may not read yet. The cylinders change when the disk grows.
        let cylinders = (disk.size_bytes / CYLINDER_BYTES).clamp(1, CYLINDERS_MAX);
        let mut options = format!(",cyls={cylinders}");
        if self.is_pluggable() {
            options += &format!(",drive={node}");
        }
        if disk.bus == Bus::Virtio {
            options += &self.io_thread(disk.slot.map_or(0, usize::from));
        }
        options
    }

    /// Like [`DeviceModels::disk`], for a NIC.
    pub fn nic(&self, number: usize, nic: &MachineNic) -> String {
        let slot = nic.slot.map_or(number, usize::from);
        let kind = match nic.model {
            NicModel::Virtio => "virtio-net-pci",
            NicModel::E1000e => "e1000e",
        };
        let name = if self.is_pluggable() {
            format!("id={}", device_id(Device::Nic(slot as u8)))
        } else {
            format!("netdev=net{number}")
        };
        let mtu = nic.mtu.map(|mtu| format!(",host_mtu={mtu}"));
        format!(
            "{kind},{name},mac={},{},{}{}{}",
            nic.mac,
            slots::nic(self.revision, slot),
            self.nic_boot(slot, nic.model),
            mtu.unwrap_or_default(),
            self.nic_features(nic)
        )
    }

    fn tap_mode(&self, nic: &MachineNic) -> TapMode {
        if self.revision < HardwareRevision::V3 {
            return TapMode::PLAIN;
        }
        TapMode {
            offloads: true,
            queues: match nic.model {
                NicModel::Virtio => self.queues,
                NicModel::E1000e => 1,
            },
        }
    }

    /// Enables multiqueue, and disables the features that depend on the host's kernel, so that the VM can migrate to any node.
    pub fn nic_features(&self, nic: &MachineNic) -> String {
        let mode = self.tap_mode(nic);
        if !mode.offloads || nic.model != NicModel::Virtio {
            return String::new();
        }
        let mut features = String::new();
        if mode.queues > 1 {
            features += &format!(",mq=on,vectors={}", 2 * mode.queues + 2);
        }
        // An older QEMU lacks these properties, and its machine types have the features off.
        let (upstream, enterprise) = machine_version(&self.machine_type);
        if upstream >= (7, 2) || enterprise >= (9, 2) {
            features += ",queue_reset=off";
        }
        if upstream >= (8, 1) || enterprise >= (9, 4) {
            features += ",host_uso=off,guest_uso4=off,guest_uso6=off";
        }
        // Older revisions keep these on, because their running guests may have negotiated them.
        if self.revision >= HardwareRevision::V5 && (upstream >= (10, 2) || enterprise >= (10, 4)) {
            features +=
                ",host_tunnel=off,host_tunnel_csum=off,guest_tunnel=off,guest_tunnel_csum=off";
        }
        features
    }
}

/// Returns the mode for a NIC's tap. The guest can observe both of its properties.
pub(crate) fn tap_mode(file: &MachineFile, nic: &MachineNic) -> TapMode {
    let models = file.boot.pc().map(|pc| DeviceModels::of(file, pc));
    models.map_or(TapMode::PLAIN, |models| models.tap_mode(nic))
}

/// The version in a machine type such as `pc-q35-8.2`, and in one such as `pc-q35-rhel9.4.0`. The other is (0, 0).
fn machine_version(machine_type: &str) -> ((u32, u32), (u32, u32)) {
    let parse = |version: &str| {
        let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    };
    let version = machine_type.rsplit('-').next().unwrap_or_default();
    match version.strip_prefix("rhel") {
        Some(version) => ((0, 0), parse(version)),
        None => (parse(version), (0, 0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_5_disables_tunnel_offloads_where_qemu_has_them() {
        let nic = serde_json::from_str(r#"{"tap": "", "bridge": "", "mac": ""}"#).unwrap();
        for (revision, machine_type, disabled) in [
            (HardwareRevision::V4, "pc-q35-10.2", 0),
            (HardwareRevision::V5, "pc-q35-10.1", 0),
            (HardwareRevision::V5, "pc-q35-rhel10.2.0", 0),
            (HardwareRevision::V5, "pc-q35-10.2", 4),
        ] {
            let models = DeviceModels {
                revision,
                machine_type: machine_type.into(),
                queues: 1,
                kvm: true,
                network_boot: NetworkBoot::Off,
                is_uefi: false,
                io_threads: 1,
            };
            let features = models.nic_features(&nic);
            assert_eq!(features.matches("_tunnel").count(), disabled, "{features}");
        }
    }
}
