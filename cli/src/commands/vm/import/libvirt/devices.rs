//! Reads the `<devices>` element of a libvirt domain.

use cluster_model::replicated::state::{DiskLimits, VlanSet};

use super::super::error::ImportError;
use super::super::settings::Setting;
use super::super::source_vm::{Content, Disk, Nic, SourceVm, vlan};
use crate::output;
use crate::upload::ImageFormat;

/// Devices that every VM has in some form.
const STANDARD: &str = "emulator controller memballoon rng";

pub(super) fn read(vm: &mut SourceVm, devices: &Setting) -> Result<(), ImportError> {
    let mut drives = devices.all("disk");
    // libvirt itself orders the disks of each bus by their target names.
    let buses: Vec<_> = drives
        .iter()
        .map(|drive| drive.peek("target/@bus"))
        .collect();
    drives.sort_by_cached_key(|drive| {
        let boot_order = drive
            .text("boot/@order")
            .and_then(|order| order.parse().ok());
        let name = drive.peek("target/@dev").unwrap_or_default();
        let bus = buses
            .iter()
            .position(|bus| *bus == drive.peek("target/@bus"));
        (boot_order.unwrap_or(u32::MAX), bus, name.len(), name)
    });
    for drive in drives {
        match drive.peek("@device").unwrap_or("disk") {
            "disk" | "lun" => disk(vm, devices, drive)?,
            "cdrom" => {
                vm.add_cd_drive(location(drive).as_deref());
                drive.take();
            }
            _ => {}
        }
    }
    if devices.find("hostdev/boot").is_some() {
        vm.drop_boot_device("in <hostdev>")?;
    }
    let interfaces = devices.all("interface");
    let order = |device: &Setting| device.peek("boot/@order")?.parse::<u32>().ok();
    let booted = (0..interfaces.len()).min_by_key(|at| order(interfaces[*at]).unwrap_or(u32::MAX));
    for (at, device) in interfaces.into_iter().enumerate() {
        interface(vm, device, booted == Some(at))?;
    }
    if let Some(tpm) = devices.find("tpm") {
        vm.tpm = true;
        tpm.accept("backend/@type", "emulator");
        tpm.accept("backend/@version", "2.0");
        tpm.accept("@model", "tpm-crb");
        tpm.ignore("alias");
    }
    for device in &devices.children {
        let kind = device.peek("@type").unwrap_or_default();
        let is_first_port = device.peek("target/@port").is_none_or(|port| port == "0");
        let is_standard = match device.name.as_str() {
            "channel" => device.peek("target/@name") == Some("org.qemu.guest_agent.0"),
            "serial" | "console" => {
                kind == "pty" && is_first_port && device.peek("target/@type") != Some("virtio")
            }
            "input" => matches!(kind, "tablet" | "mouse" | "keyboard"),
            "audio" => kind == "none",
            _ => false,
        };
        if is_standard {
            device.ignore_all();
        } else if device.is("graphics") {
            vm.changed
                .extend((kind != "vnc").then(|| format!("the {kind} display becomes VNC")));
            device.ignore_all();
        } else if device.is("video") {
            let model = device.peek("model/@type").filter(|model| *model != "vga");
            vm.changed
                .extend(model.map(|model| format!("the video adapter {model} becomes vga")));
            device.ignore_all();
        } else if !device.value.is_empty() || device.children.iter().any(|it| it.is("@*")) {
            device.ignore("alias address");
        }
    }
    devices.read();
    devices.ignore(STANDARD);
    Ok(())
}

/// A drive's path, or its pool and volume.
fn location(drive: &Setting) -> Option<String> {
    let source = drive.find("source")?;
    let path = ["@file", "@dev", "@name", "@dir"]
        .into_iter()
        .find_map(|name| source.text(name));
    let in_pool = || {
        Some(format!(
            "{}/{}",
            source.text("@pool")?,
            source.text("@volume")?
        ))
    };
    path.map(str::to_owned).or_else(in_pool)
}

fn disk(vm: &mut SourceVm, devices: &Setting, drive: &Setting) -> Result<(), ImportError> {
    let name = drive.text("target/@dev").unwrap_or_default();
    let controller = match drive.text("target/@bus") {
        Some("scsi") => {
            let index = drive.peek("address/@controller").unwrap_or("0");
            let controller = devices.all("controller").into_iter().find(|it| {
                it.peek("@type") == Some("scsi") && it.peek("@index").unwrap_or("0") == index
            });
            match controller.and_then(|controller| controller.peek("@model")) {
                Some(model) if model.starts_with("virtio") => "virtio-scsi",
                model => model.unwrap_or("lsilogic"),
            }
        }
        Some(bus) => bus,
        None if name.starts_with("vd") => "virtio",
        None => "ide",
    };
    let location = location(drive).unwrap_or_default();
    let format = drive.text("driver/@type").map(ImageFormat::from_name);
    let is_encrypted = drive
        .find("encryption")
        .or(drive.find("source/encryption"))
        .is_some();
    let obstacle = if is_encrypted {
        Some("is encrypted; decrypt it with qemu-img convert --object secret,… first")
    } else if location.is_empty() {
        Some("has no source that can be read as a file; copy it to one")
    } else if drive.find("source/slices").is_some() {
        Some("is only a part of its file; copy that part to a file of its own")
    } else if drive
        .text("blockio/@logical_block_size")
        .is_some_and(|it| it != "512")
    {
        Some(
            "has sectors other than 512 bytes, so the guest would misread it; copy its data to a disk with 512-byte sectors",
        )
    } else if format == Some(None) {
        Some("has an unsupported format; convert it with qemu-img convert -O qcow2")
    } else {
        None
    };
    let limit = |name: &str| drive.lenient(&format!("iotune/{name}_sec")).unwrap_or(0);
    let disk = Disk {
        limits: DiskLimits {
            iops: limit("total_iops"),
            read_iops: limit("read_iops"),
            write_iops: limit("write_iops"),
            bytes_s: limit("total_bytes"),
            read_bytes_s: limit("read_bytes"),
            write_bytes_s: limit("write_bytes"),
        },
        id: name.to_owned(),
        content: Content::File(location.clone().into()),
        location,
        serial: drive.text("serial").map(str::to_owned),
        read_only: drive.find("readonly").map(Setting::read).is_some(),
        format: format.flatten(),
        is_device: matches!(drive.text("@type"), Some("block" | "network")),
        obstacle,
        ..Disk::default()
    };
    drive.label(format!("disk {name}"));
    drive.accept("@device", "disk");
    drive.ignore("source auth encryption backingStore driver alias address @snapshot");
    vm.add_disk(disk, controller)
}

/// Reads a trunk's untagged and tagged VLANs. A native VLAN whose frames keep their tags has no equivalent.
fn trunk(vlans: &Setting) -> Option<(Option<u16>, VlanSet)> {
    let (mut native, mut tagged) = (None, Vec::new());
    for tag in vlans.all("tag") {
        match tag.peek("@nativeMode") {
            None => tagged.push(tag.peek("@id")?),
            Some("untagged") => native = Some(vlan(tag.peek("@id")?).ok()?),
            Some(_) => return None,
        }
    }
    let tagged = VlanSet::parse(&tagged.join(","))?;
    (native.is_some() || !tagged.is_empty()).then(|| {
        vlans.take();
        (native, tagged)
    })
}

/// Reads a limit on both directions, in kilobytes per second. A limit on only one stays unread.
fn rate_bytes_s(vm: &mut SourceVm, device: &Setting) -> Option<u64> {
    let paths = ["bandwidth/inbound/@average", "bandwidth/outbound/@average"];
    let average = |path| device.peek(path)?.parse::<u64>().ok().filter(|it| *it != 0);
    let (inbound, outbound) = (average(paths[0])?, average(paths[1])?);
    for path in paths {
        device.text(path);
    }
    let bytes_s = inbound.max(outbound).checked_mul(1_000)?;
    vm.changed.push(format!(
        "an interface's limits of {inbound} kB/s in and {outbound} kB/s out become {}/s in both directions", output::bytes(bytes_s)
    ));
    Some(bytes_s)
}

fn interface(vm: &mut SourceVm, device: &Setting, boots: bool) -> Result<(), ImportError> {
    let is_trunk = device.peek("vlan/@trunk") == Some("yes") || device.all("vlan/tag").len() > 1;
    let (untagged, trunks) = if !is_trunk {
        let id = device.text("vlan/tag/@id");
        (id.map(vlan).transpose()?, VlanSet::default())
    } else if let Some(vlans) = device.find("vlan").and_then(trunk) {
        let note = "the untagged frames of a trunk interface go to the bridge's default VLAN";
        vm.changed.extend(vlans.0.is_none().then(|| note.into()));
        vlans
    } else {
        vm.drop_trunk(device);
        return Ok(());
    };
    let kind = device.text("@type").unwrap_or_default();
    let (network, bridge) = (
        device.text("source/@network"),
        device.text("source/@bridge"),
    );
    let uplink = (kind == "direct")
        .then(|| device.text("source/@dev"))
        .flatten();
    let name = bridge.or(network).or(uplink).unwrap_or_default();
    if uplink.is_some() {
        vm.changed.push(format!(
            "the macvtap interface on {name} needs a bridge here (--bridge {name}=NEW)"
        ));
        device.accept("source/@mode", "bridge");
    } else if name.is_empty() {
        vm.dropped
            .push(format!("the network connection of type {kind}"));
    }
    let aliases = device.peek("source/@portgroup").into_iter().chain(network);
    let nic = Nic {
        bridge: name.to_owned(),
        aliases: aliases.map(str::to_owned).collect(),
        mac: device.text("mac/@address").map(str::to_owned),
        vlan: untagged,
        trunks,
        boots,
        rate_bytes_s: rate_bytes_s(vm, device),
        mtu: device.number("mtu/@size", "MTU")?,
        link_down: device.text("link/@state") == Some("down"),
        ..Nic::default()
    };
    device.label(format!("interface {}", nic.mac.as_deref().unwrap_or(name)));
    device.ignore("target driver source/@portid");
    vm.add_nic(nic, device.text("model/@type").unwrap_or("rtl8139"))
}
