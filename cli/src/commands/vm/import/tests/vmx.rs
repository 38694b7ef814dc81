//! VMware `.vmx` files.

use super::*;

pub(super) const MAIL: &str = r#".encoding = "UTF-8"
config.version = "8"
virtualHW.version = "19"
displayName = "Mail |22A|22"
guestOS = "ubuntu-64"
numvcpus = "4"
memSize = "2048"
firmware = "efi"
uefi.secureBoot.enabled = "TRUE"
uuid.bios = "56 4d 01 02 03 04 05 06-07 08 09 0a 0b 0c 0d 0e"
scsi0.present = "TRUE"
scsi0.virtualDev = "pvscsi"
scsi0:10.present = "TRUE"
scsi0:10.fileName = "/vmfs/volumes/other/mail/spool.vmdk"
scsi0:10.mode = "independent-nonpersistent"
scsi0:2.present = "TRUE"
scsi0:2.fileName = "mail.vmdk"
scsi0:3.present = "FALSE"
scsi0:3.fileName = "old.vmdk"
sata0:0.present = "TRUE"
sata0:0.deviceType = "cdrom-image"
sata0:0.fileName = "tools.iso"
ethernet0.present = "TRUE"
ethernet0.virtualDev = "vmxnet3"
ethernet0.networkName = "VM Network"
ethernet0.addressType = "vpx"
ethernet0.generatedAddress = "00:50:56:AA:00:01"
ethernet0.startConnected = "FALSE"
sound.present = "TRUE"
"#;

#[test]
fn a_directory_is_read_through_its_vmx_file() {
    let mut source = Source::new("vmx", MAIL);
    source.file = source.directory.path().to_owned();
    source.reports(
        "",
        &[
            "mail--a\n",
            "4 vCPUs, 2 GiB, OS linux",
            "UEFI, Secure Boot, a CD drive",
            "UUID 02014d56-0403-0605-0708-090a0b0c0d0e",
            "serial number VMware-56 4d 01",
            "scsi0:2: DIR/mail.vmdk, sata",
            "scsi0:10: DIR/spool.vmdk",
            "vm-network, 00:50:56:aa:00:01, e1000e, link down",
            "from pvscsi to sata",
            "the VLAN of VM Network",
        ],
    );
    assert_eq!(
        source.vm("").dropped,
        [
            "the medium in the CD drive: tools.iso",
            "sound (present=TRUE)",
            "scsi0:10: mode=independent-nonpersistent"
        ]
    );
}

#[test]
fn snapshots_encryption_and_arm_are_refused() {
    Source::new("vmx", MAIL.replace("mail.vmdk", "mail-000002.vmdk")).refuses("", "Delete All");
    Source::new("vmx", MAIL.replace("ubuntu-64", "arm-ubuntu-64")).refuses("", "architecture arm");
    Source::new("vmx", "encryption.data = \"x\"").refuses("", "encrypted");
}

#[test]
fn a_code_page_that_is_not_declared_is_refused() {
    Source::new("vmx", b"memsize = 64\r\ndisplayName = \"B\xfcro\"\r\n").refuses("", "line 2");
}

#[test]
fn the_byte_order_of_the_uuid_follows_the_smbios_version() {
    let bios = MAIL.replace("\"efi\"", "\"bios\"");
    for (text, start) in [
        (MAIL.replace("\"19\"", "\"10\""), "02014d56"),
        (bios.replace("\"19\"", "\"12\""), "02014d56"),
        (bios.replace("\"19\"", "\"11\""), "564d0102"),
        (format!("{MAIL}acpi.smbiosVersion2.7 = FALSE"), "564d0102"),
    ] {
        let uuid = Source::new("vmx", text).vm("").uuid.unwrap();
        assert!(uuid.starts_with(start), "{uuid}");
    }
}

#[test]
fn sockets_and_the_annotation_are_kept() {
    let text = "memsize = 64\nnumvcpus = 4\ncpuid.coresPerSocket = 2\nannotation = \"a|0Ab\"";
    let vm = Source::new("vmx", text).vm("");
    assert_eq!((vm.compute.sockets, vm.notes.as_str()), (Some(2), "a\nb"));
}
