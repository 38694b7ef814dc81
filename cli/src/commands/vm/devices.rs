//! Parses and formats the disk, NIC and virtual hardware options of `vm create` and `vm set`.

use cluster_model::replicated::limits::AGENT_TIMEOUT_S;
use proto::admin::vm_spec::Boot;
use proto::admin::{
    Bus, CpuModel, DiskBoot, DiskSpec, Firmware, ImageKind, NicModel, NicSpec, Os, VmSpec,
};

pub use proto::os_profile::Profile;

use super::device_options::{self, describe_limits, describe_trunks_and_rate};
use super::sizes::parse_disk_bytes;
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::image;
use crate::output;
use crate::span;
use crate::value_error::ValueError;

const HEADING: &str = "Virtual hardware (QEMU guests)";

/// Virtual hardware options for VMs that boot with firmware.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct QemuArgs {
    /// The guest operating system: linux, windows-11, windows-2025 or other.
    ///
    /// Selects the defaults of a new VM. Windows gets Secure Boot, a TPM, local time, Hyper-V
    /// enlightenments and devices that its installer supports.
    #[arg(long, help_heading = HEADING, value_parser = |word: &str| Os::of_word(word).ok_or("expected linux, windows-11, windows-2025 or other"))]
    pub os: Option<Os>,
    /// Boot from disk with this firmware: bios, uefi or uefi-secure (Secure Boot with Microsoft's
    /// keys).
    #[arg(long, help_heading = HEADING, value_name = "KIND", value_parser = |word: &str| Firmware::of_word(word).ok_or("expected bios, uefi or uefi-secure"))]
    firmware: Option<Firmware>,
    /// Use custom firmware, from a cluster image or a local file, instead of the nodes' firmware.
    #[arg(long, help_heading = HEADING, value_name = "IMAGE|FILE")]
    firmware_image: Option<String>,
    /// Insert an ISO image, from the cluster or a local file, into a CD drive. Specify twice to use
    /// both drives.
    #[arg(long, help_heading = HEADING, value_name = "IMAGE|FILE")]
    cdrom: Vec<String>,
    /// The first boot device. Blank disks are skipped.
    #[arg(long, help_heading = HEADING, value_parser = ["disk", "cdrom", "network"])]
    boot: Option<String>,
    /// Boot from the network (PXE) before the disks and CDs, after them, or never. Default: off.
    #[arg(long, help_heading = HEADING, value_name = "PLACE", value_parser = ["first", "last", "off"])]
    network_boot: Option<String>,
    /// Add a TPM 2.0 device. Use --tpm=false for none.
    #[arg(long, help_heading = HEADING, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tpm: Option<bool>,
    /// Add a vsock device, whose address is the VM's ID. Use --vsock=false for none.
    #[arg(long, help_heading = HEADING, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    vsock: Option<bool>,
    /// Add or remove CPU features, such as +pcid,-avx512f. Replaces the VM's list; an empty value
    /// clears it.
    #[arg(long, help_heading = HEADING, value_name = "FLAGS", allow_hyphen_values = true)]
    cpu_flags: Option<String>,
    /// Enable nested virtualization. Use --nested=false to disable it.
    #[arg(long, help_heading = HEADING, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    nested: Option<bool>,
    /// The time base of the real-time clock.
    #[arg(long, help_heading = HEADING, value_parser = ["utc", "local"])]
    rtc: Option<String>,
    /// The QEMU machine type, such as pc-q35-9.2. Default for a new VM: the newest that all its
    /// nodes support.
    #[arg(long, help_heading = HEADING, value_name = "TYPE")]
    machine_type: Option<String>,
    /// Set the system serial number in the SMBIOS tables. An empty value removes it.
    #[arg(long, help_heading = HEADING, value_name = "TEXT")]
    smbios_serial: Option<String>,
    /// Set the virtual hardware revision, 1 to 5; a change applies at the next start. Default for a
    /// new VM: the newest.
    #[arg(long, help_heading = HEADING, value_name = "NUMBER")]
    hardware_revision: Option<u32>,
    /// Wait this long for the guest to shut down before powering it off, up to 1h. Default: 5m.
    #[arg(long, help_heading = HEADING, value_name = "DURATION", value_parser = span::timeout_s)]
    shutdown_timeout: Option<u32>,
    /// Wait this long for the guest agent to freeze file systems for a snapshot or backup, up to
    /// 5m. Default: 90s.
    #[arg(long, help_heading = HEADING, value_name = "DURATION", value_parser = span::timeout_s)]
    freeze_timeout: Option<u32>,
    /// Apply --on-crash when a running guest agent stops answering for this long: 30s to 1h, or off.
    /// Default: off.
    #[arg(long, help_heading = HEADING, value_name = "DURATION", value_parser = seconds_or_off)]
    agent_timeout: Option<u32>,
    #[command(flatten)]
    compute: super::compute::ComputeArgs,
}

fn seconds_or_off(text: &str) -> Result<u32, ValueError> {
    match text {
        "0" => Ok(0),
        _ if user_text::quantity::is_off(text) => Ok(0),
        _ => span::timeout_s(text)
            .ok()
            .filter(|seconds| AGENT_TIMEOUT_S.contains(seconds))
            .ok_or(ValueError::Expected("a duration from 30s to 1h, or off")),
    }
}

/// Keeps a clone or a restored VM on the hardware of its original. A spec recorded without a revision has revision 1.
pub(crate) fn keep_revision(spec: &mut VmSpec) {
    if let Some(Boot::Disk(pc)) = &mut spec.boot {
        pc.hardware_revision.get_or_insert(1);
    }
}

impl QemuArgs {
    pub fn are_given(&self) -> bool {
        *self != QemuArgs::default()
    }

    /// Whether the options name an operating system or a firmware.
    pub(super) fn select_a_guest(&self) -> bool {
        self.os.is_some() || self.firmware.is_some()
    }

    /// Applies the options. Local files that they name are imported to `volume`.
    pub async fn apply(
        &self,
        c: &Context,
        connection: &mut Connection,
        pc: &mut DiskBoot,
        volume: Option<&str>,
    ) -> Result<(), CliError> {
        pc.os = self.os.map_or(pc.os, i32::from);
        pc.firmware = self.firmware.map_or(pc.firmware, i32::from);
        pc.cpu_flags = self.cpu_flags.clone().or(pc.cpu_flags.take());
        pc.nested = self.nested.or(pc.nested);
        pc.tpm = self.tpm.unwrap_or(pc.tpm);
        pc.vsock = self.vsock.unwrap_or(pc.vsock);
        pc.local_time = self
            .rtc
            .as_ref()
            .map_or(pc.local_time, |time| time == "local");
        pc.cdrom_first = self
            .boot
            .as_ref()
            .map_or(pc.cdrom_first, |first| first == "cdrom");
        let place = match self.boot.as_deref() {
            Some("network") => Some("first".to_owned()),
            Some(_) if pc.network_boot() == "first" => Some("last".to_owned()),
            _ => pc.network_boot.take(),
        };
        pc.network_boot = self.network_boot.clone().or(place);
        pc.machine_type = self.machine_type.clone().or(pc.machine_type.take());
        pc.smbios_serial = self.smbios_serial.clone().or(pc.smbios_serial.take());
        pc.hardware_revision = self.hardware_revision.or(pc.hardware_revision);
        pc.shutdown_timeout_s = self.shutdown_timeout.or(pc.shutdown_timeout_s);
        pc.freeze_timeout_s = self.freeze_timeout.or(pc.freeze_timeout_s);
        pc.agent_timeout_s = self.agent_timeout.or(pc.agent_timeout_s);
        self.compute.apply(pc);
        if !self.cdrom.is_empty() {
            pc.cdroms.clear();
        }
        for text in &self.cdrom {
            pc.cdroms.push(
                image::resolve(c, connection, (text, ImageKind::Iso), volume)
                    .await?
                    .name,
            );
        }
        if let Some(text) = &self.firmware_image {
            pc.firmware_image = Some(
                image::resolve(c, connection, (text, ImageKind::Firmware), volume)
                    .await?
                    .name,
            );
        }
        Ok(())
    }
}

/// The default way to boot an operating system of this profile.
pub(super) fn disk_boot(profile: &Profile) -> DiskBoot {
    DiskBoot {
        firmware: profile.firmware.into(),
        tpm: profile.is_windows,
        local_time: profile.is_windows,
        ..DiskBoot::default()
    }
}

/// Returns the QEMU configuration, or fails if the VM does not boot through firmware.
pub(crate) fn qemu_config(spec: &mut VmSpec) -> Result<&mut DiskBoot, CliError> {
    match &mut spec.boot {
        Some(Boot::Disk(pc)) => Ok(pc),
        _ => Err(CliError::Local(
            "this option needs a VM that boots through firmware (vm create --firmware), and this VM does not"
                .into(),
        )),
    }
}

/// Applies `--cpu-model`: common, host or, for a QEMU guest, one of QEMU's models.
pub fn set_cpu_model(spec: &mut VmSpec, word: &str) -> Result<(), CliError> {
    let ours = CpuModel::of_word(word);
    spec.set_cpu_model(ours.unwrap_or_default());
    match (qemu_config(spec), ours) {
        (Ok(pc), ours) => pc.cpu = ours.is_none().then(|| word.to_owned()),
        (Err(_), Some(_)) => {}
        (Err(_), None) => {
            return Err(CliError::Local(
                "--cpu-model: expected common or host; QEMU models need a VM that boots through firmware"
                    .into(),
            ));
        }
    }
    Ok(())
}

/// `--disk`.
#[derive(Clone, Debug)]
pub struct Disk {
    spec: DiskSpec,
    bus: Option<Bus>,
}

impl Disk {
    /// Uses the `default` bus unless the option selected one.
    pub(crate) fn to_spec(&self, default: Bus) -> DiskSpec {
        DiskSpec {
            bus: self.bus.unwrap_or(default).into(),
            ..self.spec.clone()
        }
    }
}

pub(super) fn bus(word: &str) -> Result<Bus, ValueError> {
    Bus::of_word(word).ok_or(ValueError::Property("bus", "virtio, scsi or sata"))
}

pub(super) fn boolean(word: &str) -> Result<bool, ValueError> {
    word.parse()
        .map_err(|_| ValueError::Expected("true or false"))
}

/// Whether the end of a disk's value belongs to neither its size nor a file name.
fn is_unknown_option(text: &str, end: &str) -> bool {
    let mut parts = text.splitn(3, ':').skip(1);
    match (parts.next(), parts.next()) {
        (Some("existing"), _) => false,
        (_, None) => end.starts_with(char::is_alphabetic),
        (_, Some(image)) => {
            end.contains('=') && !image.contains('/') && !std::path::Path::new(image).exists()
        }
    }
}

pub(super) fn disk(text: &str) -> Result<Disk, ValueError> {
    let (mut text, mut chosen_bus, mut serial, mut read_only) = (text, None, None, None);
    let mut limits = proto::admin::DiskLimits::default();
    // Options are taken from the end, because an image's path may contain commas.
    while let Some((rest, option)) = text.rsplit_once(',') {
        match option.split_once('=').unwrap_or((option, "true")) {
            ("bus", word) => chosen_bus = Some(bus(word)?),
            ("serial", value) if option.contains('=') => serial = Some(value.to_owned()),
            ("read-only", word) => read_only = Some(boolean(word)?),
            (name, value)
                if option.contains('=') && device_options::set_limit(&mut limits, name, value)? => {
            }
            _ if is_unknown_option(text, option) => {
                return Err(ValueError::Expected(
                    "the options bus, serial, read-only, or a limit such as iops or rate; see --help",
                ));
            }
            _ => break,
        }
        text = rest;
    }
    let mut parts = text.splitn(3, ':');
    let volume = parts.next().filter(|volume| !volume.is_empty());
    let volume = volume
        .ok_or(ValueError::Expected("VOLUME:SIZE, for example vol-a:40GiB"))?
        .to_owned();
    // The cluster chooses the file name of a new disk.
    let mut spec = DiskSpec {
        volume,
        serial,
        read_only,
        limits: (limits != Default::default()).then_some(limits),
        ..DiskSpec::default()
    };
    match (parts.next(), parts.next()) {
        // A device has its own size. The cluster refuses this form for other volumes.
        (None, _) => {}
        (Some("existing"), None) => {
            return Err(ValueError::Expected(
                "VOLUME:existing:FILE; see: clusterctl volume files VOLUME",
            ));
        }
        (Some("existing"), Some(file)) => (spec.existing, spec.path) = (true, file.to_owned()),
        (Some(size), image) => {
            (spec.size_bytes, spec.image) = (
                parse_disk_bytes(size)?,
                image.unwrap_or_default().to_owned(),
            )
        }
    }
    Ok(Disk {
        spec,
        bus: chosen_bus,
    })
}

/// `--nic`.
#[derive(Clone, Debug)]
pub struct Nic {
    spec: NicSpec,
    model: Option<NicModel>,
}

impl Nic {
    /// Uses the `default` model unless the option selected one.
    pub(crate) fn to_spec(&self, default: NicModel) -> NicSpec {
        NicSpec {
            model: self.model.unwrap_or(default).into(),
            ..self.spec.clone()
        }
    }
}

pub(super) fn nic(text: &str) -> Result<Nic, ValueError> {
    let mut options = device_options::split_options(text).into_iter();
    let mut spec = NicSpec {
        bridge: options.next().unwrap_or_default(),
        mac: random_mac(),
        mac_generated: true,
        ..NicSpec::default()
    };
    let mut model = None;
    for option in options {
        device_options::set_nic_option(&mut spec, &option)?;
        if option.starts_with("model=") {
            model = Some(spec.model());
        }
    }
    Ok(Nic { spec, model })
}

/// A locally administered unicast address in the range that KVM tools use.
pub(super) fn random_mac() -> String {
    let tail: [u8; 3] = rand::random();
    format!("52:54:00:{:02x}:{:02x}:{:02x}", tail[0], tail[1], tail[2])
}

pub(super) fn describe_disk(disk: &DiskSpec) -> String {
    let serial = disk.serial.as_ref().map(|it| format!(", serial {it}"));
    format!(
        "{}, {}{}{}",
        output::bytes(disk.size_bytes),
        disk.bus(),
        serial.unwrap_or_default(),
        if disk.read_only() { ", read-only" } else { "" }
    ) + &describe_limits(disk.limits)
}

pub(super) fn describe_nic(nic: &NicSpec) -> String {
    let vlan = nic.vlan.map(|vlan| format!(", VLAN {vlan}"));
    let mtu = nic.mtu.map(|mtu| format!(", MTU {mtu}"));
    format!(
        "in {}{}{}, {}{}",
        nic.bridge,
        vlan.unwrap_or_default(),
        mtu.unwrap_or_default(),
        nic.model(),
        if nic.link_down() { ", link down" } else { "" }
    ) + &describe_trunks_and_rate(nic)
        + if nic.trusted() { ", trusted" } else { "" }
        + &crate::port_security::describe(nic.security.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_disk_option_is_not_taken_for_a_size_or_an_image() {
        for text in ["a:1G,depth=64", "a:1G,readonly", "a:1G:base,iop=500"] {
            let error = disk(text).unwrap_err().to_string();
            assert!(error.contains("the options bus"), "{text}: {error}");
        }
        assert!(disk("a:1G:/images/a,b=c.raw").is_ok());
        assert!(disk("a:existing:a,b=c.raw").is_ok());
        let error = disk("a:1,5GiB").unwrap_err().to_string();
        assert!(error.contains("is not a size"), "{error}");
    }

    #[test]
    fn a_disk_names_its_volume_its_size_and_its_bus() {
        let read = |text| disk(text).map(|disk| disk.to_spec(Bus::Sata));
        let filled = read("vol-a:1GiB:/img/a.raw,bus=scsi").unwrap();
        assert_eq!(
            (
                &*filled.volume,
                filled.size_bytes,
                &*filled.image,
                filled.bus()
            ),
            ("vol-a", 1 << 30, "/img/a.raw", Bus::Scsi)
        );
        let kept = read("vol-a:existing:db-1-7-0.raw").unwrap();
        assert_eq!(
            (kept.existing, &*kept.path, kept.bus()),
            (true, "db-1-7-0.raw", Bus::Sata)
        );
        let data = read("vol-a:1GiB:/a,b.raw,serial=D1,read-only,bus=scsi").unwrap();
        assert_eq!(
            (&*data.image, &*describe_disk(&data)),
            ("/a,b.raw", "1 GiB, scsi, serial D1, read-only")
        );
        assert_eq!(read("lun-7").unwrap().size_bytes, 0);
        for bad in ["vol-a:existing", ":1GiB", "vol-a:1GiB,bus=nvme"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn nic_options_parse_in_any_order() {
        let read = nic("lan,vlan=20,52:54:00:00:00:01")
            .unwrap()
            .to_spec(NicModel::E1000e);
        assert_eq!(
            (&*read.mac, &*describe_nic(&read)),
            ("52:54:00:00:00:01", "in lan, VLAN 20, e1000e")
        );
        assert!(nic("lan,tag=20").is_err());
        let text =
            "lan,guards=mac,ip,addresses=10.0.0.5,fd00::5,52:54:00:00:00:01,rules=allow icmp,deny";
        assert_eq!(
            describe_nic(&nic(text).unwrap().spec),
            "in lan, virtio, guards mac; ip, addresses 10.0.0.5; fd00::5, rules allow icmp; deny"
        );
    }
}
