//! Defines the virtual hardware of VMs that boot through firmware, and the QEMU capabilities of a node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::compute::Compute;
use super::device_options::NetworkBoot;
use super::hardware::{HardwareFacts, HardwareRevision};
use super::san::San;
use crate::ids::Name;
use crate::replicated::cpu_options::CpuFlags;

/// Whether a field has its default, in which case it is omitted so that older nodes can read the JSON.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The configuration of a QEMU guest, apart from its size, disks and NICs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QemuConfig {
    pub firmware: Firmware,
    /// A custom firmware image; `None`: the node's firmware.
    #[serde(skip_serializing_if = "is_default")]
    pub firmware_image: Option<Name>,
    /// The first-boot configuration for a cloud image.
    #[serde(skip_serializing_if = "is_default")]
    pub cloud_init: Option<CloudInit>,
    #[serde(skip_serializing_if = "is_default")]
    pub os: Os,
    /// Whether it has a TPM 2.0.
    #[serde(skip_serializing_if = "is_default")]
    pub tpm: bool,
    /// Whether the real-time clock uses the host's local time instead of UTC.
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
    #[serde(skip_serializing_if = "is_default")]
    pub network_boot: NetworkBoot,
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
    /// The time that a stop waits for the guest; `None`: [`QemuConfig::SHUTDOWN_TIMEOUT_S`].
    #[serde(skip_serializing_if = "is_default")]
    pub shutdown_timeout_s: Option<u32>,
    /// The time that a snapshot waits for the guest agent to freeze file systems; `None`:
    /// [`QemuConfig::FREEZE_TIMEOUT_S`].
    #[serde(skip_serializing_if = "is_default")]
    pub freeze_timeout_s: Option<u32>,
    /// The time that a running guest agent may be silent before the guest counts as crashed; `None`: forever.
    #[serde(skip_serializing_if = "is_default")]
    pub agent_timeout_s: Option<u32>,
    /// The system serial number in its SMBIOS tables.
    #[serde(skip_serializing_if = "is_default")]
    pub smbios_serial: Option<String>,
    /// Its pass-through LUNs and virtual Fibre Channel adapters.
    #[serde(skip_serializing_if = "is_default")]
    pub san: San,
    /// Its CPU topology, memory layout, limits for hot-adding and CPU weight.
    #[serde(skip_serializing_if = "is_default")]
    pub compute: Compute,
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

    /// Whether the VM stores UEFI variables or TPM state.
    pub fn has_nvram(&self) -> bool {
        self.tpm || self.firmware != Firmware::Bios
    }

    /// The images that it reads while it runs.
    pub fn images(&self) -> impl Iterator<Item = &Name> {
        self.cdroms.iter().chain(&self.firmware_image)
    }
}

/// The data for cloud-init's NoCloud source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CloudInit {
    /// `#cloud-config`, a script, or anything else that it takes.
    pub user_data: String,
    /// If empty, the image's default applies, usually DHCP.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub network_config: String,
    /// Part of the instance ID unless it is 0, so that a change makes cloud-init run again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Firmware {
    /// A BIOS, which boots by a master boot record.
    #[default]
    Bios,
    /// UEFI, which boots by a file of the disk's system partition.
    Uefi,
    /// UEFI with Secure Boot and Microsoft's keys enrolled.
    UefiSecure,
}

/// The guest operating system, which affects the CPU options and CD drives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Os {
    #[default]
    Linux,
    #[serde(rename = "windows-11")]
    Windows11,
    /// Windows Server 2025.
    #[serde(rename = "windows-2025")]
    Windows2025,
    /// Anything else.
    Other,
}

/// The bus that attaches a disk to the guest.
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
    /// A file with UEFI variables and TPM state, which the guest does not see as a disk. It is listed among the disks
    /// so that claims, migrations, copies and snapshots include it.
    Nvram,
}

/// The NIC hardware that the guest sees.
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

/// A QEMU version and its accelerator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Qemu {
    pub version: QemuVersion,
    /// Whether QEMU uses KVM instead of emulation (TCG).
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

/// A node's QEMU capabilities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QemuFacts {
    pub qemu: Qemu,
    /// The versioned q35 machine types, newest first.
    pub machine_types: Vec<String>,
    /// The usable versioned 64-bit CPU models, best first.
    pub cpus: Vec<String>,
    /// The firmwares that the host has files for.
    pub firmwares: Vec<Firmware>,
    /// Whether the host has swtpm.
    pub tpm: bool,
    /// Whether the host has /dev/vhost-vsock.
    pub vsock: bool,
    /// Empty below level 3.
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
