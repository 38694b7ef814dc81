//! OVF descriptors in each dialect.

use super::*;

pub(super) const VMWARE: &str = include_str!("../ovf/vmware.ovf");
pub(super) const VIRTUALBOX: &str = include_str!("../ovf/virtualbox.ovf");
pub(super) const OVIRT: &str = include_str!("../ovf/ovirt.ovf");

fn vmware_with(old: &str, new: &str) -> Source {
    assert!(VMWARE.contains(old), "{old}");
    Source::new("ova", VMWARE.replace(old, new))
}

#[test]
fn vmware_guest_gets_compatible_devices() {
    let source = Source::new("ova", VMWARE);
    source.reports(
        "",
        &[
            "mail-server\n",
            "2 vCPUs, 4 GiB, OS windows-2025",
            "UEFI, Secure Boot, a TPM, a CD drive, a clock in local time",
            "disk system: mail-1.vmdk, sata (no checksum)",
            "disk spool: 10 GiB (empty), sata",
            "vm-network, 00:50:56:aa:01:02, e1000e",
            "from VmxNet3 to e1000e",
            "disk system moves from VirtualSCSI to sata",
            "UEFI variables",
            "TPM state",
            "network VM Network maps to",
        ],
    );
    assert_eq!(
        source.vm("").dropped,
        [
            "configurations other than small",
            "VMCI device",
            "OVF properties (1), which are not passed to the guest"
        ]
    );
}

#[test]
fn a_vm_from_virtualbox_follows_its_own_settings() {
    let source = Source::new("ova", VIRTUALBOX);
    source.reports(
        "--bridge eno1=lan",
        &[
            "1 vCPU, 1 GiB, OS linux",
            "BIOS\n",
            "box.vmdk, scsi",
            "lan, 08:00:27:ab:cd:ef, virtio\n",
        ],
    );
    assert_eq!(source.vm("").dropped, ["sound"]);
    let unplugged = VIRTUALBOX.replace("slot=\"0\"", "cable='false'");
    assert!(Source::new("ova", unplugged).vm("").nics[0].link_down);
}

#[test]
fn a_vm_from_an_ovirt_export_domain_keeps_its_identity() {
    let source = Source::new("ova", OVIRT).disk("d15cd15c-0000-4000-8000-000000000001/volume", 1);
    source.reports(
        "",
        &[
            "6 vCPUs, 2 GiB, OS linux",
            "UEFI, Secure Boot",
            "UUID 0a0a0a0a-1111-4222-8333-444444444444",
            "scsi, serial d15cd15c-0000-4000-8000-000000000001",
            "ovirtmgmt, 56:6f:00:00:00:07, virtio, link down",
            "dropped  nothing",
        ],
    );
    let mut import = source.import("").unwrap();
    assert!(import.missing.is_empty());
    assert_eq!(
        import.vm.disks[0].format,
        Some(crate::upload::ImageFormat::Raw)
    );
    assert_eq!(import.files().unwrap().len(), 1);
}

#[test]
fn an_ovirt_ova_keeps_uefi_virtio_and_its_address() {
    let text = "<Envelope><References><File id='f' href='f'/></References>
        <DiskSection><Disk diskId='a' fileRef='f' capacity='1048576' disk-interface='VirtIO' volume-format='COW'/></DiskSection>
        <VirtualSystem id='0a0a0a0a-1111-4222-8333-444444444444'><Name>a</Name><BiosType>2</BiosType><VirtualHardwareSection>
        <Item><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
        <Item><ResourceType>17</ResourceType><HostResource>ovf:/disk/a</HostResource></Item>
        <Item><ResourceType>10</ResourceType><ResourceSubType>3</ResourceSubType><Connection>lan</Connection><MACAddress>56:6f:00:00:00:01</MACAddress></Item>
        </VirtualHardwareSection></VirtualSystem></Envelope>\0\0";
    Source::new("ova", text).reports(
        "",
        &[
            "UEFI\n",
            "UUID 0a0a",
            "disk a: f, virtio",
            "lan, 56:6f:00:00:00:01, virtio",
        ],
    );
}

#[test]
fn empty_disk_variants_are_accepted() {
    vmware_with("ovf:capacity=\"10\"", "ovf:fileRef='' ovf:capacity='3'")
        .reports("", &["spool: 3 GiB (empty)"]);
    let text = VMWARE
        .replace("ovf:capacity=\"10\"", "ovf:capacity='${domain}'")
        .replace("ovf:type=\"string\"", "ovf:value='8'");
    Source::new("ova", text).reports("", &["spool: 8 GiB (empty)"]);
}

#[test]
fn generated_network_names_are_valid_and_distinct() {
    let names = [
        "GigabitEthernet0_0",
        "GigabitEthernet0_1",
        "Production Network",
        "сеть",
        "a b",
        "a-b",
        "A Network of the Cluster",
    ];
    let nics = names.map(|name| {
        format!("<Item><ResourceType>10</ResourceType><Connection>{name}</Connection></Item>")
    });
    let vm = vmware_with(
        "</VirtualHardwareSection>",
        &(nics.concat() + "</VirtualHardwareSection>"),
    )
    .vm("");
    let mut bridges: std::collections::BTreeSet<_> =
        vm.nics.iter().map(|nic| nic.bridge.as_str()).collect();
    assert!(
        bridges.len() == 8 && bridges.remove("a-network-of-the-cluster"),
        "{bridges:?}"
    );
    assert!(
        bridges.iter().all(|it| it.len() <= 15 && plain(it) == *it),
        "{bridges:?}"
    );
}

#[test]
fn incomplete_descriptors_are_refused() {
    for (right, wrong, words) in [
        ("VirtualSystem", "Other", "no VM"),
        ("</Envelope>", "<VirtualSystem/></Envelope>", "several VMs"),
        ("2^20", "2^63", "invalid size"),
        (
            "ovf:/disk/system",
            "ovf:/disk/other",
            "not in the DiskSection",
        ),
        ("<File ", "<File ovf:compression='xz' ", "only gzip"),
        ("<Disk ", "<Disk ovf:parentRef='base' ", "based on another"),
        (
            "ovf:diskId=\"spool\"",
            "ovf:diskId='spool' ovf:fileRef='file1'",
            "both resolve",
        ),
    ] {
        vmware_with(right, wrong).refuses("", words);
    }
}

#[test]
fn references_to_files_and_virtualbox_images_are_followed() {
    let text = "<Envelope><References><File id='a' href='a.img'/><File id='b' href='b.img'/><File id='c' href='c.img'/><File id='d' href='d.iso'/></References>
        <DiskSection><Disk diskId='x' fileRef='a' capacity='1048576'/><Disk diskId='y' fileRef='c' capacity='1048576' uuid='1'/></DiskSection>
        <VirtualSystem id='vm'><VirtualHardwareSection>
        <Item><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
        <Item><ResourceType>17</ResourceType><HostResource>ovf:/file/a</HostResource></Item>
        <Item><ResourceType>17</ResourceType><HostResource>ovf:/file/b</HostResource></Item>
        <Item><ResourceType>15</ResourceType><HostResource>ovf:/file/d</HostResource></Item>
        </VirtualHardwareSection><Machine><Hardware><StorageControllers><StorageController type='NVMe'>
        <AttachedDevice><Image uuid='{1}'/></AttachedDevice>
        </StorageController></StorageControllers></Hardware></Machine></VirtualSystem></Envelope>";
    Source::new("ova", text).reports("", &["x: a.img", "b: b.img", "y: c.img", "CD drive: d.iso"]);
}

#[test]
fn the_cds_of_a_package_are_kept() {
    let text = "<Envelope><References><File id='a' href='a.iso' size='2097152'/><File id='b' href='b.iso'/></References>
        <DiskSection><Disk diskId='x' fileRef='b' capacity='0'/></DiskSection>
        <VirtualSystem id='vm'><VirtualHardwareSection>
        <Item><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
        <Item><ResourceType>15</ResourceType><HostResource>ovf:/file/a</HostResource></Item>
        <Item><ResourceType>16</ResourceType><HostResource>/disk/x</HostResource></Item>
        </VirtualHardwareSection><BootOrderSection type='cdrom'/></VirtualSystem></Envelope>";
    let source = Source::new("ova", text).disk("a.iso", 2).disk("b.iso", 1);
    source.reports(
        "",
        &[
            "CD image a.iso, which all teams",
            "CD image b.iso",
            "dropped  nothing",
        ],
    );
    let mut import = source.import("").unwrap();
    assert!(import.vm.boots_from_cd && import.vm.disks.is_empty());
    assert_eq!(import.cd_files().unwrap().len(), 2);
    for drive in ["15</ResourceType>", "16</ResourceType>"] {
        let disconnected = format!("{drive}<AutomaticAllocation>false</AutomaticAllocation>");
        let source = Source::new("ova", text.replace(drive, &disconnected));
        let source = source.disk("a.iso", 2).disk("b.iso", 1);
        assert!(!source.vm("").boots_from_cd, "{drive}");
    }
    let source = source.disk("b.iso", 0);
    source.reports("", &["dropped", "b.iso (the file is empty)"]);
    source.disk("a.iso", 1).refuses("", "a.iso: truncated");
}
