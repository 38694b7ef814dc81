//! Assigns the guest-visible addresses of disks and NICs. An address depends only on the bus and slot, so adding or
//! removing a device moves no other.

use cluster_model::replicated::limits::{CDROMS, DISKS_MAX};
use cluster_model::replicated::state::{Bus, HardwareRevision, San};

const FIRST_NIC: usize = 0x08;
const FIRST_VIRTIO: usize = 0x10;
/// Disks on the chipset's own AHCI, whose last two ports belong to the CD drives.
const SATA_ON_BOARD: usize = 4;
const AHCI_PORTS: usize = 6;

pub(super) const SCSI: &str = "virtio-scsi-pci,id=scsi,addr=0x6";
/// Holds the virtio disks that do not fit on the root bus.
pub(super) const BRIDGE: &str = "pci-bridge,id=disks,chassis_nr=1,shpc=off,addr=0x1a";

/// The bridges of revision 4, for virtio disks and for NICs. Unlike the root bus they support ACPI hot-plugging. OVMF reserves
/// address space for their empty slots only if they have an SHPC controller, which takes slot 0.
pub(super) const HOTPLUG_BRIDGES: [&str; 2] = [
    "pci-bridge,id=disks,chassis_nr=1,shpc=on,addr=0x10,io-reserve=4k,mem-reserve=2M,pref64-reserve=2M",
    "pci-bridge,id=nics,chassis_nr=2,shpc=on,addr=0x11,io-reserve=4k,mem-reserve=4M,pref64-reserve=2M",
];

pub(super) fn nic(revision: HardwareRevision, slot: usize) -> String {
    if revision >= HardwareRevision::V4 {
        format!("bus=nics,addr={:#x}", slot + 1)
    } else {
        format!("addr={:#x}", FIRST_NIC + slot)
    }
}

/// Returns the device for a disk, and the controller that it needs, if that is not built in.
pub(super) fn disk(revision: HardwareRevision, bus: Bus, slot: usize) -> (String, Option<String>) {
    match bus {
        Bus::Virtio if revision >= HardwareRevision::V4 => {
            let address = match slot + 1 {
                address @ ..=0x1f => format!("bus=disks,addr={address:#x}"),
                _ => "bus=nics,addr=0x1e".into(),
            };
            (format!("virtio-blk-pci,{address}"), None)
        }
        Bus::Virtio | Bus::Nvram => match slot.checked_sub(DISKS_MAX) {
            None => (
                format!("virtio-blk-pci,addr={:#x}", FIRST_VIRTIO + slot),
                None,
            ),
            Some(address) => (
                format!("virtio-blk-pci,bus=disks,addr={address:#x}"),
                Some(BRIDGE.into()),
            ),
        },
        Bus::Scsi => {
            let id = if slot < DISKS_MAX {
                slot
            } else {
                slot + CDROMS
            };
            (
                format!("scsi-hd,bus=scsi.0,scsi-id={id}"),
                Some(SCSI.into()),
            )
        }
        Bus::Sata => {
            let Some(port) = slot.checked_sub(SATA_ON_BOARD) else {
                return (format!("ide-hd,bus=ide.{slot}"), None);
            };
            let (id, address) = match port / AHCI_PORTS {
                0 => ("sata".to_owned(), 0x19),
                number => (format!("sata{number}"), 0x1a + number),
            };
            (
                format!("ide-hd,bus={id}.{}", port % AHCI_PORTS),
                Some(format!("ich9-ahci,id={id},addr={address:#x}")),
            )
        }
    }
}

/// The SCSI target of one path to a pass-through LUN, which is also its place in the boot order.
pub(super) fn lun(number: usize, path: usize) -> usize {
    /// Above the targets and boot indexes of all disks and CD drives.
    const FIRST: usize = 64;
    FIRST + path * San::LUNS_MAX + number
}

pub(super) fn cdrom(number: usize, on_scsi: bool) -> String {
    if on_scsi {
        format!("scsi-cd,bus=scsi.0,scsi-id={}", DISKS_MAX + number)
    } else {
        format!("ide-cd,bus=ide.{}", SATA_ON_BOARD + number)
    }
}

/// The cloud-init disk follows all other virtio disks, because guests name disks in address order.
pub(super) fn seed(revision: HardwareRevision, has_bridge: bool) -> &'static str {
    if revision >= HardwareRevision::V4 {
        "bus=nics,addr=0x1f"
    } else if has_bridge {
        "bus=disks,addr=0x1f"
    } else {
        "addr=0x18"
    }
}
