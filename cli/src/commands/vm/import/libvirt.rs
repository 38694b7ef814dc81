//! Parses libvirt domain XML (<https://libvirt.org/formatdomain.html>).

use roxmltree::Node;

use super::source_vm::{Content, Disk, Nic, SourceVm, uuid, vlan};
use super::xml::{self, below, child, children, of_child, text};

/// Devices that every machine has here in some form.
const USUAL: [&str; 11] = [
    "emulator",
    "controller",
    "input",
    "serial",
    "console",
    "memballoon",
    "rng",
    "watchdog",
    "audio",
    "video",
    "graphics",
];

/// MiB of an element with a unit; without one it is KiB.
fn mib(memory: Node<'_, '_>) -> Option<u64> {
    let number: u64 = memory.text()?.trim().parse().ok()?;
    let bytes: u64 = match memory.attribute("unit").unwrap_or("KiB") {
        "b" | "bytes" => 1,
        "KB" => 1_000,
        "k" | "KiB" => 1 << 10,
        "MB" => 1_000_000,
        "M" | "MiB" => 1 << 20,
        "GB" => 1_000_000_000,
        "G" | "GiB" => 1 << 30,
        _ => return None,
    };
    Some(number.checked_mul(bytes)?.div_ceil(1 << 20))
}

/// Reads what `virsh dumpxml` prints.
pub(super) fn parse(description: &str) -> Result<SourceVm, String> {
    let document = xml::parse(description)?;
    let domain = document.root_element();
    if !domain.has_tag_name("domain") {
        return Err("not a libvirt domain; use the output of `virsh dumpxml VM`".into());
    }
    let os = child(domain, "os").ok_or("the domain has no <os> element")?;
    if child(os, "kernel").is_some() {
        return Err(
            "the domain boots a kernel from its host; use vm create --kernel instead".into(),
        );
    }
    let mut found = SourceVm {
        name: text(domain, "name")
            .ok_or("the definition has no name")?
            .to_owned(),
        vcpus: text(domain, "vcpu")
            .and_then(|count| count.parse().ok())
            .unwrap_or(1),
        memory_mib: child(domain, "memory")
            .and_then(mib)
            .ok_or("the definition has no valid memory size")?,
        uefi: os.attribute("firmware") == Some("efi")
            || of_child(os, "loader", "type") == Some("pflash"),
        secure_boot: secure_boot(os),
        uuid: text(domain, "uuid").and_then(uuid),
        rtc_local: of_child(domain, "clock", "offset") == Some("localtime"),
        ..SourceVm::default()
    };
    // As libosinfo names it: http://microsoft.com/win/11, http://debian.org/debian/12.
    let system = below(domain, "libosinfo").and_then(|info| of_child(info, "os", "id"));
    match system.and_then(|id| id.splitn(4, '/').nth(3)) {
        Some(system) => found.runs(system),
        None if below(domain, "hyperv").is_some() => found.runs("Windows"),
        None => {}
    }
    let devices = child(domain, "devices").ok_or("the domain has no devices")?;
    let mut disks = Vec::new();
    for device in devices.children().filter(Node::is_element) {
        match device.tag_name().name() {
            "disk" => match device.attribute("device").unwrap_or("disk") {
                "disk" => disks.extend(disk(&mut found, devices, device)),
                "cdrom" => found.has_cd_drive(source(device)),
                other => found.dropped.push(format!("a drive ({other})")),
            },
            "interface" => interface(&mut found, device)?,
            "tpm" => found.tpm = true,
            usual if USUAL.contains(&usual) => {}
            other => found.dropped.push(other.to_owned()),
        }
    }
    disks.sort_by_key(|(order, _)| *order);
    found.disks = disks.into_iter().map(|(_, disk)| disk).collect();
    Ok(found)
}

/// Whether its firmware checks signatures: one that could, and has no keys, does not.
fn secure_boot(os: Node<'_, '_>) -> bool {
    let feature = |name| {
        let mut features = children(child(os, "firmware")?, "feature");
        features
            .find(|feature| feature.attribute("name") == Some(name))?
            .attribute("enabled")
    };
    let could = feature("secure-boot").or(of_child(os, "loader", "secure"));
    feature("enrolled-keys").or(could) == Some("yes")
}

fn source<'a>(drive: Node<'a, 'a>) -> Option<&'a str> {
    of_child(drive, "source", "file").or(of_child(drive, "source", "dev"))
}

/// A disk that can be read as a file, and its place in the order of booting.
fn disk(found: &mut SourceVm, devices: Node<'_, '_>, disk: Node<'_, '_>) -> Option<(u32, Disk)> {
    let Some(path) = source(disk) else {
        let kind = disk.attribute("type").unwrap_or_default();
        found.dropped.push(format!(
            "a disk of type {kind}: copy it to a file, and add it manually"
        ));
        return None;
    };
    let name = of_child(disk, "target", "dev").unwrap_or_default();
    let controller = match of_child(disk, "target", "bus") {
        Some("scsi") => {
            let index = of_child(disk, "address", "controller").unwrap_or("0");
            let controller = children(devices, "controller").find(|one| {
                one.attribute("type") == Some("scsi")
                    && one.attribute("index").unwrap_or("0") == index
            });
            match controller.and_then(|controller| controller.attribute("model")) {
                Some(model) if model.starts_with("virtio") => "virtio-scsi",
                model => model.unwrap_or("lsilogic"),
            }
        }
        Some(bus) => bus,
        None if name.starts_with("vd") => "virtio",
        None => "ide",
    };
    let order = of_child(disk, "boot", "order").and_then(|order| order.parse().ok());
    let disk = Disk {
        content: Content::File(path.into()),
        bus: found.bus_for(path, controller),
    };
    Some((order.unwrap_or(u32::MAX), disk))
}

fn interface(found: &mut SourceVm, device: Node<'_, '_>) -> Result<(), String> {
    let of_source = |name| of_child(device, "source", name);
    let Some(bridge) = of_source("bridge").or(of_source("network")) else {
        let kind = device.attribute("type").unwrap_or_default();
        found.dropped.push(format!(
            "a network interface of type {kind}: add it manually"
        ));
        return Ok(());
    };
    let vlans = child(device, "vlan");
    if vlans.is_some_and(|all| {
        all.attribute("trunk") == Some("yes") || children(all, "tag").count() > 1
    }) {
        found.has_trunk(bridge);
        return Ok(());
    }
    let nic = Nic {
        bridge: bridge.to_owned(),
        mac: of_child(device, "mac", "address").map(str::to_owned),
        vlan: vlans
            .and_then(|vlans| of_child(vlans, "tag", "id"))
            .map(vlan)
            .transpose()?,
        model: found.model_for(
            bridge,
            of_child(device, "model", "type").unwrap_or("rtl8139"),
        ),
    };
    found.nics.push(nic);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::source_vm::{Bus, NicModel, Os};
    use super::*;

    const WEB: &str = r#"
<domain type='kvm' id='3'>
  <name>web.1</name>
  <memory unit='KiB'>2097152</memory>
  <currentMemory unit='KiB'>1048576</currentMemory>
  <vcpu placement='static'>2</vcpu>
  <os firmware='efi'><type arch='x86_64' machine='pc-q35-7.2'>hvm</type></os>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    <disk type='file' device='disk'><source file='/srv/data.qcow2'/><target dev='vdb' bus='virtio'/><boot order='2'/></disk>
    <disk type='file' device='disk'><source file='/srv/web.qcow2'/><target dev='vda' bus='virtio'/><boot order='1'/></disk>
    <disk type='network' device='disk'><source protocol='rbd' name='pool/x'/></disk>
    <disk type='file' device='cdrom'><target dev='sda' bus='sata'/></disk>
    <interface type='network'><mac address='52:54:00:6b:3c:58'/><source network='default'/></interface>
    <interface type='user'/>
    <graphics type='vnc' port='-1'/>
    <hostdev mode='subsystem' type='pci'/>
  </devices>
</domain>"#;

    #[test]
    fn a_domain_keeps_its_disks_in_the_order_in_which_it_boots_and_says_what_is_left_out() {
        let found = parse(WEB).unwrap();
        assert_eq!(
            (
                found.name.as_str(),
                found.vcpus,
                found.memory_mib,
                found.uefi
            ),
            ("web.1", 2, 2048, true)
        );
        let files: Vec<_> = found
            .disks
            .iter()
            .map(|disk| disk.content.to_string())
            .collect();
        assert_eq!(files, ["/srv/web.qcow2", "/srv/data.qcow2"]);
        assert_eq!(
            found.nics[0].to_string(),
            "default, 52:54:00:6b:3c:58, e1000e"
        );
        assert!(found.cd_drive && !found.secure_boot && !found.tpm && !found.rtc_local);
        for word in ["of type network", "of type user", "hostdev"] {
            assert!(
                found.dropped.iter().any(|what| what.contains(word)),
                "{word}: {found:?}"
            );
        }
    }

    const DESK: &str = r#"
<domain type='kvm'>
  <name>desk</name>
  <metadata><l:libosinfo xmlns:l="http://libosinfo.org/xmlns/libvirt/domain/1.0"><l:os id="http://microsoft.com/win/11"/></l:libosinfo></metadata>
  <memory unit='GiB'>8</memory>
  <os><loader secure='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.ms.fd</loader></os>
  <clock offset='localtime'/>
  <devices>
    <controller type='scsi' index='0' model='lsilogic'/>
    <controller type='scsi' index='1' model='virtio-scsi'/>
    <disk><source file='/c'/><target dev='sda' bus='scsi'/><address controller='1'/></disk>
    <disk><source file='/d'/><target dev='sdb' bus='scsi'/></disk>
    <disk><source file='/e'/><target dev='vda'/></disk>
    <interface type='bridge'><source bridge='br0'/><vlan><tag id='42'/></vlan><model type='virtio'/></interface>
    <interface type='bridge'><source bridge='br0'/><vlan><tag id='1'/><tag id='2'/></vlan></interface>
    <tpm model='tpm-crb'/>
  </devices>
</domain>"#;

    #[test]
    fn windows_keeps_what_it_needs_to_boot() {
        let found = parse(DESK).unwrap();
        assert!(found.uefi && found.secure_boot && found.tpm && found.rtc_local);
        assert_eq!(found.os, Os::Windows11);
        let buses: Vec<_> = found.disks.iter().map(|disk| disk.bus).collect();
        assert_eq!(buses, [Bus::Scsi, Bus::Sata, Bus::Virtio]);
        let nics: Vec<_> = found.nics.iter().map(|nic| (nic.vlan, nic.model)).collect();
        assert_eq!(nics, [(Some(42), NicModel::Virtio)]);
        assert!(found.dropped[0].contains("trunk"));
        let no_keys = "<os><firmware><feature enabled='no' name='enrolled-keys'/></firmware>";
        assert!(!parse(&DESK.replace("<os>", no_keys)).unwrap().secure_boot);
    }

    #[test]
    fn what_is_no_machine_is_refused() {
        for (text, word) in [
            ("memory: 512", "invalid XML"),
            (
                "<network><name>default</name></network>",
                "not a libvirt domain",
            ),
            ("<domain><name>a</name></domain>", "no <os> element"),
            (
                "<domain><name>a</name><os/><memory unit='stone'>1</memory></domain>",
                "memory",
            ),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(word), "{refused}");
        }
    }
}
