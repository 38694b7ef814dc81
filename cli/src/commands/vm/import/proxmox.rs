//! Parses Proxmox VE VM configurations (qm.conf(5)).

mod cloud_init;
mod syntax;

use std::path::{Path, PathBuf};

use base64::Engine;
use cluster_model::replicated::state::{DiskLimits, NetworkBoot, VlanSet};
use percent_encoding::percent_decode_str;

use super::error::ImportError;
use super::settings::{self, Setting};
use super::source_vm::{Content, Disk, Nic, SourceVm, plain, vlan};
use super::tuning::CPU_WEIGHT_MAX;
use crate::upload::ImageFormat;

/// The disk directory of the default storage `local`.
const LOCAL: &str = "/var/lib/vz/images";
/// The device directory of the default storage `local-lvm`.
const LOCAL_LVM: &str = "/dev/pve";

/// The buses, in the order in which Proxmox VE looks for a disk to boot from.
const BUSES: [&str; 4] = ["ide", "scsi", "virtio", "sata"];
/// Settings of the old host, and devices that every VM has.
const IGNORED: &str = "meta vmgenid digest parent scsihw hotplug rng0 agent/type";
const IGNORED_OF_DISKS: &str = "cache aio iothread discard detect_zeroes queues";

/// Reads a `.conf` file.
pub(super) fn parse(text: &str) -> Result<SourceVm, ImportError> {
    let lines = settings::lines(text);
    let end = lines.iter().position(|(_, line)| line.starts_with('['));
    let (current, sections) = lines.split_at(end.unwrap_or(lines.len()));
    let (config, skipped) = syntax::read(text, current)?;
    if config.find("rootfs").is_some() {
        return Err(ImportError::Unsupported(
            "this is an LXC container, which cannot boot as a VM",
        ));
    }
    if let Some(architecture) = config.text("arch").filter(|it| *it != "x86_64") {
        return Err(ImportError::Architecture(architecture.into()));
    }
    if config.peek("vmstate").is_some()
        || matches!(config.peek("lock"), Some("suspended" | "suspending"))
    {
        return Err(ImportError::Suspended);
    }
    let memory = if config.find("memory/current").is_some() {
        "memory/current"
    } else {
        "memory"
    };
    let mut vm = SourceVm {
        name: config.text("name").unwrap_or_default().to_owned(),
        memory_mib: config.number(memory, "memory size")?.unwrap_or(512),
        uefi: config.is_uefi("bios", ["seabios", "ovmf"])?,
        tpm: config
            .text("tpmstate0")
            .or(config.text("tpmstate0/file"))
            .is_some(),
        dropped: skipped,
        ..SourceVm::default()
    };
    processors(&mut vm, &config)?;
    // The older, smaller firmware has no Secure Boot.
    vm.secure_boot = config.flag("efidisk0/pre-enrolled-keys") == Some(true)
        && config.accept("efidisk0/efitype", "4m")
        && vm.uefi;
    if vm.tpm && config.text("tpmstate0/version") != Some("v2.0") {
        vm.changed.push("the TPM 1.2 becomes a TPM 2.0".into());
    }
    vm.set_os(config.text("ostype").unwrap_or_default())?;
    vm.rtc_local = config.flag("localtime").unwrap_or(vm.os.is_windows());
    let tags = config
        .text("tags")
        .unwrap_or_default()
        .split([';', ',', ' ']);
    for tag in tags.filter(|tag| !tag.is_empty()) {
        match plain(tag) {
            name if name.is_empty() => vm.dropped.push(format!("tag {tag}")),
            name => {
                vm.changed
                    .extend((name != tag).then(|| format!("tag {tag} becomes {name}")));
                vm.tags.push(name);
            }
        }
    }
    identity(&mut vm, &config);
    let has_cloud_init = drives(&mut vm, &config)?;
    let mut interfaces = Vec::new();
    let devices = numbered(&config, "net");
    // The older form of the boot order names no NIC, and tries all of them.
    let order = config
        .peek("boot/order")
        .and_then(|it| it.split(';').next());
    let booted = order.or(devices.first().map(|(_, device)| device.name.as_str()));
    for &(number, device) in &devices {
        let boots = booted == Some(device.name.as_str());
        interfaces.extend(interface(&mut vm, device, boots)?.then_some(number));
    }
    if has_cloud_init {
        cloud_init::read(&mut vm, &config, &interfaces);
    }
    for (path, values) in [
        ("balloon", "0"),
        ("onboot", "0"),
        ("template", "0"),
        ("acpi", "1"),
        ("kvm", "1"),
        ("tablet", "1"),
        ("vga", "std"),
        ("serial0", "socket"),
        ("agent", "0 1"),
        ("agent/enabled", "0 1"),
    ] {
        config.accept(path, values);
    }
    config.ignore("efidisk0 tpmstate0/size");
    config.ignore(IGNORED);
    vm.set_notes(Some(&syntax::notes(text)));
    vm = vm.account_for(&config);
    report_sections(&mut vm, sections);
    Ok(vm)
}

/// The keys `KIND0`, `KIND1` and so on, by number.
fn numbered<'a>(config: &'a Setting, kind: &str) -> Vec<(u32, &'a Setting)> {
    let number =
        |setting: &'a Setting| Some((setting.name.strip_prefix(kind)?.parse().ok()?, setting));
    let mut found: Vec<_> = config.children.iter().filter_map(number).collect();
    found.sort_by_key(|(number, _)| *number);
    found
}

fn processors(vm: &mut SourceVm, config: &Setting) -> Result<(), ImportError> {
    let count = |key| config.number::<u32>(key, "number of processors");
    let sockets = count("sockets")?.or(count("smp")?).unwrap_or(1);
    let cores = count("cores")?.unwrap_or(1);
    vm.vcpus = count("vcpus")?.unwrap_or(cores.saturating_mul(sockets));
    vm.set_topology(sockets, cores, 1);
    if config.flag("numa") == Some(true) {
        vm.compute.numa_nodes = vm.compute.sockets;
    }
    vm.compute.huge_page_mib = config.converted("hugepages", |size| match size {
        "2" | "any" => Some(2),
        "1024" => Some(1_024),
        _ => None,
    });
    if config.peek("hugepages") == Some("any") {
        vm.changed
            .push("huge pages of any size become pages of 2 MiB".into());
    }
    if let Some(units) = config.lenient::<u32>("cpuunits").filter(|it| *it != 0) {
        // Proxmox VE has used cgroup v2 since version 7, and limits the value to its range.
        vm.set_cpu_weight(&format!("cpuunits {units}"), units.min(CPU_WEIGHT_MAX), 100);
    }
    if let Some(model) = config.text("cpu").or(config.text("cpu/cputype")) {
        vm.changed.push(format!(
            "the CPU model {model} becomes common (vm set --cpu-model)"
        ));
    }
    let machine = config
        .text("machine")
        .or(config.text("machine/type"))
        .unwrap_or("i440fx");
    if !machine.contains("q35") {
        vm.changed
            .push(format!("the machine type {machine} becomes q35"));
    }
    Ok(())
}

fn identity(vm: &mut SourceVm, config: &Setting) {
    vm.set_uuid(config.text("smbios1/uuid"));
    let is_encoded = config.flag("smbios1/base64") == Some(true);
    let serial = config.text("smbios1/serial").map(|serial| {
        let decoded = base64::engine::general_purpose::STANDARD
            .decode(serial)
            .ok()
            .filter(|_| is_encoded);
        decoded.map_or(serial.to_owned(), |it| {
            String::from_utf8_lossy(&it).into_owned()
        })
    });
    vm.set_serial(serial.as_deref());
}

/// Reads the disks and CD drives, and returns whether one is a cloud-init drive.
fn drives(vm: &mut SourceVm, config: &Setting) -> Result<bool, ImportError> {
    let volume = |drive: &Setting| {
        let named = drive.text("file").or(drive.text("volume"));
        named.unwrap_or(drive.read()).to_owned()
    };
    let mut disks = Vec::new();
    let mut has_cloud_init = false;
    for bus in BUSES {
        for (number, drive) in numbered(config, bus) {
            let volume = volume(drive);
            let stem = Path::new(&volume).with_extension("");
            if stem.to_string_lossy().ends_with("cloudinit") {
                has_cloud_init = true;
                drive.take();
            } else if drive.peek("media") == Some("cdrom")
                || volume.contains(":iso/")
                || matches!(&*volume, "none" | "cdrom")
            {
                vm.add_cd_drive(Some(volume.as_str()).filter(|medium| *medium != "none"));
                drive.take();
            } else {
                disks.push((bus, number, drive, volume));
            }
        }
    }
    let legacy = config.text("boot").or(config.text("boot/legacy"));
    let boot_disk = config.text("bootdisk");
    let first = disks.first().map(|(_, _, drive, _)| drive.name.as_str());
    let order = config
        .text("boot/order")
        .or(boot_disk)
        .or(first)
        .unwrap_or_default();
    if order.starts_with("net") || legacy.is_some_and(|it| it.starts_with('n')) {
        vm.network_boot = NetworkBoot::First;
    }
    disks.sort_by_cached_key(|(bus, number, drive, _)| {
        let place = order.split(';').position(|name| name == drive.name);
        (place.unwrap_or(usize::MAX), *bus, *number)
    });
    for (bus, _, drive, volume) in disks {
        let controller = match bus {
            "scsi" => config.peek("scsihw").unwrap_or("lsi"),
            other => other,
        };
        vm.add_disk(disk(drive, volume)?, controller)?;
    }
    for device in order.split(';') {
        if device.starts_with("hostpci") || device.starts_with("usb") {
            vm.drop_boot_device(device)?;
        }
    }
    Ok(has_cloud_init)
}

fn disk(drive: &Setting, volume: String) -> Result<Disk, ImportError> {
    let path: PathBuf = match volume.split_once(':').filter(|_| !volume.starts_with('/')) {
        Some(("local", name)) => [LOCAL, name].iter().collect(),
        Some(("local-lvm", name)) => [LOCAL_LVM, name].iter().collect(),
        Some((_, name)) => name.into(),
        None => volume.clone().into(),
    };
    // File storages name the format in the ending. Other volumes are devices.
    let ending = path
        .extension()
        .and_then(|it| ImageFormat::from_name(it.to_str()?));
    let size = |text| bytes(text).ok_or_else(|| ImportError::invalid("disk size", text));
    drive.accept("media", "disk");
    drive.ignore(IGNORED_OF_DISKS);
    Ok(Disk {
        id: drive.name.clone(),
        format: drive
            .text("format")
            .and_then(ImageFormat::from_name)
            .or(ending),
        is_device: ending.is_none(),
        content: Content::File(path),
        location: volume,
        serial: drive.text("serial").map(decode),
        read_only: drive.flag("ro") == Some(true),
        limits: limits(drive),
        size_bytes: drive.text("size").map(size).transpose()?,
        ..Disk::default()
    })
}

fn limits(drive: &Setting) -> DiskLimits {
    let iops = |suffix: &str| drive.lenient(&format!("iops{suffix}")).unwrap_or(0);
    let bytes_s = |suffix: &str| {
        let rate = drive.converted(&format!("mbps{suffix}"), mebibytes);
        rate.or_else(|| drive.lenient(&format!("bps{suffix}")))
            .unwrap_or(0)
    };
    DiskLimits {
        iops: iops(""),
        read_iops: iops("_rd"),
        write_iops: iops("_wr"),
        bytes_s: bytes_s(""),
        read_bytes_s: bytes_s("_rd"),
        write_bytes_s: bytes_s("_wr"),
    }
}

/// Converts a rate to bytes. The manual of Proxmox VE says megabytes, but its code multiplies by 1024².
fn mebibytes(number: &str) -> Option<u64> {
    bytes(&format!("{number}M"))
}

/// Parses a size such as `32G`, `4.5G` or `512`.
fn bytes(size: &str) -> Option<u64> {
    let power = "KMGT"
        .find(size.chars().last()?)
        .map_or(0, |at| at as i32 + 1);
    let number: f64 = size[..size.len() - usize::from(power > 0)].parse().ok()?;
    (number >= 0.0).then(|| (number * 1024_f64.powi(power)) as u64)
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Reads a NIC, and returns whether the VM keeps it.
fn interface(vm: &mut SourceVm, device: &Setting, boots: bool) -> Result<bool, ImportError> {
    let trunks = device.converted("trunks", VlanSet::parse);
    if trunks.is_none() && device.find("trunks").is_some() {
        vm.drop_trunk(device);
        return Ok(false);
    }
    // The common form is MODEL=MAC.
    let models = [
        "virtio", "e1000*", "vmxnet3", "rtl8139", "ne2k_*", "pcnet", "i825*",
    ];
    let card = models.into_iter().find_map(|model| device.find(model));
    let mac = card.map(Setting::read).or(device.text("macaddr"));
    let model = card.map(|card| card.name.as_str()).or(device.text("model"));
    let inherits_mtu = device.peek("mtu") == Some("1");
    let nic = Nic {
        bridge: device.text("bridge").unwrap_or_default().to_owned(),
        mac: mac.filter(|mac| !mac.is_empty()).map(str::to_owned),
        vlan: device.text("tag").map(vlan).transpose()?,
        mtu: if inherits_mtu {
            None
        } else {
            device.number("mtu", "MTU")?
        },
        link_down: device.flag("link_down") == Some(true),
        trunks: trunks.unwrap_or_default(),
        boots,
        rate_bytes_s: device.converted("rate", mebibytes).filter(|it| *it != 0),
        ..Nic::default()
    };
    device.accept("firewall", "0");
    device.ignore("queues");
    vm.add_nic(nic, model.unwrap_or_else(|| device.read()))?;
    Ok(true)
}

/// Reports the sections after the current configuration: pending changes and snapshots.
fn report_sections(vm: &mut SourceVm, lines: &[(usize, &str)]) {
    for section in lines.chunk_by(|_, (_, next)| !next.starts_with('[')) {
        let name = section[0].1.trim_matches(['[', ']']);
        if name.eq_ignore_ascii_case("pending") {
            let keys = section[1..]
                .iter()
                .filter_map(|(_, line)| line.split(':').next());
            vm.dropped.push(format!(
                "pending changes to: {}",
                keys.collect::<Vec<_>>().join(", ")
            ));
        } else if name.starts_with("special:") {
            vm.ignored.insert(name.to_owned());
        } else {
            vm.dropped.push(format!("snapshot {name}"));
        }
    }
}
