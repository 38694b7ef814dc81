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
  kept     2 processors, 4 GiB, system windows-2025
  kept     UEFI, Secure Boot, a TPM, a CD drive, a clock in local time
  kept     disk mail-1.vmdk, sata (it comes without a checksum)
  kept     disk 10 GiB (empty), sata
  kept     network vm-network, 00:50:56:aa:01:02, e1000e
  changed  it runs windows2019srv_64Guest, and gets the nearest profile: windows-2025
  changed  the interface on VM Network was VmxNet3 and is e1000e: its guest sees a new card
  changed  mail-1.vmdk was on VirtualSCSI, for which there is sata here
  changed  the network VM Network is the bridge vm-network (--bridge OLD=NEW)
  changed  what its UEFI remembered is not taken along: it boots by \EFI\BOOT\BOOTX64.EFI
  changed  its TPM is a new one: have the recovery keys of encrypted disks at hand
  dropped  its configurations other than small
  dropped  VMCI device
  dropped  its properties: its guest is told none of them",
    );
}

#[test]
fn a_machine_of_virtualbox_is_as_its_own_settings_say() {
    check(
        VIRTUALBOX,
        "box
  kept     1 processor, 1 GiB, system linux
  kept     BIOS
  kept     disk box.vmdk, scsi (it comes without a checksum)
  kept     network lan, 08:00:27:ab:cd:ef, virtio
  changed  the network eno1 is the bridge lan (--bridge OLD=NEW)
  dropped  sound",
    );
}

#[test]
fn what_cannot_become_one_whole_machine_is_refused() {
    for (right, wrong, words) in [
        ("VirtualSystem", "Other", "no machine"),
        (
            "</Envelope>",
            "<VirtualSystem/></Envelope>",
            "several machines",
        ),
        ("2^20", "2^63", "no size"),
        (
            "ovf:/disk/system",
            "ovf:/disk/other",
            "not in its DiskSection",
        ),
        ("<File ", "<File ovf:chunkSize='9' ", "chunks"),
        ("<File ", "<File ovf:compression='xz' ", "only gzip"),
        ("<Disk ", "<Disk ovf:parentRef='base' ", "based on another"),
    ] {
        let refused = parse(&VMWARE.replace(right, wrong)).unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
}
