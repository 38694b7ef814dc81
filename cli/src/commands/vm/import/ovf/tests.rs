//! What is made of a description in each dialect.

use super::*;

const VMWARE: &str = include_str!("vmware.ovf");
const VIRTUALBOX: &str = include_str!("virtualbox.ovf");

fn check(description: &str, expected: &str) {
    let mut found = parse(description).unwrap();
    found.settle(&[("eno1".into(), "lan".into())], None);
    assert_eq!(found.tell(), expected);
}

#[test]
fn a_machine_of_vmware_gets_devices_that_its_guest_has_drivers_for() {
    check(
        VMWARE,
        r"Mail Server
  kept     2 vCPUs, 4 GiB, OS windows-2025
  kept     UEFI, Secure Boot, a TPM, a CD drive, a clock in local time
  kept     disk mail-1.vmdk, sata (no checksum)
  kept     disk 10 GiB (empty), sata
  kept     network vm-network, 00:50:56:aa:01:02, e1000e
  changed  the guest OS windows2019srv_64Guest gets the closest profile: windows-2025
  changed  the interface on VM Network changes from VmxNet3 to e1000e; the guest sees a new device
  changed  mail-1.vmdk moves from VirtualSCSI to sata
  changed  network VM Network maps to the bridge vm-network (--bridge OLD=NEW)
  changed  UEFI variables are not imported: the VM boots from \EFI\BOOT\BOOTX64.EFI
  changed  the TPM state is not imported: have the recovery keys of encrypted disks ready
  dropped  configurations other than small
  dropped  VMCI device
  dropped  OVF properties, which are not passed to the guest",
    );
}

#[test]
fn a_machine_of_virtualbox_is_as_its_own_settings_say() {
    check(
        VIRTUALBOX,
        "box
  kept     1 vCPU, 1 GiB, OS linux
  kept     BIOS
  kept     disk box.vmdk, scsi (no checksum)
  kept     network lan, 08:00:27:ab:cd:ef, virtio
  changed  network eno1 maps to the bridge lan (--bridge OLD=NEW)
  dropped  sound",
    );
}

#[test]
fn what_cannot_become_one_whole_machine_is_refused() {
    for (right, wrong, words) in [
        ("VirtualSystem", "Other", "no VM"),
        ("</Envelope>", "<VirtualSystem/></Envelope>", "several VMs"),
        ("2^20", "2^63", "invalid size"),
        (
            "ovf:/disk/system",
            "ovf:/disk/other",
            "not in the DiskSection",
        ),
        ("<File ", "<File ovf:chunkSize='9' ", "chunks"),
        ("<File ", "<File ovf:compression='xz' ", "only gzip"),
        ("<Disk ", "<Disk ovf:parentRef='base' ", "based on another"),
    ] {
        let refused = parse(&VMWARE.replace(right, wrong)).unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
}
