//! Reads oVirt's extensions to OVF, in its OVA files and in the older form that export domains and virt-v2v use.

use super::super::error::ImportError;
use super::super::settings::Setting;
use super::super::source_vm::{Disk, SourceVm};
use crate::upload::ImageFormat;

/// The engine's bookkeeping.
const IGNORED: &str = "CreationDate ExportDate TemplateId TemplateName OriginalTemplate* InstanceTypeId ImageTypeId IsInitilized Origin VmType \
    Generation ClusterName ClusterCompatibilityVersion CreatedByUserId QuotaId quota_id DefaultDisplayType default_display_type \
    NumOfIoThreads IsBootMenuEnabled IsSpice* MultiQueuesEnabled VirtioScsiMultiQueues* AllowConsoleReconnect ConsoleDisconnect* \
    TunnelMigration StopTime BootTime Downtime UseLatestVersion app_list VncKeyboardLayout";
/// The engine's bookkeeping in an item.
pub(super) const IGNORED_OF_ITEMS: &str = "Type Device Alias Template ApplicationList StorageId StoragePoolId CreationDate LastModified \
    last_modified_date Name speed OtherResourceType";
const IGNORED_OF_DISKS: &str = "@size @actual_size @vm_snapshot_id @volume-type @disk-type @disk-alias @disk-description @description \
    @wipe-after-delete @pass-discard @disk_storage_type @cinder_volume_type @incremental-backup";

pub(super) fn is_dialect(envelope: &Setting, system: &Setting) -> bool {
    let disk_interface = envelope.find("DiskSection/Disk/@disk-interface");
    disk_interface
        .or(system.find("BiosType"))
        .or(system.find("VmType"))
        .is_some()
}

pub(super) fn read_system(vm: &mut SourceVm, system: &Setting) -> Result<(), ImportError> {
    (vm.uefi, vm.secure_boot) = match system.text("BiosType") {
        Some("0") => {
            vm.changed
                .push("the machine type i440fx becomes q35".into());
            (false, false)
        }
        Some("1") => (false, false),
        Some("2") => (true, false),
        Some("3") => (true, true),
        Some(other) => return Err(ImportError::invalid("BiosType", other)),
        None => {
            vm.unchecked.push("the firmware: the VM used its cluster's default, and gets BIOS (vm set --firmware)".into());
            (false, false)
        }
    };
    // The VM's ID is its SMBIOS UUID. The older form has it in the section on the OS.
    let ids = [
        system.peek("@id"),
        system.peek("OperatingSystemSection/@id"),
    ];
    vm.set_uuid(
        ids.into_iter()
            .flatten()
            .find(|id| uuid::Uuid::try_parse(id).is_ok()),
    );
    // The numbers are those of SerialNumberPolicy; by default the guest sees its host's serial number.
    if system.accept("SerialNumberPolicy", "1") {
        vm.smbios_serial.clone_from(&vm.uuid);
    } else if system.accept("SerialNumberPolicy", "2") {
        vm.set_serial(system.text("CustomSerialNumber"));
    }
    system.ignore(IGNORED);
    Ok(())
}

pub(super) fn read_disk(vm: &mut SourceVm, disk: &mut Disk, item: &Setting, entry: &Setting) {
    // In the older form a file is DISK/VOLUME. An OVA has qcow2 files even of raw volumes.
    let group = disk.location.split_once('/').map(|(group, _)| group);
    disk.format = match entry.text("@volume-format") {
        Some("COW") => Some(ImageFormat::Qcow2),
        Some("RAW") if group.is_some() => Some(ImageFormat::Raw),
        _ => None,
    };
    // oVirt shows the guest each disk's ID as its serial number.
    let id = group.unwrap_or(&disk.id);
    disk.serial = uuid::Uuid::try_parse(id).is_ok().then(|| id.to_owned());
    disk.read_only = [item.flag("IsReadOnly"), entry.flag("@read-only")].contains(&Some(true));
    if item.flag("IsPlugged") == Some(false) {
        vm.changed.push(format!(
            "disk {} was inactive, and is attached (--skip-disk)",
            disk.id
        ));
    }
    entry.ignore(IGNORED_OF_DISKS);
}

/// Whether an item is a device that every VM has.
pub(super) fn is_standard(item: &Setting) -> bool {
    matches!(
        item.peek("Type"),
        Some("controller" | "balloon" | "rng" | "video" | "graphics" | "console")
    )
}

/// Names a NIC model that oVirt states as a number.
pub(super) fn card(number: &str) -> &str {
    match number {
        "0" | "3" => "virtio",
        "1" => "rtl8139",
        "2" => "e1000",
        "5" => "PCI passthrough",
        "6" => "e1000e",
        other => other,
    }
}
