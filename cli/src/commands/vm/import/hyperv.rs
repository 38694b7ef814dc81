//! Parses the JSON that `hyperv.ps1` writes on a Hyper-V host. Its names are those of the objects of `Get-VM`.

use cluster_model::replicated::state::{DiskLimits, NetworkBoot};
use serde_json::Value;

use super::error::ImportError;
use super::settings::{SETTINGS_MAX, Setting};
use super::source_vm::{Content, Disk, Nic, Os, SourceVm, vlan};
use crate::upload::ImageFormat;

/// The PowerShell command.
pub(super) const COMMAND: &str = include_str!("hyperv.ps1");

const CHECKPOINTS: &str = "has unmerged checkpoints; shut the VM down, run `Get-VMSnapshot -VMName NAME | Remove-VMSnapshot`, \
    wait until the merge has removed the .avhdx files, and export the settings and disks again";

/// Reads the JSON of one VM.
pub(super) fn parse(text: &str) -> Result<SourceVm, ImportError> {
    if text.matches([',', '[', '{']).nth(SETTINGS_MAX).is_some() {
        return Err(ImportError::TooMany {
            what: "settings",
            limit: SETTINGS_MAX,
        });
    }
    // serde_json limits the nesting.
    let json = serde_json::from_str(text).map_err(|error| {
        ImportError::Malformed(format!("invalid JSON: {error}; for the PowerShell command that writes it, see: clusterctl vm import --help"))
    })?;
    let config = match <[Setting; 1]>::try_from(convert("", json)) {
        // If VMs share a name, PowerShell merges their properties into lists.
        Ok([config]) if config.all("Name").len() <= 1 => config,
        Err(all) if all.is_empty() => return Err(ImportError::Missing("VM")),
        _ => {
            return Err(ImportError::Unsupported(
                "the file describes several VMs; export each one separately, with Get-VM -Id if they share a name",
            ));
        }
    };
    let memory: Option<u64> = config.number("MemoryStartup", "memory size")?;
    let mut vm = SourceVm {
        name: config
            .text("Name")
            .or(config.text("VMName"))
            .unwrap_or_default()
            .to_owned(),
        vcpus: config
            .number("ProcessorCount", "number of processors")?
            .ok_or(ImportError::Missing("ProcessorCount"))?,
        uefi: match config
            .text("Generation")
            .ok_or(ImportError::Missing("Generation"))?
        {
            "1" => false,
            "2" => true,
            other => return Err(ImportError::invalid("generation", other)),
        },
        tpm: config.flag("TpmEnabled") == Some(true),
        rtc_follows_os: true,
        ..SourceVm::default()
    };
    let memory = memory.ok_or(ImportError::Missing("MemoryStartup"))?;
    vm.memory_mib = vm.whole_mib("memory", memory);
    security(&mut vm, &config);
    vm.set_uuid(config.text("BIOSGUID"));
    vm.set_serial(config.text("BIOSSerialNumber"));
    if config.flag("DynamicMemoryEnabled") == Some(true) {
        vm.changed.push(format!(
            "dynamic memory becomes a fixed size, the startup memory of {} MiB",
            vm.memory_mib
        ));
    }
    // 6 is the number of VMState.Saved.
    if config.accept("State", "Saved 6 FastSaved Hibernated") {
        return Err(ImportError::Suspended);
    }
    // 3 is the number of VMState.Off.
    if config
        .text("State")
        .is_some_and(|state| !matches!(state, "Off" | "3"))
    {
        vm.unchecked.push("whether the disks are consistent: the VM was not shut down when its settings were exported".into());
    }
    drives(&mut vm, &config)?;
    let adapters = config.all("NetworkAdapters");
    for adapter in &adapters {
        // The boot order does not name the adapter.
        interface(&mut vm, adapter, adapters.len() == 1)?;
    }
    Ok(vm.account_for(&config))
}

/// Converts a JSON value to settings: one for each element of an array, so that a single object equals a list of one.
fn convert(name: &str, value: Value) -> Vec<Setting> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) if text.is_empty() => Vec::new(),
        Value::String(text) => vec![Setting::new(name, text)],
        Value::Array(all) => all.into_iter().flat_map(|it| convert(name, it)).collect(),
        // Windows PowerShell writes an empty result as {}, and wraps some arrays with their length.
        Value::Object(members) if members.is_empty() => Vec::new(),
        Value::Object(mut members)
            if members.contains_key("Count") && members.contains_key("value") =>
        {
            convert(name, members["value"].take())
        }
        Value::Object(members) => {
            let mut setting = Setting::new(name, "");
            setting.children = members
                .into_iter()
                .flat_map(|(name, it)| convert(&name, it))
                .collect();
            vec![setting]
        }
        other => vec![Setting::new(name, other.to_string())],
    }
}

fn security(vm: &mut SourceVm, config: &Setting) {
    // In Hyper-V's OnOffState, On is 0 and Off is 1.
    vm.secure_boot = config.accept("SecureBoot", "On 0 true") && vm.uefi;
    let is_stated = vm.secure_boot || config.accept("SecureBoot", "Off 1 false");
    if vm.uefi && !is_stated {
        vm.changed
            .push("Secure Boot is off, because the file does not have that setting".into());
    }
    if vm.uefi && config.find("TpmEnabled").is_none() {
        vm.changed
            .push("the VM gets no TPM, because the file does not have that setting".into());
    }
    // Only Windows boots with this template.
    if config.text("SecureBootTemplate") == Some("MicrosoftWindows") && vm.secure_boot {
        vm.os = Os::Windows2025;
    }
}

fn drives(vm: &mut SourceVm, config: &Setting) -> Result<(), ImportError> {
    let entries = config.all("BootOrder").into_iter();
    let order: Vec<&str> = entries
        .map(|entry| {
            entry.take();
            entry.peek("Device/Path").unwrap_or(&entry.value)
        })
        .collect();
    if order.first() == Some(&"Network") {
        vm.network_boot = NetworkBoot::First;
    }
    let mut drives = Vec::new();
    for drive in config.all("HardDrives") {
        let is_ide = drive
            .text("ControllerType")
            .map_or(!vm.uefi, |it| matches!(it, "IDE" | "0"));
        let number =
            |key| Ok::<u32, ImportError>(drive.number(key, "controller address")?.unwrap_or(0));
        let path = drive.text("Path").unwrap_or_default();
        let place = order
            .iter()
            .position(|it| it.eq_ignore_ascii_case(path))
            .unwrap_or(usize::MAX);
        let bus = if is_ide { "ide" } else { "scsi" };
        drives.push((
            (
                place,
                bus,
                number("ControllerNumber")?,
                number("ControllerLocation")?,
            ),
            path,
            drive,
        ));
    }
    drives.sort_by_key(|(place, ..)| *place);
    for ((_, bus, controller, location), path, drive) in drives {
        let ending = path
            .rsplit('.')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let (format, obstacle) = match ending.as_str() {
            "vhdx" => (Some(ImageFormat::Vhdx), None),
            "vhd" => (Some(ImageFormat::Vhd), None),
            "avhdx" | "avhd" => (None, Some(CHECKPOINTS)),
            _ => (
                None,
                Some(
                    "is not a VHD or VHDX file; copy it to one with Convert-VHD or New-VHD -SourceDisk",
                ),
            ),
        };
        let id = format!("{bus}{controller}:{location}");
        drive.label(format!("disk {id}"));
        drive.accept("SupportPersistentReservations", "false");
        let iops = drive.lenient("MaximumIOPS").unwrap_or(0);
        if iops != 0 {
            vm.changed.push(format!(
                "the limit of disk {id}, {iops} IOPS of 8 KiB each, becomes {iops} IOPS of any size"
            ));
        }
        let disk = Disk {
            limits: DiskLimits {
                iops,
                ..DiskLimits::default()
            },
            id,
            content: Content::File(path.into()),
            location: path.to_owned(),
            format,
            obstacle,
            ..Disk::default()
        };
        vm.add_disk(disk, &format!("Hyper-V {}", bus.to_ascii_uppercase()))?;
    }
    for drive in config.all("DVDDrives") {
        vm.add_cd_drive(drive.peek("Path"));
        drive.take();
    }
    Ok(())
}

fn interface(vm: &mut SourceVm, adapter: &Setting, boots: bool) -> Result<(), ImportError> {
    // The numbers are those of VMNetworkAdapterVlanMode.
    let access = match adapter.peek("VlanSetting/OperationMode") {
        Some("Untagged" | "0") => None,
        Some("Access" | "1") => Some(vlan(
            adapter.peek("VlanSetting/AccessVlanId").unwrap_or_default(),
        )?),
        Some(_) => {
            vm.drop_trunk(adapter);
            return Ok(());
        }
        None if adapter.peek("VlanSetting").is_some() || !adapter.value.is_empty() => {
            return Err(ImportError::Unsupported(
                "the file lacks the VLAN settings; write it with the PowerShell command in: clusterctl vm import --help",
            ));
        }
        None => None,
    };
    // Set-VMNetworkAdapterIsolation is a second way to assign a VLAN.
    adapter.accept("IsolationMode", "None");
    adapter.accept("DefaultIsolationID", "0");
    let isolated = adapter.peek("DefaultIsolationID").filter(|id| *id != "0");
    let tag = match (access, isolated) {
        (None, Some(id)) if adapter.accept("IsolationMode", "Vlan") => {
            adapter.accept("DefaultIsolationID", id);
            Some(vlan(id)?)
        }
        _ => access,
    };
    adapter
        .all("VlanSetting")
        .into_iter()
        .for_each(Setting::take);
    let switch = adapter.text("SwitchName");
    let nic = Nic {
        bridge: switch.unwrap_or_default().to_owned(),
        mac: adapter.text("MacAddress").map(str::to_owned),
        vlan: tag,
        link_down: switch.is_none(),
        boots,
        ..Nic::default()
    };
    let is_legacy = adapter.flag("IsLegacy") == Some(true);
    vm.add_nic(
        nic,
        if is_legacy {
            "a legacy adapter"
        } else {
            "a Hyper-V adapter"
        },
    )
}
