//! Parses the Open Virtualization Format (DMTF DSP0243), with the extensions of VMware, VirtualBox and oVirt.

mod disks;
mod ovirt;
mod virtualbox;

use super::error::ImportError;
use super::settings::Setting;
use super::source_vm::{Nic, SourceVm};
use super::xml;

/// Kinds of items (`ResourceType` of CIM_ResourceAllocationSettingData).
const PROCESSORS: &str = "3";
const MEMORY: &str = "4";
const IDE: &str = "5";
const ETHERNET: &str = "10";
const CD_DRIVE: &str = "15";
const DVD_DRIVE: &str = "16";
const DISK_DRIVE: &str = "17";
const LOGICAL_DISK: &str = "31";
/// Devices that every VM has in some form: disk controllers, USB and a display.
const STANDARD: [&str; 5] = [IDE, "6", "20", "23", "24"];

/// Descriptions of the package and the product.
const IGNORED: &str = "@* Strings NetworkSection VirtualSystem/@id VirtualSystem/OperatingSystemSection VirtualSystem/BootOrderSection \
    VirtualSystem/EulaSection VirtualSystem/VirtualHardwareSection/System VirtualSystem/VirtualHardwareSection/@transport";
/// The descriptions and the address of an item.
const IGNORED_OF_ITEMS: &str = "@configuration @bound InstanceID ElementName Caption Description Address AddressOnParent Parent slotInfo.*";
/// VMware's settings for the old host and VMware Tools.
const IGNORED_OF_VMWARE: &str = "tools.* powerOpInfo.* nvram pciBridge* hpet0.* svga.* virtualHW.* vmotion.* migrate.* monitor.* flags.* virtual*Supported";

/// Reads the descriptor of one VM.
pub(super) fn parse(text: &str) -> Result<SourceVm, ImportError> {
    let envelope = xml::parse(text)?;
    let mut systems = envelope.all("VirtualSystem");
    systems.extend(envelope.all("VirtualSystemCollection/VirtualSystem"));
    let system = match systems[..] {
        [system] => system,
        [] => {
            return Err(ImportError::Unsupported(
                "the file describes no VM in OVF 1 or 2",
            ));
        }
        _ => {
            return Err(ImportError::Unsupported(
                "the file describes several VMs; export each one separately",
            ));
        }
    };
    let hardware = system
        .find("VirtualHardwareSection")
        .ok_or(ImportError::Missing("hardware section"))?;
    let mut vm = SourceVm {
        name: system
            .text("Name")
            .or(system.peek("@id"))
            .unwrap_or_default()
            .to_owned(),
        vcpus: 1,
        rtc_follows_os: true,
        ..SourceVm::default()
    };
    let os = ["@osType", "OSType", "Description"]
        .into_iter()
        .find_map(|name| system.peek(&format!("OperatingSystemSection/{name}")));
    vm.set_os(os.unwrap_or_default())?;
    let annotation = system.text("AnnotationSection/Annotation");
    vm.set_notes(annotation.or_else(|| system.text("Description")));
    system.ignore("AnnotationSection");
    let is_ovirt = ovirt::is_dialect(&envelope, system);
    // VirtualBox includes its own settings, which are more detailed than its items.
    let machine = system
        .find("Machine")
        .filter(|it| it.find("Hardware").is_some());
    match machine {
        Some(machine) => virtualbox::read(&mut vm, machine)?,
        None if is_ovirt => ovirt::read_system(&mut vm, system)?,
        None => vmware(&mut vm, hardware)?,
    }
    let items = items(&mut vm, &envelope, hardware);
    let mut drives = Vec::new();
    for &item in &items {
        let kind = item.peek("ResourceType").unwrap_or_default();
        let name = item.peek("ElementName").or(item.peek("Caption"));
        let name = name.map_or(format!("a device of type {kind}"), str::to_owned);
        item.label(&name);
        match kind {
            PROCESSORS => processors(&mut vm, item)?,
            MEMORY => {
                let unit = item.text("AllocationUnits").unwrap_or("MegaBytes");
                let size = bytes(item.text("VirtualQuantity").unwrap_or_default(), unit)?;
                vm.memory_mib = vm.whole_mib("memory", size);
            }
            ETHERNET if machine.is_some() => item.take(),
            ETHERNET => interface(&mut vm, item, is_ovirt)?,
            CD_DRIVE | DVD_DRIVE => disks::read_cd_drive(&mut vm, &envelope, system, item),
            DISK_DRIVE | LOGICAL_DISK => drives.push(item),
            _ if item.peek("ResourceSubType") == Some("vmware.vtpm")
                || item.peek("Type") == Some("tpm") =>
            {
                vm.tpm = true;
                item.take();
            }
            _ if STANDARD.contains(&kind) || ovirt::is_standard(item) => item.ignore_all(),
            _ => {
                vm.dropped
                    .push(item.peek("Device").map_or(name, str::to_owned));
                item.take();
            }
        }
        item.text("ResourceType");
        item.accept("Reservation", "0");
        item.ignore(IGNORED_OF_ITEMS);
        if is_ovirt {
            item.ignore(ovirt::IGNORED_OF_ITEMS);
        }
    }
    if vm.memory_mib == 0 {
        return Err(ImportError::Missing("valid memory size"));
    }
    disks::read(
        &mut vm,
        &disks::Descriptor {
            envelope: &envelope,
            system,
            items: &items,
            is_ovirt,
        },
        drives,
    )?;
    let properties = system.all("ProductSection/Property").len();
    if properties > 0 {
        vm.dropped.push(format!(
            "OVF properties ({properties}), which are not passed to the guest"
        ));
    }
    system.ignore("ProductSection");
    envelope.ignore(IGNORED);
    // In this format an empty or false value means that a feature is not used.
    envelope.ignore_where(&|it| {
        let is_unused = it.value.eq_ignore_ascii_case("false")
            || (it.value.is_empty() && it.children.is_empty());
        is_unused || it.is("Info") || it.is("@required")
    });
    Ok(vm.account_for(&envelope))
}

/// The VM's devices. If it has several configurations, these are the default one's.
fn items<'a>(vm: &mut SourceVm, envelope: &Setting, hardware: &'a Setting) -> Vec<&'a Setting> {
    let configurations = envelope.all("DeploymentOptionSection/Configuration");
    let default = configurations
        .iter()
        .find(|it| it.peek("@default") == Some("true"));
    let chosen = default
        .or(configurations.first())
        .and_then(|it| it.peek("@id"));
    if let Some(chosen) = chosen.filter(|_| configurations.len() > 1) {
        vm.dropped
            .push(format!("configurations other than {chosen}"));
    }
    envelope.ignore("DeploymentOptionSection");
    let applies = |item: &&Setting| {
        item.peek("@bound").is_none_or(|bound| bound == "normal")
            && item
                .peek("@configuration")
                .is_none_or(|all| all.split(' ').any(|one| Some(one) == chosen))
    };
    let items = hardware
        .children
        .iter()
        .filter(|it| it.name.ends_with("Item"));
    let (items, others): (Vec<_>, _) = items.partition(applies);
    others.into_iter().for_each(Setting::take);
    items
}

fn vmware(vm: &mut SourceVm, hardware: &Setting) -> Result<(), ImportError> {
    vm.uefi = hardware.is_uefi("firmware", ["bios", "efi"])?;
    let keys = [
        "bootOptions.efiSecureBootEnabled",
        "uefi.secureBoot.enabled",
    ];
    vm.secure_boot = keys.map(|key| hardware.flag(key)).contains(&Some(true)) && vm.uefi;
    vm.set_uuid(hardware.text("uuid"));
    hardware.ignore(IGNORED_OF_VMWARE);
    Ok(())
}

fn processors(vm: &mut SourceVm, item: &Setting) -> Result<(), ImportError> {
    let count = |name| item.number::<u32>(name, "number of processors");
    item.ignore("AllocationUnits");
    let total = count("VirtualQuantity")?;
    // oVirt states the topology instead.
    let Some(sockets) = count("num_of_sockets")? else {
        vm.vcpus = total.ok_or(ImportError::Missing("number of processors"))?;
        if let Some(cores) = item.lenient("CoresPerSocket") {
            vm.set_cores_per_socket(cores);
            item.ignore("CoresPerSocket/@required");
        }
        return Ok(());
    };
    let (cores, threads) = (count("cpu_per_socket")?, count("threads_per_cpu")?);
    let (cores, threads) = (cores.unwrap_or(1), threads.unwrap_or(1));
    vm.vcpus = sockets.saturating_mul(cores).saturating_mul(threads);
    vm.set_topology(sockets, cores, threads);
    Ok(())
}

fn interface(vm: &mut SourceVm, item: &Setting, is_ovirt: bool) -> Result<(), ImportError> {
    let address = item
        .text("MACAddress")
        .or(item.peek("Address").filter(|_| !is_ovirt));
    let states = ["AutomaticAllocation", "Linked", "IsPlugged"].map(|name| item.flag(name));
    let nic = Nic {
        bridge: item.text("Connection").unwrap_or_default().to_owned(),
        // Some exporters put a slot number there.
        mac: address.filter(|it| it.len() >= 12).map(str::to_owned),
        link_down: states.contains(&Some(false)),
        ..Nic::default()
    };
    item.ignore("connectable.* wakeOnLanEnabled uptCompatibilityEnabled");
    let note = format!(
        "the VLAN of {}, which the descriptor does not state",
        nic.bridge
    );
    if !nic.bridge.is_empty() && !vm.unchecked.contains(&note) {
        vm.unchecked.push(note);
    }
    let card = item.text("ResourceSubType").unwrap_or("an unnamed card");
    vm.add_nic(nic, if is_ovirt { ovirt::card(card) } else { card })
}

/// Converts a quantity in units such as `byte * 2^20` or `MegaBytes` to bytes.
fn bytes(quantity: &str, unit: &str) -> Result<u64, ImportError> {
    let power = |text: &str| {
        let (base, exponent) = text.strip_prefix("byte*")?.split_once('^')?;
        base.parse::<u64>()
            .ok()?
            .checked_pow(exponent.parse().ok()?)
    };
    let each = match unit.to_ascii_lowercase().replace(' ', "").as_str() {
        "byte" | "bytes" => Some(1),
        "kilobytes" | "kb" => Some(1 << 10),
        "megabytes" | "mb" => Some(1 << 20),
        "gigabytes" | "gb" => Some(1 << 30),
        other => power(other),
    };
    let all = each.and_then(|each| each.checked_mul(quantity.parse().ok()?));
    all.ok_or_else(|| ImportError::invalid("size", &format!("{quantity} {unit}")))
}
