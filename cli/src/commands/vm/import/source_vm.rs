//! A VM from another system, with the settings that an import keeps, changes and drops.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use cluster_model::replicated::limits;
use cluster_model::replicated::state::{Compute, DiskLimits, NetworkBoot, VlanSet};
pub(super) use proto::admin::{Bus, CloudInit, NicModel};
use serde::Serialize;
use user_text::mac;

use super::error::ImportError;
use super::settings::Setting;
use crate::output;
use crate::upload::ImageFormat;

/// Disks, and NICs, of a definition. This is far above what the cluster accepts, and only bounds the work before that check.
const DEVICES_MAX: usize = 256;

/// Words by which other systems name kinds of Linux.
const LINUX: &str = "linux l24 l26 alma alpine centos coreos debian fedora gentoo oracle photon redhat rhel rocky sles suse ubuntu";

/// A VM as Baton will create it. Its JSON form is the output of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct SourceVm {
    pub name: String,
    pub vcpus: u32,
    pub memory_mib: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub compute: Compute,
    pub uefi: bool,
    /// Only with UEFI.
    pub secure_boot: bool,
    pub tpm: bool,
    pub os: Os,
    /// Whether the real-time clock uses local time instead of UTC.
    pub rtc_local: bool,
    /// The source has no clock setting, so the clock is what the guest OS expects.
    #[serde(skip)]
    pub rtc_follows_os: bool,
    /// The boot disk comes first.
    pub disks: Vec<Disk>,
    pub cd_drive: bool,
    /// The ISO images that the package carries for the CD drives.
    #[serde(serialize_with = "as_names", skip_serializing_if = "Vec::is_empty")]
    pub cd_files: Vec<Packed>,
    /// Their names in the cluster, once they are uploaded.
    #[serde(skip)]
    pub cd_images: Vec<String>,
    #[serde(skip)]
    pub boots_from_cd: bool,
    pub nics: Vec<Nic>,
    #[serde(skip_serializing_if = "is_default")]
    pub network_boot: NetworkBoot,
    pub tags: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub notes: String,
    /// The SMBIOS UUID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub smbios_serial: Option<String>,
    /// Not shown, because it may contain a password hash.
    #[serde(skip)]
    pub cloud_init: Option<CloudInit>,
    /// Report lines for the settings that differ from the original.
    pub changed: Vec<String>,
    /// Report lines for the settings that are not imported.
    pub dropped: Vec<String>,
    /// The settings that only concern the old host, or describe a device that every VM has.
    pub ignored: BTreeSet<String>,
    /// Report lines for the properties that could not be verified.
    pub unchecked: Vec<String>,
}

/// The profile that is nearest to its guest OS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Os {
    Linux,
    #[serde(rename = "windows-11")]
    #[value(name = "windows-11")]
    Windows11,
    #[serde(rename = "windows-2025")]
    #[value(name = "windows-2025")]
    Windows2025,
    #[default]
    Other,
}

impl Os {
    pub fn is_windows(self) -> bool {
        matches!(self, Os::Windows11 | Os::Windows2025)
    }
}

impl From<Os> for proto::admin::Os {
    fn from(os: Os) -> Self {
        match os {
            Os::Linux => Self::Linux,
            Os::Windows11 => Self::Windows11,
            Os::Windows2025 => Self::Windows2025,
            Os::Other => Self::Other,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Disk {
    /// The disk's name in the source, such as `scsi0` or `vda`.
    pub id: String,
    pub content: Content,
    #[serde(serialize_with = "as_shown")]
    pub bus: Bus,
    pub serial: Option<String>,
    pub read_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub limits: DiskLimits,
    /// The size that the definition states, and after an inspection the size that the disk will have.
    pub size_bytes: Option<u64>,
    /// The location in the source: a path, or a storage name and a volume.
    #[serde(skip)]
    pub location: String,
    /// The format that the definition states.
    #[serde(skip)]
    pub format: Option<ImageFormat>,
    /// Whether the source is a device or a network volume, whose copy may have any format.
    #[serde(skip)]
    pub is_device: bool,
    /// The reason why the original file cannot be imported.
    #[serde(skip)]
    pub obstacle: Option<&'static str>,
}

/// The source of a disk's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Content {
    /// A file of this host.
    File(PathBuf),
    /// A file of the package that the definition came in.
    Packed(Packed),
    Empty {
        size_bytes: u64,
    },
}

impl Default for Content {
    fn default() -> Content {
        Content::File(PathBuf::new())
    }
}

/// The file of a disk or CD, as a package describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Packed {
    pub name: String,
    /// The size of the file, if it is stated.
    pub file_bytes: Option<u64>,
    /// The size of the disk, or the largest size of a CD.
    pub size_bytes: u64,
    pub gzip: bool,
    pub vmdk: bool,
    pub has_checksum: bool,
    /// The file is split into `NAME.000000000` and so on.
    pub chunked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Nic {
    /// Empty if the source does not connect it to a network.
    pub bridge: String,
    pub mac: Option<String>,
    pub vlan: Option<u16>,
    #[serde(serialize_with = "as_shown")]
    pub model: NicModel,
    pub mtu: Option<u16>,
    pub link_down: bool,
    #[serde(serialize_with = "as_shown", skip_serializing_if = "is_default")]
    pub trunks: VlanSet,
    #[serde(skip_serializing_if = "is_default")]
    pub rate_bytes_s: Option<u64>,
    /// Whether the source tries this NIC first when it boots from the network.
    #[serde(skip)]
    pub boots: bool,
    /// Other names of its network that `--bridge` can match, the most specific first.
    #[serde(skip)]
    pub aliases: Vec<String>,
}

impl SourceVm {
    /// Sets the guest OS from any system's spelling: `win11`, `win/2k22`, `windows2019srv_64Guest`, `Debian_64`.
    pub(super) fn set_os(&mut self, system: &str) -> Result<(), ImportError> {
        let name = system.to_ascii_lowercase();
        let mut words = name.split(|c: char| !c.is_ascii_alphanumeric());
        let others = ["arm", "aarch64", "ppc", "s390"];
        let is_other = |word: &&str| {
            word.ends_with("arm64guest")
                || others.iter().any(|it| {
                    word.strip_prefix(it)
                        .is_some_and(|rest| matches!(rest, "" | "32" | "64" | "64le" | "x"))
                })
        };
        if let Some(architecture) = words.find(is_other) {
            return Err(ImportError::Architecture(architecture.into()));
        }
        let has = |words: &str| words.split(' ').any(|word| name.contains(word));
        let windows = name.starts_with("win") || has("windows w2k wxp wvista");
        let (os, is_exact) = match (windows, has("srv server 2k 20")) {
            (true, true) => (Os::Windows2025, has("2025 2k25 2022srvnext")),
            (true, false) => (Os::Windows11, has("11")),
            (false, _) if has(LINUX) && !has("solaris") => (Os::Linux, true),
            (false, _) => (Os::Other, true),
        };
        self.os = os;
        if !is_exact {
            let os = proto::admin::Os::from(os);
            self.changed.push(format!(
                "the guest OS {system} gets the closest profile: {os}"
            ));
        }
        Ok(())
    }

    /// Rounds a memory size up to MiB, and reports a difference.
    pub(super) fn whole_mib(&mut self, what: &str, bytes: u64) -> u64 {
        let mib = bytes.div_ceil(1 << 20);
        if !bytes.is_multiple_of(1 << 20) {
            self.changed.push(format!(
                "the {what} of {bytes} bytes is rounded up to {mib} MiB"
            ));
        }
        mib
    }

    /// Keeps a UUID, unless it is malformed or means "none".
    pub fn set_uuid(&mut self, text: Option<&str>) {
        let Some(text) = text else { return };
        match uuid::Uuid::try_parse(text) {
            Ok(uuid) if !uuid.is_nil() && !uuid.is_max() => self.uuid = Some(uuid.to_string()),
            _ => self.changed.push(format!(
                "`{text}` is not a usable UUID, so the VM gets a new one"
            )),
        }
    }

    pub fn set_serial(&mut self, serial: Option<&str>) {
        match serial {
            Some(serial) if limits::is_smbios_serial(serial) => {
                self.smbios_serial = Some(serial.into())
            }
            Some(serial) => self.dropped.push(format!(
                "the SMBIOS serial number {serial}, which is too long or not ASCII"
            )),
            None => {}
        }
    }

    /// Adds a disk, given its original controller. A guest without virtio may lack the driver, so it gets SATA.
    pub(super) fn add_disk(&mut self, mut disk: Disk, controller: &str) -> Result<(), ImportError> {
        if self.disks.len() == DEVICES_MAX {
            return Err(ImportError::TooMany {
                what: "disks",
                limit: DEVICES_MAX,
            });
        }
        if disk.id.is_empty() || self.disks.iter().any(|other| other.id == disk.id) {
            disk.id = format!("disk{}", self.disks.len());
        }
        let id = &disk.id;
        disk.bus = match controller.to_ascii_lowercase().as_str() {
            "virtio" => Bus::Virtio,
            name if name.starts_with("virtio") => Bus::Scsi,
            name if name.contains("sata") || name.contains("ahci") => Bus::Sata,
            _ => {
                self.changed
                    .push(format!("disk {id} moves from {controller} to sata"));
                Bus::Sata
            }
        };
        if disk.read_only && disk.bus == Bus::Sata {
            disk.read_only = false;
            self.changed.push(format!(
                "disk {id} becomes writable, because SATA has no read-only disks"
            ));
        }
        if let Some(serial) = disk
            .serial
            .take_if(|it| !it.chars().all(limits::is_serial_character))
        {
            self.dropped.push(format!(
                "disk {id}: the serial number {serial}, which has unsupported characters"
            ));
        }
        let bytes_max = cluster_model::Bus::from(disk.bus).serial_bytes_max();
        if let Some(serial) = disk.serial.as_mut().filter(|it| it.len() > bytes_max) {
            let rest = serial.split_off(bytes_max);
            self.changed.push(format!(
                "the serial number of disk {id} is shortened from {serial}{rest} to {serial}, the limit of its bus"
            ));
        }
        self.disks.push(disk);
        Ok(())
    }

    /// Adds a NIC, given its original model. A guest without virtio may lack the driver, so it gets an e1000e.
    pub(super) fn add_nic(&mut self, mut nic: Nic, card: &str) -> Result<(), ImportError> {
        if self.nics.len() == DEVICES_MAX {
            return Err(ImportError::TooMany {
                what: "NICs",
                limit: DEVICES_MAX,
            });
        }
        let parse = |text: String| {
            mac::parse(&text).ok_or_else(|| ImportError::invalid("MAC address", &text))
        };
        // Zeros stand for an address that has not been assigned yet.
        nic.mac = nic
            .mac
            .map(parse)
            .transpose()?
            .filter(|mac| mac != "00:00:00:00:00:00");
        let network = if nic.bridge.is_empty() {
            "no network"
        } else {
            &nic.bridge
        };
        nic.model = match card.to_ascii_lowercase().as_str() {
            name if name.starts_with("virtio") => NicModel::Virtio,
            "e1000e" => NicModel::E1000e,
            _ => {
                self.changed.push(format!("the interface on {network} changes from {card} to e1000e; the guest sees a new device"));
                NicModel::E1000e
            }
        };
        let is_virtio = nic.model == NicModel::Virtio;
        if let Some(mtu) = nic
            .mtu
            .take_if(|mtu| !is_virtio || !limits::MTU.contains(mtu))
        {
            self.dropped.push(format!(
                "the MTU {mtu} of the interface on {network}: set it in the guest"
            ));
        }
        self.nics.push(nic);
        Ok(())
    }

    /// Drops a NIC whose VLANs are unknown or have no equivalent. Without them it would be in a network where it never was.
    pub(super) fn drop_trunk(&mut self, nic: &Setting) {
        let nic_summary = nic.summary().unwrap_or_default();
        self.dropped.push(format!(
            "a trunk or private VLAN interface; add it again with its VLANs: {nic_summary}"
        ));
        nic.take();
    }

    /// Turns network boot off unless the NIC that booted is the first, because the firmware tries the NICs in order.
    pub(super) fn check_network_boot(&mut self) {
        if self.network_boot != NetworkBoot::Off && !self.nics.first().is_some_and(|it| it.boots) {
            self.network_boot = NetworkBoot::Off;
            let note = "booting from the network, because the interface that booted is dropped, unknown or not the first";
            self.dropped.push(note.into());
        }
    }

    /// Reports a passed-through boot device. Call this after adding the disks.
    pub(super) fn drop_boot_device(&mut self, device: &str) -> Result<(), ImportError> {
        if self.disks.is_empty() {
            return Err(ImportError::BootsFromHost(device.to_owned()));
        }
        self.dropped.push(format!("booting from the host device {device}: if it holds the guest OS, copy it with qemu-img convert"));
        Ok(())
    }

    pub fn add_cd_drive(&mut self, medium: Option<&str>) {
        if std::mem::replace(&mut self.cd_drive, true) {
            self.dropped.push("an additional CD drive".into());
        }
        self.dropped
            .extend(medium.map(|medium| format!("the medium in the CD drive: {medium}")));
    }

    /// Reports the settings that the importer has not read.
    pub(super) fn account_for(mut self, definition: &Setting) -> SourceVm {
        let remainder = definition.remainder();
        self.dropped.extend(remainder.dropped);
        self.ignored.extend(remainder.ignored);
        self
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Content::File(file) => file.display().fmt(f),
            Content::Packed(packed) => packed.name.fmt(f),
            Content::Empty { size_bytes } => write!(f, "{} (empty)", output::bytes(*size_bytes)),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn as_shown<S: serde::Serializer>(choice: &impl fmt::Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(choice)
}

fn as_names<S: serde::Serializer>(files: &[Packed], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(files.iter().map(|file| &file.name))
}

/// Parses a VLAN ID.
pub(super) fn vlan(text: &str) -> Result<u16, ImportError> {
    let number = text
        .parse()
        .ok()
        .filter(|vlan| limits::VLANS.contains(vlan));
    number.ok_or_else(|| ImportError::invalid("VLAN", text))
}

/// Converts any text to a name for a VM, tag or network, which may be empty.
pub(super) fn plain(name: &str) -> String {
    let replace = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let name: String = name.chars().map(replace).take(60).collect();
    name.trim_matches('-').to_owned()
}
