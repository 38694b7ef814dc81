//! Defines the limits of a VM specification, for request validation, placement and monitors.
//!
//! The log rejects a VM outside these limits at creation ([`ClusterState::apply`](crate::ClusterState::apply)), and a
//! monitor rejects such a machine file before it opens anything. Both use the same [`check`]. Otherwise an accepted
//! VM could fail on every node in turn and end up held. `vmm/src/spec.rs` asserts at compile time that the monitor
//! supports these limits.

mod compute;
mod device_options;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::RangeInclusive;

pub(crate) use self::device_options::{check_disk_limits, check_port_security};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::NetworkBoot;
pub use crate::replicated::state::parse_mac;
use crate::replicated::state::{Boot, Bus, HardwareRevision, Labels, NicModel, QemuConfig, VmSpec};
use crate::text::text;

/// The memory of a VM: from the loader's minimum to 1 TiB, the limit of the monitor's page tables.
pub const MEMORY_MIB: RangeInclusive<u64> = 16..=1 << 20;

/// The vCPUs of a VM, limited by the 1 KiB MP table that describes them to Linux.
pub const VCPUS: RangeInclusive<u32> = 1..=32;

/// Disks per VM.
pub const DISKS_MAX: usize = 8;

/// vCPUs of a QEMU guest from hardware revision 2 on.
pub const QEMU_VCPUS: RangeInclusive<u32> = 1..=256;

/// Disks of a QEMU guest from hardware revision 2 on, not counting its NVRAM.
pub const QEMU_DISKS_MAX: usize = 32;

/// The most vCPUs that 8-bit APIC IDs can address; more need x2APIC.
pub const XAPIC_VCPUS_MAX: u32 = 255;

/// The MTU of a NIC: from the minimum IPv4 datagram size to the maximum of a tap.
pub const MTU: RangeInclusive<u16> = 576..=65_521;

/// The length of an SMBIOS serial number. Real ones have up to 64 characters; cloud-init also reads a URL from there.
pub const SMBIOS_SERIAL_BYTES_MAX: usize = 255;

/// The shutdown timeout of a VM, seconds. A host that reboots waits this long.
pub const SHUTDOWN_TIMEOUT_S: RangeInclusive<u32> = 1..=3_600;

/// The shutdown timeout of a single stop, seconds.
pub const STOP_TIMEOUT_S: RangeInclusive<u32> = 1..=86_400;

/// The freeze timeout of a VM, seconds. Other operations on the VM wait during a freeze.
pub const FREEZE_TIMEOUT_S: RangeInclusive<u32> = 1..=300;

/// The agent timeout of a VM, seconds. The minimum spans several pings.
pub const AGENT_TIMEOUT_S: RangeInclusive<u32> = 30..=3_600;

/// NICs per VM.
pub const NICS_MAX: usize = 8;

/// Disks and network interfaces together: each has an interrupt line of its own, and no more are free.
pub const SLOTS_MAX: usize = 9;

/// Bytes of a disk: from 64 KiB to 64 TiB.
pub const DISK_BYTES: RangeInclusive<u64> = 64 * 1024..=64 << 40;

/// A disk's size is a multiple of this many bytes.
pub const SECTOR_BYTES: u64 = 512;
/// The limit on cloud-init data, which must fit into a log entry.
pub const CLOUD_INIT_BYTES_MAX: usize = 32 << 10;

/// The limit on a VM's notes, which must fit into a log entry together with its cloud-init data.
pub const NOTES_BYTES_MAX: usize = 8 << 10;

/// CD drives of a PC: one for an installer, and one for the drivers that it asks for.
pub const CDROMS: usize = 2;

/// The size of the file for UEFI variables and TPM state, which holds two copies of each.
pub const NVRAM_BYTES: u64 = 4 << 20;

/// The largest firmware that fits into its address range below 4 GiB.
pub const FIRMWARE_BYTES_MAX: u64 = 8 << 20;

/// The numbers of VLANs (IEEE 802.1Q).
pub const VLANS: RangeInclusive<u16> = 1..=4094;

/// The longest path in a spec, bytes.
pub const PATH_BYTES_MAX: usize = 2_048;

/// The longest command line for Linux, bytes: it takes 2,048, and the monitor appends the devices.
pub const CMDLINE_BYTES_MAX: usize = 1_536;

/// MiB that the self-checking guest needs beside its working set.
pub const SELF_CHECK_OWN_MIB: u64 = 4;

/// The largest working set of the self-checking guest, MiB: its page tables have to fit below its program.
pub const SELF_CHECK_WORKING_SET_MIB_MAX: u64 = 64 * 1024;

/// The smallest first disk of the self-checking guest. Its ring of blocks must exceed the writes in flight.
pub const SELF_CHECK_DISK_BYTES_MIN: u64 = 65 * 4096;

impl HardwareRevision {
    /// The vCPU counts that this revision supports.
    pub fn vcpus(self) -> RangeInclusive<u32> {
        match self {
            HardwareRevision::V1 => VCPUS,
            HardwareRevision::V2
            | HardwareRevision::V3
            | HardwareRevision::V4
            | HardwareRevision::V5 => QEMU_VCPUS,
        }
    }

    /// The most disks that this revision supports.
    pub fn disks_max(self) -> usize {
        match self {
            HardwareRevision::V1 => DISKS_MAX,
            HardwareRevision::V2
            | HardwareRevision::V3
            | HardwareRevision::V4
            | HardwareRevision::V5 => QEMU_DISKS_MAX,
        }
    }
}

impl Bus {
    /// The longest serial number that QEMU passes to the guest on this bus.
    pub fn serial_bytes_max(self) -> usize {
        match self {
            Bus::Virtio | Bus::Sata => 20,
            Bus::Scsi => 36,
            Bus::Nvram => 0,
        }
    }
}

/// Whether a disk's serial number may contain this character. A comma would begin another QEMU option.
pub fn is_serial_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || "-_.+ ".contains(character)
}

/// Whether this text can be an SMBIOS serial number.
pub fn is_smbios_serial(text: &str) -> bool {
    (1..=SMBIOS_SERIAL_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Checks a disk's serial number and read-only flag.
///
/// # Errors
/// If the disk's bus or the VM's hypervisor cannot provide them.
pub fn check_disk_options(
    boot: &Boot,
    number: usize,
    bus: Bus,
    (serial, read_only): (Option<&str>, bool),
) -> Result<(), OutOfLimits> {
    let field = format!("disks[{number}]");
    if (serial.is_some() || read_only) && (boot.pc().is_none() || bus == Bus::Nvram) {
        return out(field, text!(DiskOptionsUnsupported));
    }
    if read_only && bus == Bus::Sata {
        return out(field, text!(ReadOnlySata));
    }
    let bytes_max = bus.serial_bytes_max();
    let fits = |serial: &str| {
        (1..=bytes_max).contains(&serial.len()) && serial.chars().all(is_serial_character)
    };
    if serial.is_none_or(fits) {
        Ok(())
    } else {
        out(field + ".serial", text!(InvalidSerial, bytes_max))
    }
}

fn has_revision_2(boot: &Boot) -> bool {
    boot.pc()
        .is_some_and(|pc| pc.hardware_revision >= HardwareRevision::V2)
}

/// The properties of a VM that have limits.
#[derive(Clone, Debug)]
pub struct VmDimensions<'a, D> {
    pub memory_mib: u64,
    pub vcpus: u32,
    pub boot: &'a Boot,
    /// The bytes of each disk.
    pub disk_bytes: D,
    pub nics: usize,
}

/// A value outside its limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", text!(InvalidField, field, problem))]
pub struct OutOfLimits {
    /// The field's name in the specification.
    pub field: String,
    /// The problem and the valid values.
    pub problem: String,
}

impl From<OutOfLimits> for Rejection {
    fn from(OutOfLimits { field, problem }: OutOfLimits) -> Rejection {
        Rejection::BadSpec { field, problem }
    }
}

/// Checks a specification's NIC options, and the limits of [`check`].
pub fn check_spec(
    spec: &VmSpec,
    disk_bytes: impl ExactSizeIterator<Item = u64> + Clone,
) -> Result<(), OutOfLimits> {
    for (number, nic) in spec.nics.iter().enumerate() {
        device_options::check_nic(&spec.boot, number, nic)?;
        if nic.link_down && spec.boot.pc().is_none() {
            return out(format!("nics[{number}].link_down"), text!(NeedsFirmware));
        }
        let Some(mtu) = nic.mtu else { continue };
        let field = format!("nics[{number}].mtu");
        if nic.model != NicModel::Virtio || !has_revision_2(&spec.boot) {
            return out(field, text!(MtuUnsupported));
        }
        within(&field, mtu, &MTU, "bytes")?;
    }
    check(&VmDimensions {
        memory_mib: spec.memory_mib,
        vcpus: spec.vcpus,
        boot: &spec.boot,
        disk_bytes,
        nics: spec.nics.len(),
    })
}

/// Checks a VM against the limits.
///
/// Reports the first value that is out of range.
pub fn check<D>(machine: &VmDimensions<'_, D>) -> Result<(), OutOfLimits>
where
    D: ExactSizeIterator<Item = u64> + Clone,
{
    within("memory_mib", machine.memory_mib, &MEMORY_MIB, "MiB")?;
    let vcpus = machine
        .boot
        .pc()
        .map_or(VCPUS, |pc| pc.hardware_revision.vcpus());
    within("vcpus", machine.vcpus, &vcpus, text!(VirtualProcessors))?;
    let (disks, nics) = (machine.disk_bytes.len(), machine.nics);
    let too_many = match machine.boot.pc() {
        // The count includes the NVRAM, and each device has its own PCI slot.
        Some(pc) => disks > pc.hardware_revision.disks_max() + 1,
        None => disks > DISKS_MAX || disks + nics > SLOTS_MAX,
    };
    if too_many || nics > NICS_MAX {
        if has_revision_2(machine.boot) {
            return out(
                "disks",
                text!(
                    TooManyQemuDevices,
                    qemu_disks_max = QEMU_DISKS_MAX,
                    nics_max = NICS_MAX
                ),
            );
        }
        return out(
            "disks",
            text!(
                TooManyDevices,
                disks,
                nics,
                disks_max = DISKS_MAX,
                nics_max = NICS_MAX,
                slots_max = SLOTS_MAX
            ),
        );
    }
    for (number, bytes) in machine.disk_bytes.clone().enumerate() {
        if !DISK_BYTES.contains(&bytes) || bytes % SECTOR_BYTES != 0 {
            return out(
                format!("disks[{number}]"),
                text!(InvalidDiskSize, bytes, sector_bytes = SECTOR_BYTES),
            );
        }
    }
    match machine.boot {
        Boot::SelfCheck {
            working_set_mib, ..
        } => {
            let first_disk = machine.disk_bytes.clone().next();
            check_self_check(machine.memory_mib, (*working_set_mib).into(), first_disk)
        }
        Boot::Disk(pc) => {
            check_pc(pc, disks)?;
            compute::check(pc, machine.vcpus, machine.memory_mib)
        }
        Boot::Linux {
            kernel,
            initrd,
            cmdline,
        } => check_linux(kernel, initrd.as_deref(), cmdline),
    }
}

fn check_pc(pc: &QemuConfig, disks: usize) -> Result<(), OutOfLimits> {
    let is_diskless = disks == 0 && pc.cdroms.is_empty() && pc.san.luns.is_empty();
    if is_diskless && pc.network_boot == NetworkBoot::Off {
        return out("disks", text!(NoBootDevice));
    }
    if pc.cdroms.len() > CDROMS {
        return out("cdroms", text!(TooManyCds, cdroms = CDROMS));
    }
    if let Some(timeout) = pc.shutdown_timeout_s {
        within(
            "shutdown_timeout_s",
            timeout,
            &SHUTDOWN_TIMEOUT_S,
            "seconds",
        )?;
    }
    if let Some(timeout) = pc.freeze_timeout_s {
        within("freeze_timeout_s", timeout, &FREEZE_TIMEOUT_S, "seconds")?;
    }
    if let Some(timeout) = pc.agent_timeout_s {
        within("agent_timeout_s", timeout, &AGENT_TIMEOUT_S, "seconds")?;
    }
    if !pc.smbios_serial.as_deref().is_none_or(is_smbios_serial) {
        return out(
            "smbios_serial",
            text!(
                InvalidSmbiosSerial,
                smbios_serial_bytes_max = SMBIOS_SERIAL_BYTES_MAX
            ),
        );
    }
    if pc.has_cpu_options() && pc.hardware_revision < HardwareRevision::V2 {
        return out("hardware_revision", text!(CpuOptionsNeedRevision));
    }
    // They become parts of QEMU's command line, where a comma begins another option.
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    for (field, name) in [("machine_type", &pc.machine_type), ("cpu", &pc.cpu)] {
        if name
            .as_ref()
            .is_some_and(|name| !(1..=64).contains(&name.len()) || !name.bytes().all(plain))
        {
            return out(field, text!(InvalidQemuName));
        }
    }
    let cloud_init = pc.cloud_init.iter();
    let bytes = cloud_init.map(|it| it.user_data.len() + it.network_config.len());
    if bytes.sum::<usize>() > CLOUD_INIT_BYTES_MAX {
        let problem = text!(
            CloudInitTooLarge,
            cloud_init_bytes_max = CLOUD_INIT_BYTES_MAX
        );
        return out("cloud_init", problem);
    }
    Ok(())
}

fn check_self_check(
    memory_mib: u64,
    working_set_mib: u64,
    first_disk_bytes: Option<u64>,
) -> Result<(), OutOfLimits> {
    let most = memory_mib
        .saturating_sub(SELF_CHECK_OWN_MIB)
        .min(SELF_CHECK_WORKING_SET_MIB_MAX);
    if !(1..=most).contains(&working_set_mib) {
        return out(
            "boot.working_set_mib",
            text!(InvalidWorkingSet, working_set_mib, most, memory_mib),
        );
    }
    match first_disk_bytes {
        Some(bytes) if bytes < SELF_CHECK_DISK_BYTES_MIN => out(
            "disks[0]",
            text!(
                TestDiskTooSmall,
                bytes,
                self_check_disk_bytes_min = SELF_CHECK_DISK_BYTES_MIN
            ),
        ),
        _ => Ok(()),
    }
}

fn check_linux(kernel: &str, initrd: Option<&str>, cmdline: &str) -> Result<(), OutOfLimits> {
    let path_fits = |path: &str| path.starts_with('/') && path.len() <= PATH_BYTES_MAX;
    if !path_fits(kernel) || !initrd.is_none_or(path_fits) {
        return out(
            "boot",
            text!(InvalidKernelPath, path_bytes_max = PATH_BYTES_MAX),
        );
    }
    if cmdline.len() > CMDLINE_BYTES_MAX || !cmdline.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    {
        return out(
            "boot.cmdline",
            text!(InvalidCmdline, cmdline_bytes_max = CMDLINE_BYTES_MAX),
        );
    }
    Ok(())
}

pub(crate) fn within<T: PartialOrd + fmt::Display>(
    field: &str,
    value: T,
    limits: &RangeInclusive<T>,
    unit: &str,
) -> Result<(), OutOfLimits> {
    if limits.contains(&value) {
        return Ok(());
    }
    let (least, most) = (limits.start(), limits.end());
    out(field, text!(OutOfRange, value, unit, least, most))
}

fn out(field: impl Into<String>, problem: impl Into<String>) -> Result<(), OutOfLimits> {
    Err(OutOfLimits {
        field: field.into(),
        problem: problem.into(),
    })
}

/// Checks the keys and values of node labels.
///
/// # Errors
/// Names the first label that is malformed.
pub fn check_labels(labels: &Labels) -> Result<(), OutOfLimits> {
    let is_word = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
        (1..=63).contains(&text.len()) && text.bytes().all(is_allowed)
    };
    match labels
        .iter()
        .find(|(key, value)| !is_word(key) || !is_word(value))
    {
        None => Ok(()),
        Some((key, value)) => Err(OutOfLimits {
            field: "label".into(),
            problem: text!(
                InvalidLabel,
                key = format!("{:.80}", key.escape_debug().to_string()),
                value = format!("{:.80}", value.escape_debug().to_string())
            ),
        }),
    }
}
