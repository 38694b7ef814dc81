//! Defines the virtual hardware of VMs that boot through firmware, and the QEMU capabilities of a node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::hardware::{HardwareFacts, HardwareRevision};
use crate::ids::Name;
use crate::replicated::cpu_options::CpuFlags;

/// Whether a field has its first value: then it is left out of the JSON, which an older node reads.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A machine on QEMU, its size, disks and network interfaces apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QemuConfig {
    /// What it begins with.
    pub firmware: Firmware,
    /// The image that is that firmware; `None`: its node's own.
    #[serde(skip_serializing_if = "is_default")]
    pub firmware_image: Option<Name>,
    /// What its guest finds at its first boot, where that is a cloud image.
    #[serde(skip_serializing_if = "is_default")]
    pub cloud_init: Option<CloudInit>,
    /// What it runs.
    #[serde(skip_serializing_if = "is_default")]
    pub os: Os,
    /// Whether it has a TPM 2.0.
    #[serde(skip_serializing_if = "is_default")]
    pub tpm: bool,
    /// Whether its clock chip has its host's local time, and not UTC.
    #[serde(skip_serializing_if = "is_default")]
    pub local_time: bool,
    /// Whether it has a vsock device.
    #[serde(skip_serializing_if = "is_default")]
    pub vsock: bool,
    /// The ISO images in its CD drives, from the first drive on.
    #[serde(skip_serializing_if = "is_default")]
    pub cdroms: Vec<Name>,
    /// Whether its firmware tries the CD drives before the disks.
    #[serde(skip_serializing_if = "is_default")]
    pub cdrom_first: bool,
    /// QEMU's versioned machine type, as `pc-q35-10.0`; `None` until there is a QEMU to pin it to.
    #[serde(skip_serializing_if = "is_default")]
    pub machine_type: Option<String>,
    /// QEMU's versioned processor model, as `EPYC-Rome-v2`; `None`: as [`crate::VmSpec::cpu_model`] says.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu: Option<String>,
    /// Features to add to or remove from the CPU.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_flags: CpuFlags,
    /// Whether the guest can run VMs of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub nested: bool,
    /// The revision of its virtual hardware.
    #[serde(skip_serializing_if = "is_default")]
    pub hardware_revision: HardwareRevision,
    /// The size of the UEFI flash that its NVRAM belongs to, KiB; `None`: the build at the distribution's traditional path.
    #[serde(skip_serializing_if = "is_default")]
    pub flash_kib: Option<u32>,
    /// How long a stop waits for the guest to shut down; `None`: [`QemuConfig::SHUTDOWN_TIMEOUT_S`].
    #[serde(skip_serializing_if = "is_default")]
    pub shutdown_timeout_s: Option<u32>,
    /// How long a snapshot waits for the guest agent to freeze file systems; `None`: [`QemuConfig::FREEZE_TIMEOUT_S`].
    #[serde(skip_serializing_if = "is_default")]
    pub freeze_timeout_s: Option<u32>,
    /// How long a running guest agent may be silent before the guest counts as crashed; `None`: forever.
    #[serde(skip_serializing_if = "is_default")]
    pub agent_timeout_s: Option<u32>,
    /// The system serial number in its SMBIOS tables.
    #[serde(skip_serializing_if = "is_default")]
    pub smbios_serial: Option<String>,
}

impl QemuConfig {
    /// The default shutdown timeout: databases and Windows updates take minutes.
    pub const SHUTDOWN_TIMEOUT_S: u32 = 300;
    /// The default freeze timeout: the Windows agent prepares all VSS writers, then waits up to 60 s.
    pub const FREEZE_TIMEOUT_S: u32 = 90;

    /// Whether the guest is Windows.
    pub fn is_windows(&self) -> bool {
        matches!(self.os, Os::Windows11 | Os::Windows2025)
    }

    pub(crate) fn has_cpu_options(&self) -> bool {
        self.nested || !self.cpu_flags.0.is_empty()
    }

    /// Whether the VM has a High Precision Event Timer.
    pub fn has_hpet(&self) -> bool {
        self.hardware_revision == HardwareRevision::V1 && !self.is_windows()
    }

    /// Whether it remembers anything beside its disks: the variables of UEFI, or what its TPM has.
    pub fn has_nvram(&self) -> bool {
        self.tpm || self.firmware != Firmware::Bios
    }

    /// The images that it reads while it runs.
    pub fn images(&self) -> impl Iterator<Item = &Name> {
        self.cdroms.iter().chain(&self.firmware_image)
    }
}

/// What a guest's cloud-init is told, in its own words (the data source NoCloud).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CloudInit {
    /// `#cloud-config`, a script, or anything else that it takes.
    pub user_data: String,
    /// How its network is set up; empty: as its image has it, mostly by DHCP.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub network_config: String,
}

/// What a PC begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Firmware {
    /// A BIOS, which boots by a master boot record.
    #[default]
    Bios,
    /// UEFI, which boots by a file of the disk's system partition.
    Uefi,
    /// UEFI with Secure Boot, which begins with Microsoft's keys.
    UefiSecure,
}

/// What a PC runs: its processor and its CD drives are as that likes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Os {
    /// Linux.
    #[default]
    Linux,
    /// Windows 11.
    #[serde(rename = "windows-11")]
    Windows11,
    /// Windows Server 2025.
    #[serde(rename = "windows-2025")]
    Windows2025,
    /// Anything else.
    Other,
}

/// How a guest reaches a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bus {
    /// virtio-blk.
    #[default]
    Virtio,
    /// virtio-scsi.
    Scsi,
    /// AHCI, for which every installer has a driver.
    Sata,
    /// It is no disk to the guest: the file holds the variables of UEFI and the state of the TPM. Being among the disks, it is
    /// claimed, moved, copied and kept in snapshots with them.
    Nvram,
}

/// What a network interface is to its guest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NicModel {
    /// virtio-net.
    #[default]
    Virtio,
    /// Intel 82574, for guests without virtio drivers.
    E1000e,
}

/// A release of QEMU: major, minor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QemuVersion(pub u32, pub u32);

impl fmt::Display for QemuVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// What executes a guest: which QEMU, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Qemu {
    /// Its release.
    pub version: QemuVersion,
    /// Whether the processor is the host's, and not emulated (TCG).
    pub kvm: bool,
}

impl fmt::Display for Qemu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} ({})",
            self.version,
            if self.kvm { "kvm" } else { "tcg" }
        )
    }
}

/// What a node has for machines on QEMU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QemuFacts {
    /// Which QEMU.
    pub qemu: Qemu,
    /// Its versioned q35 machine types, newest first.
    pub machine_types: Vec<String>,
    /// The versioned 64-bit processor models that it can be, best first.
    pub cpus: Vec<String>,
    /// The firmwares that the host has files for.
    pub firmwares: Vec<Firmware>,
    /// Whether the host has swtpm.
    pub tpm: bool,
    /// Whether the host has /dev/vhost-vsock.
    pub vsock: bool,
    /// What hardware revisions depend on; empty below level 3.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hardware: HardwareFacts,
}

impl QemuFacts {
    /// Flash sizes of the installed builds of `firmware` in KiB, preferred build first.
    pub fn flash_kib(&self, firmware: Firmware) -> &[u32] {
        match firmware {
            Firmware::Bios => &[],
            Firmware::Uefi => &self.hardware.uefi_kib,
            Firmware::UefiSecure => &self.hardware.uefi_secure_kib,
        }
    }
}
