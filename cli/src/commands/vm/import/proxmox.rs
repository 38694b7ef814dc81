//! Parses Proxmox VE VM configurations (qm.conf(5)).

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::plain;
use super::source_vm::{Content, Disk, Nic, SourceVm, uuid, vlan};

/// Where the storage that every installation has keeps disks.
const LOCAL: &str = "/var/lib/vz/images";
/// And the other one, as devices.
const LOCAL_LVM: &str = "/dev/pve";

/// What says nothing of the machine itself, or is as everywhere here.
const USUAL: [&str; 19] = [
    "boot",
    "bootdisk",
    "scsihw",
    "ostype",
    "smbios1",
    "vmgenid",
    "meta",
    "numa",
    "onboot",
    "description",
    "cores",
    "sockets",
    "memory",
    "name",
    "tags",
    "bios",
    "machine",
    "balloon",
    "localtime",
];

/// `key` without its number, where it is one of these.
fn kind<'a>(key: &'a str, kinds: &[&str]) -> Option<&'a str> {
    let kind = key.trim_end_matches(|c: char| c.is_ascii_digit());
    (kind != key && kinds.contains(&kind)).then_some(kind)
}

/// The parts of a value: its first word, and its options.
fn parts(value: &str) -> (&str, BTreeMap<&str, &str>) {
    let mut words = value.split(',');
    let first = words.next().unwrap_or_default();
    (
        first,
        words.filter_map(|word| word.split_once('=')).collect(),
    )
}

/// Where a disk lies on its host.
fn file(volume: &str) -> PathBuf {
    match volume.split_once(':') {
        Some(("local", name)) => [LOCAL, name].iter().collect(),
        Some(("local-lvm", name)) => [LOCAL_LVM, name].iter().collect(),
        Some((_, name)) => name.into(),
        None => volume.into(),
    }
}

/// Reads a `.conf` file; the sections behind the first are snapshots.
pub(super) fn parse(text: &str) -> Result<SourceVm, String> {
    let lines = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.starts_with('['));
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut all = BTreeMap::new();
    for line in lines {
        let (key, value) = line.split_once(':').ok_or_else(|| {
            format!("invalid configuration line `{line}`; use /etc/pve/qemu-server/ID.conf")
        })?;
        all.insert(key.trim(), value.trim());
    }
    let number = |key: &str, usual: u64| match all.get(key) {
        Some(text) => text
            .parse()
            .map_err(|_| format!("`{key}: {text}` is not a number")),
        None => Ok(usual),
    };
    let vcpus = number("cores", 1)?.saturating_mul(number("sockets", 1)?);
    let mut found = SourceVm {
        name: (*all.get("name").ok_or("the definition has no name")?).to_owned(),
        vcpus: u32::try_from(vcpus).map_err(|_| "the definition has too many processors")?,
        memory_mib: number("memory", 512)?,
        uefi: all.get("bios") == Some(&"ovmf"),
        uuid: all
            .get("smbios1")
            .and_then(|value| value.split(',').find_map(|part| part.strip_prefix("uuid=")))
            .and_then(uuid),
        ..SourceVm::default()
    };
    if let Some(system) = all.get("ostype") {
        found.runs(system);
    }
    found.rtc_local = match all.get("localtime") {
        Some(local) => *local == "1",
        None => found.os.is_windows(),
    };
    let tags = all
        .get("tags")
        .into_iter()
        .flat_map(|tags| tags.split([';', ',']));
    found.tags = tags.map(plain).filter(|tag| !tag.is_empty()).collect();
    let order = all.get("boot").and_then(|boot| boot.split_once("order="));
    let order: Vec<&str> = match order {
        Some((_, order)) => order.split(';').collect(),
        None => all.get("bootdisk").into_iter().copied().collect(),
    };
    let mut disks = Vec::new();
    for (&key, &value) in &all {
        let (first, options) = parts(value);
        if let Some(bus) = kind(key, &["scsi", "virtio", "ide", "sata"]) {
            if options.get("media") == Some(&"cdrom") {
                found.has_cd_drive(Some(first).filter(|medium| *medium != "none"));
                continue;
            }
            let controller = match bus {
                "scsi" => all.get("scsihw").copied().unwrap_or("lsi"),
                other => other,
            };
            let disk = Disk {
                content: Content::File(file(first)),
                bus: found.bus_for(key, controller),
            };
            let place = order.iter().position(|boots| *boots == key);
            disks.push((place.unwrap_or(usize::MAX), disk));
        } else if kind(key, &["net"]).is_some() {
            interface(&mut found, key, value)?;
        } else if key == "efidisk0" {
            found.secure_boot = found.uefi && options.get("pre-enrolled-keys") == Some(&"1");
        } else if key == "tpmstate0" {
            found.tpm = true;
        } else if !USUAL.contains(&key) {
            found.dropped.push(format!("{key}: {value}"));
        }
    }
    disks.sort_by_key(|(place, _)| *place);
    found.disks = disks.into_iter().map(|(_, disk)| disk).collect();
    Ok(found)
}

fn interface(found: &mut SourceVm, key: &str, value: &str) -> Result<(), String> {
    let (first, options) = parts(value);
    let (model, mac) = first.split_once('=').unzip();
    match options.get("bridge") {
        None => found
            .dropped
            .push(format!("{key}: an interface without a bridge")),
        Some(bridge) if options.contains_key("trunks") => found.has_trunk(bridge),
        Some(bridge) => {
            let nic = Nic {
                bridge: (*bridge).to_owned(),
                mac: mac.map(str::to_ascii_lowercase),
                vlan: options.get("tag").copied().map(vlan).transpose()?,
                model: found.model_for(bridge, model.unwrap_or(first)),
            };
            found.nics.push(nic);
        }
    }
    if options.get("firewall") == Some(&"1") {
        found.dropped.push(format!("{key}: firewall"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::source_vm::{Bus, Os};
    use super::*;

    const DB: &str = "\
#the database
agent: 1
bios: ovmf
boot: order=virtio1;net0
cores: 2
sockets: 2
efidisk0: local-lvm:vm-100-disk-1,size=4M
ide2: local:iso/debian.iso,media=cdrom,size=600M
memory: 4096
name: db.example.net
net0: virtio=BC:24:11:2E:C1:01,bridge=vmbr0,firewall=1,tag=30
scsi0: local-lvm:vm-100-disk-0,size=32G
tags: prod;db
virtio1: local:100/vm-100-disk-2.qcow2,size=8G

[before-update]
name: older
";

    #[test]
    fn a_machine_boots_from_the_disk_that_it_did_and_its_snapshots_are_not_read() {
        let found = parse(DB).unwrap();
        assert_eq!((found.vcpus, found.memory_mib, found.uefi), (4, 4096, true));
        assert_eq!(found.name, "db.example.net");
        let files: Vec<_> = found
            .disks
            .iter()
            .map(|disk| disk.content.to_string())
            .collect();
        assert_eq!(
            files,
            [
                "/var/lib/vz/images/100/vm-100-disk-2.qcow2",
                "/dev/pve/vm-100-disk-0"
            ]
        );
        assert_eq!(
            found.nics[0].to_string(),
            "vmbr0, bc:24:11:2e:c1:01, virtio, VLAN 30"
        );
        assert_eq!(found.tags, ["prod", "db"]);
        assert!(found.changed[0].contains("scsi0 moves from lsi"));
        for word in ["agent", "firewall", "debian.iso"] {
            assert!(
                found.dropped.iter().any(|what| what.contains(word)),
                "{word}: {found:?}"
            );
        }
    }

    #[test]
    fn windows_keeps_what_it_needs_to_boot() {
        let desk = "name: desk\nostype: win11\nbios: ovmf\nefidisk0: a:b,pre-enrolled-keys=1\ntpmstate0: a:c\n\
                    scsihw: virtio-scsi-single\nscsi0: a:d\nide2: none,media=cdrom";
        let found = parse(desk).unwrap();
        assert!(found.secure_boot && found.tpm && found.rtc_local && found.cd_drive);
        assert_eq!((found.os, found.disks[0].bus), (Os::Windows11, Bus::Scsi));
        assert!(found.changed.is_empty() && found.dropped.is_empty());
    }

    #[test]
    fn what_is_no_such_file_is_refused_by_its_line() {
        for (text, word) in [
            ("<domain>", "<domain>"),
            ("cores: many\nname: a", "not a number"),
            ("cores: 1", "no name"),
            ("name: a\nnet0: virtio,bridge=b,tag=5000", "invalid VLAN"),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(word), "{refused}");
        }
    }

    #[test]
    fn the_smbios_uuid_is_read() {
        let found = parse("name: a\nsmbios1: base64=1,uuid=5F0C1A7E-93D2-4B68-A1C4-0E7B2D9F3A56\n")
            .unwrap();
        assert_eq!(
            found.uuid.as_deref(),
            Some("5f0c1a7e-93d2-4b68-a1c4-0e7b2d9f3a56")
        );
    }
}
