//! Proxmox VE configurations.

use super::*;

pub(super) const DB: &str = "\
agent: 1
bios: ovmf
boot: order=virtio1;net0
cores: 2
sockets: 2
vcpus: 3
efidisk0: local-lvm:vm-100-disk-1,efitype=4m,pre-enrolled-keys=1,size=4M
tpmstate0: local-lvm:vm-100-disk-3,size=4M,version=v2.0
ide2: local:iso/debian.iso,media=cdrom,size=600M
machine: pc-i440fx-8.1
memory: current=4096
name: db
net0: virtio=BC:24:11:2E:C1:01,bridge=vmbr0,firewall=1,tag=30,link_down=1,mtu=9000,rate=10
scsihw: virtio-scsi-single
scsi10: tank:vm-100-disk-4,size=1G
scsi2: local-lvm:vm-100-disk-0,serial=DATA%2001,ro=1,size=32G
smbios1: base64=1,serial=S0VZLTE=,uuid=5F0C1A7E-93D2-4B68-A1C4-0E7B2D9F3A56
tags: prod;db old
virtio1: local:100/vm-100-disk-2.qcow2,size=8G

[PENDING]
memory: 256

[before-update]
name: older
";

#[test]
fn a_vm_keeps_its_settings_and_the_rest_is_reported() {
    let source = Source::new("proxmox", DB);
    source.reports(
        "",
        &[
            "db\n",
            "3 vCPUs, 4 GiB",
            "UEFI, Secure Boot, a TPM, a CD drive",
            "UUID 5f0c1a7e-93d2-4b68-a1c4-0e7b2d9f3a56",
            "serial number KEY-1",
            "virtio1: /var/lib/vz/images/100/vm-100-disk-2.qcow2, virtio",
            "scsi2: /dev/pve/vm-100-disk-0, scsi, serial DATA 01, read-only",
            "scsi10",
            "vmbr0, bc:24:11:2e:c1:01, virtio, VLAN 30, MTU 9000, link down",
            "tag prod",
            "tag db",
            "tag old",
            "the limit of 10 MiB/s of the interface on vmbr0",
            "2 CPU sockets, hot-plugging of up to 4 vCPUs",
            "pc-i440fx-8.1 becomes q35",
        ],
    );
    assert_eq!(
        source.vm("").dropped,
        [
            "the medium in the CD drive: local:iso/debian.iso",
            "net0: firewall=1",
            "pending changes to: memory",
            "snapshot before-update",
        ]
    );
}

#[test]
fn two_disks_never_share_a_file() {
    let text = "scsi0: local-lvm:vm-100-disk-0,size=4M\nscsi1: tank:vm-100-disk-0,size=8M";
    let source = Source::new("proxmox", text)
        .disk("vm-100-disk-0", 4)
        .disk("other", 2);
    source.refuses(
        "--disks DIR",
        "disks scsi0 and scsi1 both resolve to DIR/vm-100-disk-0",
    );
    std::os::unix::fs::symlink("vm-100-disk-0", source.directory.path().join("link")).unwrap();
    source.refuses("--disks DIR --disk scsi1=DIR/link", "both resolve");
    source.reports(
        "--disks DIR --disk tank:vm-100-disk-0=DIR/other",
        &["disk scsi1 has 2 MiB, but the definition says 8 MiB"],
    );
    let source = source.disk("tank/vm-100-disk-0", 8);
    source.reports(
        "--disks DIR",
        &["scsi0: DIR/vm-100-disk-0", "scsi1: DIR/tank/vm-100-disk-0"],
    );
}

#[test]
fn the_name_is_optional_and_a_byte_order_mark_is_skipped() {
    let source = Source::new(
        "proxmox",
        "\u{feff}bios: ovmf\ntemplate: 1\nmemory: 64\nmemory: 128",
    );
    source.reports(
        "",
        &[
            "vm-100\n",
            "128 MiB",
            "UEFI",
            "dropped  template=1, overridden memory=64",
        ],
    );
    assert_eq!(source.vm("--name web").name, "web");
}

#[test]
fn cloud_init_settings_are_converted() {
    let text = "ide2: tank:vm-100-cloudinit,media=cdrom\nciuser: admin\ncipassword: clear\nsshkeys: ssh-ed25519%20AAAA%20a%0A\n\
        nameserver: 192.0.2.53\nnet1: virtio=BC:24:11:00:00:02,bridge=vmbr0\nipconfig1: ip=192.0.2.5/24,gw=192.0.2.1,ip6=dhcp";
    let vm = Source::new("proxmox", text).vm("");
    assert_eq!(vm.dropped, ["cipassword=(hidden)"]);
    let cloud_init = vm.cloud_init.unwrap();
    let json = |text: &str| {
        text.trim_start_matches("#cloud-config")
            .parse::<serde_json::Value>()
            .unwrap()
    };
    assert_eq!(
        json(&cloud_init.user_data),
        serde_json::json!({
            "ssh_deletekeys": false, "user": {"name": "admin"}, "ssh_authorized_keys": ["ssh-ed25519 AAAA a"],
        })
    );
    assert_eq!(
        json(&cloud_init.network_config)["ethernets"]["eth1"],
        serde_json::json!({
            "match": {"macaddress": "bc:24:11:00:00:02"}, "set-name": "eth1", "addresses": ["192.0.2.5/24"], "dhcp6": true,
            "routes": [{"to": "0.0.0.0/0", "via": "192.0.2.1"}], "nameservers": {"addresses": ["192.0.2.53"]},
        })
    );
}

#[test]
fn invalid_configurations_are_refused() {
    for (text, words) in [
        ("name: a\nnonsense", "line 2"),
        ("", "no settings"),
        ("cores: many", "invalid number of processors `many`"),
        ("arch: aarch64", "architecture aarch64"),
        ("arch: amd64\nrootfs: local:100", "LXC"),
        ("net0: virtio,bridge=b,tag=5000", "invalid VLAN"),
        (&"a: 1\n".repeat(10_001), "too many settings"),
    ] {
        Source::new("proxmox", text).refuses("", words);
    }
}

#[test]
fn absent_options_have_the_defaults_of_proxmox() {
    let old = DB.replace("efitype=4m,", "").replace(",version=v2.0", "");
    let vm = Source::new("proxmox", old).vm("");
    assert!(!vm.secure_boot);
    assert!(vm.changed.iter().any(|it| it.contains("TPM 1.2")));
    assert_eq!(Source::new("proxmox", "smp: 3\ncores: 2").vm("").vcpus, 6);
}

const TUNED: &str = "\
#Owner%3A Ann
#second line
boot: order=net0;scsi0
sockets: 2
cores: 4
numa: 1
hugepages: 1024
cpuunits: 200
ide2: tank:vm-100-cloudinit,media=cdrom
scsi0: tank:a,iops_rd=500,mbps=1.5,mbps_max=9
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,tag=5,trunks=10;20-29,rate=1
ipconfig0: ip=dhcp
net1: virtio=BC:24:11:00:00:02,bridge=vmbr1,rate=12.5
ipconfig1: ip=dhcp
[old]
#of the snapshot
";

#[test]
fn limits_and_compute_options_reach_the_specification() {
    let vm = Source::new("proxmox", TUNED).vm("");
    assert_eq!(vm.dropped, ["scsi0: mbps_max=9", "snapshot old"]);
    let spec = cluster::spec(&vm, "vol");
    assert_eq!(spec.notes(), "Owner: Ann\nsecond line");
    let limits = spec.disks[0].limits.unwrap();
    assert_eq!((limits.read_iops(), limits.bytes_s()), (500, 3 * MIB / 2));
    assert_eq!(
        (spec.nics[0].vlan(), spec.nics[0].trunks()),
        (5, "10,20-29")
    );
    assert_eq!(spec.nics[1].rate_bytes_s(), 25 * MIB / 2);
    let Some(proto::admin::vm_spec::Boot::Disk(pc)) = spec.boot else {
        panic!("not a QEMU guest");
    };
    let expected = proto::admin::Compute {
        sockets: Some(2),
        numa_nodes: Some(2),
        huge_page_mib: Some(1_024),
        cpu_weight: Some(25),
        ..Default::default()
    };
    assert_eq!((pc.compute, pc.network_boot()), (Some(expected), "first"));
}

#[test]
fn a_vm_can_do_without_every_tuning() {
    let vm = Source::new("proxmox", TUNED).vm("");
    let plain = vm.without_tunings(vm.tunings().into_iter().map(|(tuning, _)| tuning));
    assert!(plain.tunings().is_empty());
    assert_eq!((plain.vcpus, plain.nics.len()), (8, 1));
    let network = plain.cloud_init.unwrap().network_config;
    assert!(!network.contains(":00:01") && network.contains(":00:02"));
}

#[test]
fn network_boot_needs_its_interface_in_the_first_place() {
    use cluster_model::replicated::state::NetworkBoot;

    use super::super::tuning::Tuning;

    let changed = |old, new| Source::new("proxmox", TUNED.replace(old, new)).vm("");
    let tuned = Source::new("proxmox", TUNED).vm("");
    for vm in [
        changed("order=net0", "order=net1"),
        changed("bridge=vmbr0,", ""),
        tuned.without_tunings([Tuning::Trunk(0)]),
    ] {
        assert_eq!(vm.network_boot, NetworkBoot::Off);
        let is_note = |line: &String| line.starts_with("booting from the network");
        assert!(vm.dropped.iter().any(is_note), "{:?}", vm.dropped);
    }
}

#[test]
fn lines_are_read_as_proxmox_reads_them() {
    let text =
        b"#Office\ndescription: a%0Ab\nmemory: 64\n memory: 1\n;memory: 2\nMemory: 3\nmemory:\n\
        bios: \"ovmf\"\ncdrom: local:iso/a.iso\n#qmdump#map:scsi0:drive-scsi0:local:raw:\n";
    let source = Source::new("proxmox", text);
    source.reports(
        "",
        &[
            "64 MiB",
            "UEFI, a CD drive",
            "line 4 (memory)",
            "line 5",
            "line 6",
            "line 7",
            "CD drive: local:iso/a.iso",
        ],
    );
    assert_eq!(source.vm("").notes, "Office\na\nb");
    assert_eq!(
        Source::new("proxmox", "  memory: 64\n  cores: 2")
            .vm("")
            .vcpus,
        2
    );
}
