//! Parses the `.vmx` file of a VMware ESXi, Workstation or Fusion VM.

use std::collections::BTreeMap;

use super::error::ImportError;
use super::settings::{self, Setting};
use super::source_vm::{Content, Disk, Nic, SourceVm};
use crate::upload::ImageFormat;

/// The buses, in the order in which VMware's firmware looks for a disk to boot from.
const BUSES: [&str; 4] = ["scsi", "ide", "sata", "nvme"];

/// Settings of the old host and of VMware Tools, and devices that every VM has.
const IGNORED: &str = "config virtualHW nvram extendedConfigFile pciBridge* hpet0 svga vmotion migrate monitor tools toolsInstallManager \
    toolScripts powerType cleanShutdown softPowerOff vc uuid/location uuid/action vm numa/autosize* guestOS/detailed* guestInfo/detailed* \
    sched/swap* sched/scsi* usb usb:* usb_xhci* ehci gui mks RemoteDisplay vmxstats log vmci0/id */pciSlotNumber */sasWWID";

/// Reads a `.vmx` file.
pub(super) fn parse(text: &str) -> Result<SourceVm, ImportError> {
    let config = read_keys(text)?;
    let Some(memory_mib) = config.number("memsize", "memory size")? else {
        return Err(match config.find("encryption") {
            Some(_) => ImportError::Unsupported(
                "the VM is encrypted; remove its encryption in VMware first",
            ),
            None => ImportError::Missing("memory size (memsize)"),
        });
    };
    if config.peek("checkpoint/vmState").is_some() {
        return Err(ImportError::Suspended);
    }
    let mut vm = SourceVm {
        name: config.text("displayName").unwrap_or_default().to_owned(),
        vcpus: config
            .number("numvcpus", "number of processors")?
            .unwrap_or(1),
        memory_mib,
        uefi: config.is_uefi("firmware", ["bios", "efi"])?,
        tpm: config.flag("vtpm/present") == Some(true),
        rtc_follows_os: true,
        ..SourceVm::default()
    };
    vm.secure_boot = config.flag("uefi/secureBoot.enabled") == Some(true) && vm.uefi;
    vm.set_os(config.text("guestOS").unwrap_or_default())?;
    if config.find("encryption/keySafe").is_some() {
        vm.unchecked.push(
            "whether the disks are encrypted: the VM has an encryption key, possibly only for its TPM"
                .into(),
        );
    }
    if let Some(cores) = config.lenient("cpuid/coresPerSocket") {
        vm.set_cores_per_socket(cores);
    }
    vm.set_notes(config.text("annotation"));
    identity(&mut vm, &config);
    drives(&mut vm, &config)?;
    let number = |device: &Setting| device.name.get("ethernet".len()..)?.parse::<u32>().ok();
    let mut devices = config.all("ethernet*");
    devices.retain(|device| number(device).is_some() && is_present(device));
    devices.sort_by_key(|device| number(device));
    for device in devices {
        interface(&mut vm, device)?;
    }
    config.ignore("vtpm");
    config.ignore(IGNORED);
    config.ignore_where(&|it| {
        it.peek("present")
            .is_some_and(|present| present.eq_ignore_ascii_case("false"))
    });
    config.ignore_where(&|it| it.value.is_empty() && it.children.is_empty());
    Ok(vm.account_for(&config))
}

/// Groups the keys by their first part: `scsi0:0.fileName` becomes `scsi0:0/fileName`.
fn read_keys(text: &str) -> Result<Setting, ImportError> {
    let is_key = |key: &str| !key.is_empty() && !key.contains([' ', '<', '"']);
    let mut config = Setting::default();
    let mut groups = BTreeMap::new();
    for (key, value) in settings::pairs(&settings::lines(text), '=', is_key)? {
        let quoted = value
            .strip_prefix('"')
            .and_then(|rest| rest.split('"').next());
        let value = unescape(quoted.unwrap_or(&value));
        let (group, rest) = key.split_once('.').unwrap_or((&key, ""));
        if group.is_empty() && rest == "encoding" {
            continue;
        }
        let at = *groups.entry(group.to_ascii_lowercase()).or_insert_with(|| {
            config.children.push(Setting::new(group, ""));
            config.children.len() - 1
        });
        match rest {
            "" => config.children[at].value = value,
            _ => config.children[at].children.push(Setting::new(rest, value)),
        }
    }
    Ok(config)
}

/// VMware writes special characters as `|` and two hexadecimal digits.
fn unescape(value: &str) -> String {
    let encoded = value.replace('%', "%25").replace('|', "%");
    percent_encoding::percent_decode_str(&encoded)
        .decode_utf8_lossy()
        .into_owned()
}

fn is_present(device: &Setting) -> bool {
    device.accept("present", "true")
}

fn identity(vm: &mut SourceVm, config: &Setting) {
    let Some(text) = config.text("uuid/bios") else {
        return;
    };
    let Ok(raw) = uuid::Uuid::try_parse(&text.replace([' ', '-'], "")) else {
        return vm.set_uuid(Some(text));
    };
    // The file has the bytes of the SMBIOS table. Windows reads the first three fields as little-endian, and so does Linux
    // with SMBIOS 2.7, which is the default with UEFI and from hardware version 12 on.
    let version = config
        .peek("virtualHW/version")
        .and_then(|it| it.parse::<u32>().ok());
    let has_smbios_2_7 = config
        .flag("acpi/smbiosVersion2.7")
        .unwrap_or(vm.uefi || version >= Some(12));
    let seen = if vm.os.is_windows() || has_smbios_2_7 {
        uuid::Uuid::from_bytes_le(raw.into_bytes())
    } else {
        raw
    };
    vm.set_uuid(Some(&seen.to_string()));
    vm.set_serial(Some(
        config
            .text("serialNumber")
            .unwrap_or(&format!("VMware-{text}")),
    ));
}

fn drives(vm: &mut SourceVm, config: &Setting) -> Result<(), ImportError> {
    let order = config.text("bios/hddOrder").unwrap_or_default();
    let mut drives = Vec::new();
    for (rank, bus) in BUSES.into_iter().enumerate() {
        for device in config.all(&format!("{bus}*")) {
            let address = &device.name[bus.len()..];
            let numbers = address
                .split_once(':')
                .and_then(|(a, b)| a.parse::<u32>().ok().zip(b.parse::<u32>().ok()));
            match numbers {
                Some(numbers) if is_present(device) => {
                    let place = order.split(',').position(|name| device.is(name.trim()));
                    drives.push(((place.unwrap_or(usize::MAX), rank, numbers), device));
                }
                None if address.parse::<u32>().is_ok() => device.ignore_all(),
                _ => {}
            }
        }
    }
    drives.sort_by_key(|(place, _)| *place);
    for ((_, rank, (controller, _)), drive) in drives {
        let kind = drive
            .text("deviceType")
            .unwrap_or_default()
            .to_ascii_lowercase();
        let file = drive.text("fileName").unwrap_or_default();
        if kind.contains("cdrom") {
            vm.add_cd_drive(Some(file).filter(|file| {
                kind == "cdrom-image" && !matches!(*file, "" | "emptyBackingString")
            }));
            drive.take();
            continue;
        }
        let stem = file.to_ascii_lowercase();
        let suffix = stem
            .strip_suffix(".vmdk")
            .and_then(|stem| stem.rsplit_once('-'));
        let is_snapshot = suffix.is_some_and(|(_, it)| {
            it.len() == 6 && it.starts_with('0') && it.parse::<u32>().is_ok()
        });
        let disk = Disk {
            id: drive.name.to_ascii_lowercase(),
            content: Content::File(file.into()),
            location: file.to_owned(),
            format: Some(ImageFormat::Vmdk),
            obstacle: is_snapshot.then_some("has snapshots; merge them in VMware with Delete All in the snapshot manager, and copy the VM again"),
            ..Disk::default()
        };
        drive.accept("mode", "persistent");
        drive.ignore("redo");
        let bus = BUSES[rank];
        let model = config.peek(&format!("{bus}{controller}/virtualDev"));
        vm.add_disk(disk, model.unwrap_or(bus))?;
    }
    Ok(())
}

fn interface(vm: &mut SourceVm, device: &Setting) -> Result<(), ImportError> {
    let names = ["networkName", "dvs.portgroupId", "vnet", "connectionType"];
    let names: Vec<&str> = names
        .into_iter()
        .filter_map(|key| device.text(key))
        .collect();
    let (chosen, generated) = (device.text("address"), device.text("generatedAddress"));
    let mac = if device
        .text("addressType")
        .is_some_and(|it| it.eq_ignore_ascii_case("static"))
    {
        chosen.or(generated)
    } else {
        generated.or(chosen)
    };
    let nic = Nic {
        bridge: (*names.first().unwrap_or(&"bridged")).to_owned(),
        mac: mac.map(str::to_owned),
        link_down: device.flag("startConnected") == Some(false),
        ..Nic::default()
    };
    device.ignore("generatedAddressOffset dvs.* uptCompatibility shares displayName");
    if device
        .find("networkName")
        .or(device.find("dvs.portgroupId"))
        .is_some()
    {
        vm.unchecked.push(format!(
            "the VLAN of {}: VMware keeps it in the port group, not in the VM",
            nic.bridge
        ));
    }
    vm.add_nic(
        nic,
        device
            .text("virtualDev")
            .unwrap_or("the default VMware adapter"),
    )
}
