//! Parses the Open Virtualization Format (DMTF DSP0243, versions 1 and 2), with VMware's and VirtualBox's extensions.
//!
//! ```text
//!  Item (a disk) ─ HostResource ─► DiskSection/Disk ─ fileRef ─► References/File ─ href ─► a file of the package
//!        └─ Parent ─► Item (its controller)
//! ```

use roxmltree::Node;

use super::source_vm::{Content, Disk, Nic, Packed, SourceVm};
use super::xml::{self, all_below, attribute, below, child, children, text};

/// Kinds of items (`ResourceType` of CIM_ResourceAllocationSettingData).
const PROCESSORS: &str = "3";
const MEMORY: &str = "4";
const IDE: &str = "5";
const ETHERNET: &str = "10";
const CD_DRIVE: &str = "15";
const DVD_DRIVE: &str = "16";
const DISK_DRIVE: &str = "17";
const LOGICAL_DISK: &str = "31";
/// What every machine has here in some form: controllers of disks, a serial port, USB, a screen.
const USUAL: [&str; 6] = [IDE, "6", "20", "21", "23", "24"];

/// Reads the description of one machine.
pub(super) fn parse(description: &str) -> Result<SourceVm, String> {
    let document = xml::parse(description)?;
    let envelope = document.root_element();
    let system = match all_below(envelope, "VirtualSystem").collect::<Vec<_>>()[..] {
        [system] => system,
        [] => return Err("the file describes no VM in OVF 1 or 2".into()),
        _ => return Err("the file describes several VMs; export each one separately".into()),
    };
    let hardware =
        child(system, "VirtualHardwareSection").ok_or("the definition has no hardware section")?;
    let name = text(system, "Name").or(attribute(system, "id"));
    let mut found = SourceVm {
        name: name.ok_or("the definition has no name")?.to_owned(),
        vcpus: 1,
        ..SourceVm::default()
    };
    let os = child(system, "OperatingSystemSection");
    let os = os.and_then(|os| {
        attribute(os, "osType")
            .or(text(os, "OSType"))
            .or(text(os, "Description"))
    });
    found.runs(os.unwrap_or_default());
    // VirtualBox has its own settings in it, and they say more than its items.
    let settings = child(system, "Machine").and_then(|machine| child(machine, "Hardware"));
    match settings {
        Some(settings) => virtualbox(&mut found, settings),
        None => vmware(&mut found, hardware),
    }
    let items = items(&mut found, envelope, hardware);
    let mut disks = Vec::new();
    for &item in &items {
        let quantity = text(item, "VirtualQuantity").unwrap_or_default();
        match text(item, "ResourceType").unwrap_or_default() {
            PROCESSORS => {
                found.vcpus = quantity
                    .parse()
                    .map_err(|_| format!("invalid number of processors `{quantity}`"))?;
            }
            MEMORY => {
                let unit = text(item, "AllocationUnits").unwrap_or("MegaBytes");
                found.memory_mib = bytes(quantity, unit)?.div_ceil(1 << 20);
            }
            ETHERNET if settings.is_some() => {}
            ETHERNET => interface(
                &mut found,
                text(item, "Connection"),
                text(item, "Address"),
                text(item, "ResourceSubType"),
            ),
            CD_DRIVE | DVD_DRIVE => found.has_cd_drive(text(item, "HostResource")),
            DISK_DRIVE | LOGICAL_DISK => disks.push(item),
            usual if USUAL.contains(&usual) => {}
            _ if text(item, "ResourceSubType") == Some("vmware.vtpm") => found.tpm = true,
            other => {
                let name = text(item, "ElementName").or(text(item, "Caption"));
                found
                    .dropped
                    .push(name.map_or(format!("a device of type {other}"), str::to_owned));
            }
        }
    }
    if found.memory_mib == 0 {
        return Err("the definition has no valid memory size".into());
    }
    disks.sort_by_cached_key(|&disk| {
        let id = text(disk, "InstanceID");
        let place = children(system, "BootOrderSection")
            .position(|boots| attribute(boots, "instanceId") == id);
        place.unwrap_or(usize::MAX)
    });
    for disk in disks {
        let content = content(envelope, disk)?;
        let bus = found.bus_for(
            &content.to_string(),
            controller(&items, disk).unwrap_or("an unnamed controller"),
        );
        found.disks.push(Disk { content, bus });
    }
    if all_below(system, "ProductSection").any(|product| child(product, "Property").is_some()) {
        found
            .dropped
            .push("OVF properties, which are not passed to the guest".into());
    }
    Ok(found)
}

/// Its devices; where it comes in several sizes, those of the usual one.
fn items<'a>(
    found: &mut SourceVm,
    envelope: Node<'a, 'a>,
    hardware: Node<'a, 'a>,
) -> Vec<Node<'a, 'a>> {
    let size = child(envelope, "DeploymentOptionSection").and_then(|sizes| {
        let usual = children(sizes, "Configuration")
            .find(|size| attribute(*size, "default") == Some("true"));
        attribute(usual.or(child(sizes, "Configuration"))?, "id")
    });
    found
        .dropped
        .extend(size.map(|size| format!("configurations other than {size}")));
    let counts = |item: &Node<'a, 'a>| {
        item.tag_name().name().ends_with("Item")
            && attribute(*item, "bound").is_none_or(|bound| bound == "normal")
            && attribute(*item, "configuration")
                .is_none_or(|of| of.split(' ').any(|one| Some(one) == size))
    };
    hardware.children().filter(counts).collect()
}

fn vmware(found: &mut SourceVm, hardware: Node<'_, '_>) {
    let says = |key, value| {
        hardware.children().any(|setting| {
            attribute(setting, "key") == Some(key)
                && attribute(setting, "value").is_some_and(|said| said.eq_ignore_ascii_case(value))
        })
    };
    found.uefi = says("firmware", "efi");
    found.secure_boot = found.uefi
        && (says("bootOptions.efiSecureBootEnabled", "true")
            || says("uefi.secureBoot.enabled", "true"));
    // It does not say so: that is what Windows takes it for.
    found.rtc_local = found.os.is_windows();
}

fn virtualbox(found: &mut SourceVm, settings: Node<'_, '_>) {
    let said = |element, name| attribute(below(settings, element)?, name);
    found.uefi = said("Firmware", "type").is_some_and(|kind| kind.starts_with("EFI"));
    found.tpm = said("TrustedPlatformModule", "type").is_some_and(|kind| kind != "None");
    // From version 7.1 on the clock stands beside the hardware.
    let clock = settings.parent().and_then(|machine| below(machine, "RTC"));
    found.rtc_local = clock.and_then(|clock| attribute(clock, "localOrUTC")) != Some("UTC");
    if found.uefi {
        found
            .changed
            .push("Secure Boot is off: VirtualBox does not export that setting".into());
    }
    for adapter in
        all_below(settings, "Adapter").filter(|one| attribute(*one, "enabled") == Some("true"))
    {
        let mut modes = adapter.children().filter(Node::is_element);
        let mode = modes.find(|mode| !mode.has_tag_name("DisabledModes"));
        let network = mode.map(|mode| attribute(mode, "name").unwrap_or(mode.tag_name().name()));
        interface(
            found,
            network,
            attribute(adapter, "MACAddress"),
            attribute(adapter, "type"),
        );
    }
}

fn interface(
    found: &mut SourceVm,
    network: Option<&str>,
    address: Option<&str>,
    card: Option<&str>,
) {
    let Some(network) = network else {
        found.dropped.push("an interface without a network".into());
        return;
    };
    let nic = Nic {
        bridge: network.to_owned(),
        mac: address.and_then(mac),
        // They belong to the old host's networks, and are not exported.
        vlan: None,
        model: found.model_for(network, card.unwrap_or("an unnamed card")),
    };
    found.nics.push(nic);
}

/// An address with colons, however it was written.
fn mac(address: &str) -> Option<String> {
    let digits = address.replace([':', '-'], "").to_ascii_lowercase();
    let is_one = digits.len() == 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_one.then(|| [0, 2, 4, 6, 8, 10].map(|at| &digits[at..at + 2]).join(":"))
}

/// The kind of controller that a disk hangs on.
fn controller<'a>(items: &[Node<'a, 'a>], disk: Node<'a, 'a>) -> Option<&'a str> {
    let parent = text(disk, "Parent")?;
    let controller = *items
        .iter()
        .find(|item| text(**item, "InstanceID") == Some(parent))?;
    match text(controller, "ResourceType")? {
        IDE => Some("IDE"),
        _ => text(controller, "ResourceSubType"),
    }
}

fn content(envelope: Node<'_, '_>, item: Node<'_, '_>) -> Result<Content, String> {
    let listed = |section, key, id: &str| {
        let all = child(envelope, section);
        let one = all.and_then(|all| all.children().find(|one| attribute(*one, key) == Some(id)));
        one.ok_or_else(|| format!("a disk refers to `{id}`, which is not in the {section}"))
    };
    let resource = text(item, "HostResource").unwrap_or_default();
    let id = resource.rsplit('/').next().unwrap_or_default();
    let disk = listed("DiskSection", "diskId", id)?;
    if attribute(disk, "parentRef").is_some_and(|parent| !parent.is_empty()) {
        return Err(format!(
            "disk {id} is based on another disk; export the VM with complete disks"
        ));
    }
    let unit = attribute(disk, "capacityAllocationUnits").unwrap_or("byte");
    let size_bytes = bytes(attribute(disk, "capacity").unwrap_or_default(), unit)?;
    let Some(file) = attribute(disk, "fileRef") else {
        return Ok(Content::Empty { size_bytes });
    };
    let file = listed("References", "id", file)?;
    let name = attribute(file, "href").unwrap_or_default();
    if attribute(file, "chunkSize").is_some() {
        return Err(format!(
            "{name} is split into chunks; export the VM with complete disks"
        ));
    }
    Ok(Content::Packed(Packed {
        name: name.to_owned(),
        file_bytes: attribute(file, "size").and_then(|size| size.parse().ok()),
        size_bytes,
        gzip: match attribute(file, "compression").unwrap_or_default() {
            "" | "identity" => false,
            "gzip" => true,
            other => {
                return Err(format!(
                    "{name} is compressed with {other}; only gzip is supported"
                ));
            }
        },
        vmdk: attribute(disk, "format").is_some_and(|format| format.contains("vmdk")),
        has_checksum: false,
    }))
}

/// Bytes of so many units, as `byte * 2^20` or, of old, `MegaBytes`.
fn bytes(quantity: &str, unit: &str) -> Result<u64, String> {
    let power = |text: &str| {
        let (base, exponent) = text.strip_prefix("byte*")?.split_once('^')?;
        base.parse::<u64>()
            .ok()?
            .checked_pow(exponent.parse().ok()?)
    };
    let each = match unit.to_ascii_lowercase().replace(' ', "").as_str() {
        "byte" => Some(1),
        "kilobytes" | "kb" => Some(1 << 10),
        "megabytes" | "mb" => Some(1 << 20),
        "gigabytes" | "gb" => Some(1 << 30),
        other => power(other),
    };
    let all = each.and_then(|each| each.checked_mul(quantity.parse().ok()?));
    all.ok_or_else(|| format!("invalid size `{quantity}` in units of `{unit}`"))
}

#[cfg(test)]
mod tests;
