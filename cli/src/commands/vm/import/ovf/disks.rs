//! Reads the disks and CDs of an OVF descriptor.
//!
//! ```text
//!  Item (a disk) ─ HostResource ─► DiskSection/Disk ─ fileRef ─► References/File ─ href ─► a file of the package
//!        └─ Parent ─► Item (its controller)
//! ```

use cluster_model::replicated::limits::CDROMS;

use super::super::error::ImportError;
use super::super::settings::Setting;
use super::super::source_vm::{Content, Disk, Packed, SourceVm};
use super::{CD_DRIVE, DVD_DRIVE, IDE, bytes, ovirt};
use crate::upload::ImageFormat;

/// The size of a dual-layer DVD. A compressed CD image states no capacity, so this limits its expansion.
const CD_BYTES_MAX: u64 = 8 << 30;

/// The parts of a descriptor that disks refer to.
pub(super) struct Descriptor<'a> {
    pub envelope: &'a Setting,
    pub system: &'a Setting,
    pub items: &'a [&'a Setting],
    pub is_ovirt: bool,
}

/// Adds the disks in their boot order, and reports those that are not attached.
pub(super) fn read(
    vm: &mut SourceVm,
    descriptor: &Descriptor<'_>,
    drives: Vec<&Setting>,
) -> Result<(), ImportError> {
    let Descriptor {
        envelope, system, ..
    } = descriptor;
    let (entries, order) = (
        envelope.all("DiskSection/Disk"),
        system.all("BootOrderSection/@instanceId"),
    );
    let mut disks = Vec::new();
    for item in drives {
        let resource = item.text("HostResource").unwrap_or_default();
        let id = resource.rsplit('/').next().unwrap_or_default();
        let entry_with = |key: &str| entries.iter().copied().find(|it| it.peek(key) == Some(id));
        // An item may refer to a file directly, which then needs no entry in the DiskSection.
        let entry = match resource_file(envelope, resource) {
            Some(file) => entry_with("@fileRef").unwrap_or(file),
            None => entry_with("@diskId").ok_or_else(|| unlisted(id, "DiskSection"))?,
        };
        let listed = order
            .iter()
            .position(|it| Some(it.value.as_str()) == item.peek("InstanceID"));
        let numbered = item
            .text("BootOrder")
            .and_then(|it| it.parse().ok())
            .filter(|it| *it > 0);
        let is_bootable = entry.flag("@boot") == Some(true);
        disks.push((
            (listed.or(numbered).unwrap_or(usize::MAX), !is_bootable),
            item,
            entry,
        ));
    }
    disks.sort_by_key(|(place, ..)| *place);
    for (_, item, entry) in &disks {
        let mut disk = descriptor.disk(entry)?;
        if descriptor.is_ovirt {
            ovirt::read_disk(vm, &mut disk, item, entry);
        }
        item.accept("AutomaticAllocation", "true");
        let controller = entry
            .text("@disk-interface")
            .or(descriptor.controller(item));
        vm.add_disk(disk, controller.unwrap_or("an unnamed controller"))?;
    }
    let cds = descriptor
        .items
        .iter()
        .filter(|item| matches!(item.peek("ResourceType"), Some(CD_DRIVE | DVD_DRIVE)));
    let cds = cds.filter_map(|item| resource_entry(envelope, item.peek("HostResource")?));
    let used: Vec<&Setting> = disks
        .iter()
        .map(|(_, _, entry)| *entry)
        .chain(cds)
        .collect();
    let without_item = entries
        .iter()
        .filter(|entry| used.iter().all(|used| !std::ptr::eq(**entry, *used)));
    let mut unattached = Vec::new();
    for entry in without_item {
        match descriptor.virtualbox_controller(entry) {
            Some(controller) => vm.add_disk(descriptor.disk(entry)?, controller)?,
            None => {
                entry.take();
                unattached.push(entry.peek("@diskId").unwrap_or_default());
            }
        }
    }
    if !unattached.is_empty() {
        vm.dropped.push(format!(
            "disks that are not attached to the VM: {}",
            unattached.join(", ")
        ));
    }
    envelope.ignore("References/File/@id References/File/@size References/File/@description");
    Ok(())
}

/// Adds a CD drive, with its image if that is a file of the package.
pub(super) fn read_cd_drive(
    vm: &mut SourceVm,
    envelope: &Setting,
    system: &Setting,
    item: &Setting,
) {
    item.take();
    let resource = item.peek("HostResource");
    let entry = resource.and_then(|it| resource_entry(envelope, it));
    let file = match entry {
        Some(entry) => {
            entry.take();
            entry
                .peek("@fileRef")
                .and_then(|id| file_named(envelope, id))
        }
        None => resource.and_then(|it| resource_file(envelope, it)),
    };
    let image = file.and_then(|file| packed(file, CD_BYTES_MAX).ok());
    let Some(image) = image.filter(|it| vm.cd_files.len() < CDROMS && !vm.cd_files.contains(it))
    else {
        return vm.add_cd_drive(file.and_then(|it| it.text("@href")).or(resource));
    };
    if item.flag("AutomaticAllocation") == Some(false) {
        vm.changed.push(format!(
            "the CD {} was disconnected, and is inserted (vm set --eject)",
            image.name
        ));
        // The original never booted this CD, which may be an installer that erases the disks.
        vm.boots_from_cd = false;
    } else if vm.cd_files.is_empty() && system.peek("BootOrderSection/@type") == Some("cdrom") {
        vm.boots_from_cd = true;
    }
    vm.cd_drive = true;
    vm.cd_files.push(image);
}

/// Describes a `File` element.
fn packed(file: &Setting, size_bytes: u64) -> Result<Packed, ImportError> {
    let name = file.text("@href").unwrap_or_default();
    Ok(Packed {
        name: name.to_owned(),
        file_bytes: file.text("@size").and_then(|size| size.parse().ok()),
        size_bytes,
        gzip: match file.text("@compression").unwrap_or("identity") {
            "identity" => false,
            "gzip" => true,
            other => {
                return Err(ImportError::Malformed(format!(
                    "{name} is compressed with {other}; only gzip is supported"
                )));
            }
        },
        vmdk: false,
        has_checksum: false,
        chunked: file.text("@chunkSize").is_some(),
    })
}

/// The entry of the DiskSection that a resource such as `ovf:/disk/ID` refers to.
fn resource_entry<'a>(envelope: &'a Setting, resource: &str) -> Option<&'a Setting> {
    let id = resource.trim_start_matches("ovf:").strip_prefix("/disk/")?;
    let mut entries = envelope.all("DiskSection/Disk").into_iter();
    entries.find(|it| it.peek("@diskId") == Some(id))
}

/// The file that a resource such as `ovf:/file/ID` refers to.
fn resource_file<'a>(envelope: &'a Setting, resource: &str) -> Option<&'a Setting> {
    file_named(
        envelope,
        resource.trim_start_matches("ovf:").strip_prefix("/file/")?,
    )
}

/// Finds a file by its ID, or else by its path, as oVirt refers to it.
fn file_named<'a>(envelope: &'a Setting, id: &str) -> Option<&'a Setting> {
    let files = envelope.all("References/File");
    let with = |key: &str| files.iter().copied().find(|it| it.peek(key) == Some(id));
    with("@id").or_else(|| with("@href"))
}

fn unlisted(id: &str, section: &str) -> ImportError {
    ImportError::Malformed(format!(
        "a disk refers to `{id}`, which is not in the {section}"
    ))
}

impl Descriptor<'_> {
    fn controller(&self, disk: &Setting) -> Option<&str> {
        let parent = disk.peek("Parent")?;
        let controller = self
            .items
            .iter()
            .find(|item| item.peek("InstanceID") == Some(parent))?;
        match controller.peek("ResourceType")? {
            IDE => Some("IDE"),
            _ => controller.peek("ResourceSubType"),
        }
    }

    /// The type of the controller to which VirtualBox's own settings attach a disk.
    fn virtualbox_controller(&self, entry: &Setting) -> Option<&str> {
        let uuid = entry.peek("@uuid")?;
        let mut controllers = self.system.all("Machine/StorageControllers/*");
        controllers.extend(self.system.all("Machine/Hardware/StorageControllers/*"));
        let controller = controllers.into_iter().find(|controller| {
            let images = controller.all("AttachedDevice/Image/@uuid");
            images
                .iter()
                .any(|it| it.value.trim_matches(['{', '}']) == uuid)
        });
        controller?.peek("@type")
    }

    /// A disk's size, which may be the default value of a property: `${name}`.
    fn capacity(&self, entry: &Setting) -> Result<u64, ImportError> {
        let Some(capacity) = entry.text("@capacity") else {
            // Older oVirt descriptors state only this.
            return bytes(entry.text("@size").unwrap_or_default(), "GB");
        };
        let property = capacity
            .strip_prefix("${")
            .and_then(|it| it.strip_suffix('}'));
        let properties = self.system.all("ProductSection/Property");
        let value = property.and_then(|name| {
            properties
                .iter()
                .find(|it| it.peek("@key") == Some(name))?
                .peek("@value")
        });
        bytes(
            value.unwrap_or(capacity),
            entry.text("@capacityAllocationUnits").unwrap_or("byte"),
        )
    }

    fn disk(&self, entry: &Setting) -> Result<Disk, ImportError> {
        // A file without an entry in the DiskSection states no capacity.
        let is_file = entry.is("File");
        let (id_key, file_key, size_bytes) = if is_file {
            ("@id", "@id", 0)
        } else {
            ("@diskId", "@fileRef", self.capacity(entry)?)
        };
        // oVirt states the VMDK format for raw volumes.
        let vmdk = entry
            .text("@format")
            .is_some_and(|format| format.contains("vmdk") && !self.is_ovirt);
        let mut disk = Disk {
            id: entry.text(id_key).unwrap_or_default().to_owned(),
            content: Content::Empty { size_bytes },
            size_bytes: (!is_file).then_some(size_bytes),
            format: vmdk.then_some(ImageFormat::Vmdk),
            obstacle: entry.text("@parentRef").map(|_| "is based on another disk; delete the VM's snapshots, and export it with complete disks"),
            ..Disk::default()
        };
        entry.label(format!("disk {}", disk.id));
        entry.ignore("@populatedSize @uuid");
        let Some(id) = entry.text(file_key) else {
            return Ok(disk);
        };
        let file = file_named(self.envelope, id).ok_or_else(|| unlisted(id, "References"))?;
        if is_file && file.peek("@compression") == Some("gzip") {
            disk.obstacle = Some("is compressed and has no stated capacity; decompress it first");
        }
        let stated = packed(file, size_bytes)?;
        disk.location.clone_from(&stated.name);
        disk.content = Content::Packed(Packed {
            // oVirt states the space that the disk took on its storage.
            file_bytes: stated.file_bytes.filter(|_| !self.is_ovirt),
            vmdk,
            ..stated
        });
        Ok(disk)
    }
}
