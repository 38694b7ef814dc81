//! libvirt domains.

use super::*;

pub(super) const DESK: &str = r#"<domain type='kvm'>
  <name>desk.1</name>
  <metadata><l:libosinfo xmlns:l="http://libosinfo.org/xmlns/libvirt/domain/1.0"><l:os id="http://microsoft.com/win/11"/></l:libosinfo></metadata>
  <memory unit='GiB'>8</memory>
  <os><loader secure='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.ms.fd</loader></os>
  <clock offset='localtime'/>
  <devices>
    <controller type='scsi' index='0' model='lsilogic'/>
    <controller type='scsi' index='1' model='virtio-scsi'/>
    <disk><source file='/none/d'/><target dev='sdb' bus='scsi'/><readonly/></disk>
    <disk><source file='/none/c'/><target dev='sda' bus='scsi'/><address controller='1'/></disk>
    <disk><source file='/none/e'/><target dev='vda'/><boot order='1'/></disk>
    <disk device='cdrom'><target dev='sdc' bus='sata'/></disk>
    <interface type='bridge'><source bridge='br0'/><vlan><tag id='42'/></vlan><model type='virtio'/></interface>
    <interface type='bridge'><source bridge='br0'/><vlan><tag id='1'/><tag id='2'/></vlan></interface>
    <tpm model='tpm-crb'/>
    <hostdev mode='subsystem' type='pci'/>
  </devices>
</domain>"#;

const DISK: &str = "<disk><source file='/srv/os.raw'/><target dev='vda'/></disk>";

fn domain(settings: &str, devices: &str) -> Source {
    let os = if settings.contains("<os>") {
        ""
    } else {
        "<os><type arch='x86_64'>hvm</type></os>"
    };
    let text = format!(
        "<domain><name>a</name><memory>131072</memory>{os}{settings}<devices>{devices}</devices></domain>"
    );
    Source::new("libvirt", text)
}

#[test]
fn windows_keeps_what_it_needs_to_boot() {
    Source::new("libvirt", DESK).reports(
        "",
        &[
            "desk-1\n",
            "1 vCPU, 8 GiB, OS windows-11",
            "UEFI, Secure Boot, a TPM, a CD drive, a clock in local time",
            "vda: /none/e, virtio",
            "sda: /none/c, scsi",
            "sdb: /none/d, sata\n",
            "br0, with a new address, virtio, VLAN 42",
            "the trunk interface on br0 with the VLANs 1-2",
            "disk sdb becomes writable",
            "hostdev (mode=subsystem, type=pci)",
        ],
    );
    let no_keys = "<os><firmware><feature enabled='no' name='enrolled-keys'/></firmware>";
    assert!(
        !Source::new("libvirt", DESK.replace("<os>", no_keys))
            .vm("")
            .secure_boot
    );
}

#[test]
fn the_current_vcpus_count_and_not_the_limit() {
    domain("<vcpu current='2'>16</vcpu>", DISK)
        .reports("", &["2 vCPUs", "hot-plugging of up to 16"]);
}

#[test]
fn identity_is_kept_and_the_rest_is_reported() {
    let settings = "<uuid>0a0a0a0a-1111-4222-8333-444444444444</uuid><cpu mode='host-passthrough'/>
        <sysinfo type='smbios'><system><entry name='serial'>KEY-1</entry></system></sysinfo>
        <os><type machine='pc-i440fx-8.1'>hvm</type><smbios mode='sysinfo'/></os>";
    let devices = "<disk><source file='/none/a'/><target dev='vda'/><serial>0123456789-0123456789</serial><readonly/><shareable/></disk>
        <watchdog model='i6300esb'/><channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>";
    let source = domain(settings, devices);
    source.reports(
        "",
        &[
            "UUID 0a0a0a0a-1111-4222-8333-444444444444",
            "serial number KEY-1",
            "serial 0123456789-012345678, read-only",
            "host-passthrough becomes common",
            "pc-i440fx-8.1 becomes q35",
            "shortened",
        ],
    );
    assert_eq!(
        source.vm("").dropped,
        ["devices: watchdog (model=i6300esb)", "disk vda: shareable"]
    );
}

#[test]
fn interfaces_keep_their_state_and_map_by_any_name() {
    let source = domain("", "<interface type='network'><mac address='52:54:00:00:00:01'/><source network='default' bridge='virbr0' portgroup='dmz'/>
        <model type='virtio'/><link state='down'/><mtu size='1450'/><filterref filter='clean'/></interface>
        <interface type='direct'><mac address='52:54:00:00:00:02'/><source dev='eno1' mode='bridge'/><model type='virtio'/></interface>
        <interface type='user'/>");
    source.reports(
        "",
        &[
            "virbr0, 52:54:00:00:00:01, virtio, MTU 1450, link down",
            "eno1, 52:54:00:00:00:02",
            "macvtap",
            "of type user",
            "filterref (filter=clean)",
            "portgroup=dmz",
            "--bridge none=NEW",
        ],
    );
    for old in ["default", "virbr0", "dmz", "52-54-00-00-00-01"] {
        assert_eq!(
            source.vm(&format!("--bridge {old}=prod")).nics[0].bridge,
            "prod"
        );
    }
    assert_eq!(source.vm("--bridge none=prod").nics.len(), 3);
    source.refuses("--bridge defualt=prod", "--bridge defualt matches nothing");
}

#[test]
fn pool_and_ceph_disks_are_found_by_name() {
    let source = domain("", "<disk type='network'><driver type='raw'/><source protocol='rbd' name='vms/os'><host name='mon'/></source><target dev='vda'/></disk>
        <disk type='volume'><source pool='default' volume='data.raw'/><target dev='vdb'/></disk>");
    assert_eq!(source.import("").unwrap().missing.len(), 2);
    let source = source.disk("os.img", 1).disk("data.raw", 1);
    source.reports(
        "--disks DIR",
        &["vda: DIR/os.img", "vdb: DIR/data.raw", "dropped  nothing"],
    );
    assert_eq!(source.vm("--disks DIR").disks[0].format, None);
    source.reports("--disks DIR --skip-disk vdb", &["dropped  disk vdb"]);
    source.refuses("--skip-disk vdc", "the VM has: vda, vdb");
}

#[test]
fn a_raw_disk_that_begins_like_a_qcow2_image_stays_raw() {
    let source = domain("", &DISK.replace("<source", "<driver type='raw'/><source"));
    let mut content = b"QFI\xfb\0\0\0\x03".to_vec();
    content.resize(MIB as usize, 0);
    std::fs::write(source.directory.path().join("os.raw"), content).unwrap();
    assert_eq!(source.vm("--disks DIR").disks[0].size_bytes, Some(MIB));
}

#[test]
fn unsupported_domains_are_refused() {
    domain("<os><type arch='aarch64'>hvm</type></os>", DISK).refuses("", "architecture aarch64");
    domain("<os><type>exe</type></os>", DISK).refuses("", "container");
    let encrypted = domain(
        "",
        &DISK.replace("/><target", "><encryption format='luks'/></source><target"),
    )
    .disk("clear.raw", 1);
    encrypted.refuses("", "disk vda is encrypted");
    encrypted.reports(
        "--disk vda=DIR/clear.raw",
        &["is encrypted, and is replaced by DIR/clear.raw"],
    );
    for (text, words) in [
        (
            "<network><name>default</name></network>",
            "not a libvirt domain",
        ),
        ("<domain><name>a</name></domain>", "no <os> element"),
        (
            "<domain><os/><memory unit='stone'>1</memory></domain>",
            "memory",
        ),
    ] {
        Source::new("libvirt", text).refuses("", words);
    }
}

#[test]
fn a_name_without_latin_letters_needs_the_name_option() {
    let source = Source::new("libvirt", DESK.replace("desk.1", "сервер"));
    assert_eq!(
        (&*source.vm("").name, &*source.vm("--name web").name),
        ("", "web")
    );
}

#[test]
fn limits_and_compute_options_are_kept() {
    let settings = "<description>Shop</description><vcpu current='4'>8</vcpu><maxMemory slots='16' unit='GiB'>4</maxMemory>
        <cpu><topology sockets='2' dies='1' cores='2' threads='2'/><numa><cell id='0'/><cell id='1'/></numa></cpu>
        <cputune><shares>2048</shares></cputune><memoryBacking><hugepages><page size='2048'/></hugepages></memoryBacking>
        <os><boot dev='hd'/><boot dev='network'/></os>";
    let devices = "<disk><source file='/none/a'/><target dev='vda'/>
        <iotune><total_iops_sec>300</total_iops_sec><write_bytes_sec>1048576</write_bytes_sec></iotune></disk>
        <interface type='bridge'><source bridge='br0'/><model type='virtio'/>
        <vlan trunk='yes'><tag id='5' nativeMode='untagged'/><tag id='7'/></vlan>
        <bandwidth><inbound average='1000'/><outbound average='2000'/></bandwidth></interface>";
    let source = domain(settings, devices);
    source.reports(
        "",
        &[
            "virtio, VLAN 5",
            "with the VLANs 7\n",
            "disk vda: 300 IOPS, 1 MiB/s for writes",
            "booting from the network last",
            "2 CPU sockets, 2 threads per core, hot-plugging of up to 8 vCPUs",
            "2 NUMA nodes",
            "up to 4 GiB of memory",
            "huge pages of 2 MiB",
            "the notes",
            "changed  <shares> 2048",
            "the CPU weight 50 ",
            "1000 kB/s in and 2000 kB/s out become 1.9 MiB/s",
            "dropped  nothing",
        ],
    );
    assert_eq!(source.vm("").nics[0].rate_bytes_s, Some(2_000_000));
    let tagged_native = domain("", &devices.replace("'untagged'", "'tagged'"));
    assert!(tagged_native.vm("").nics.is_empty());
}

#[test]
fn cpu_shares_keep_their_proportions() {
    for (vcpus, shares, weight) in [
        (1, 1_024, 100),
        (1, 1_020, 100),
        (8, 8_192, 100),
        (2, 2_000, 98),
        (1, 512, 50),
        (1, 262_144, 10_000),
        (4, 200, 100),
    ] {
        let settings = format!("<vcpu>{vcpus}</vcpu><cputune><shares>{shares}</shares></cputune>");
        let source = domain(&settings, DISK);
        let vm = source.vm("");
        assert_eq!(vm.compute.cpu_weight.unwrap_or(100), weight, "{shares}");
        assert!(!vm.report().contains("kept     the CPU weight"));
        source.reports(
            "",
            &[
                &format!("changed  <shares> {shares} "),
                &format!("CPU weight {weight}"),
            ],
        );
    }
}
