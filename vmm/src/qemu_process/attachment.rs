//! Chooses how QEMU reaches a VM's disks. While vhost-user is a prototype, the VM's name decides.

use proto::machine_file::MachineFile;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attachment {
    Nbd,
    /// The block driver `virtio-blk-vhost-user`, below the usual device.
    VhostDriver,
    /// The device `vhost-user-blk-pci`, which cannot migrate without a dirty log.
    VhostDevice,
}

impl Attachment {
    pub fn of(file: &MachineFile) -> Attachment {
        match file.vm_name.split_once('-') {
            Some(("fast", _)) => Attachment::VhostDriver,
            Some(("direct", _)) => Attachment::VhostDevice,
            _ => Attachment::Nbd,
        }
    }
}
