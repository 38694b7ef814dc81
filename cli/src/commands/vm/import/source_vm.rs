//! A VM definition from another system, with the settings that an import keeps, changes and drops.

use std::fmt;
use std::path::{Path, PathBuf};

pub(super) use proto::admin::{Bus, NicModel};
use serde::Serialize;

use super::plain;
use crate::output;

/// Of a line that is shown: most of its words are somebody else's.
const LINE_CHARS_MAX: usize = 500;

/// Words by which other systems name kinds of Linux.
const LINUX: &str = "linux l24 l26 alma alpine centos coreos debian fedora gentoo oracle photon redhat rhel rocky sles suse ubuntu";

/// A VM as its source system defines it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct SourceVm {
    pub name: String,
    pub vcpus: u32,
    pub memory_mib: u64,
    pub uefi: bool,
    /// Only with UEFI.
    pub secure_boot: bool,
    pub tpm: bool,
    pub os: Os,
    /// Its clock shows local time, and not UTC.
    pub rtc_local: bool,
    /// It boots from the first.
    pub disks: Vec<Disk>,
    pub cd_drive: bool,
    pub nics: Vec<Nic>,
    pub tags: Vec<String>,
    /// Its SMBIOS UUID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// What is otherwise here.
    pub changed: Vec<String>,
    /// What is left out.
    pub dropped: Vec<String>,
}

/// The profile that is nearest to what it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Os {
    Linux,
    #[serde(rename = "windows-11")]
    Windows11,
    #[serde(rename = "windows-2025")]
    Windows2025,
    #[default]
    Other,
}

impl Os {
    /// Whether it is any Windows.
    pub fn is_windows(self) -> bool {
        matches!(self, Os::Windows11 | Os::Windows2025)
    }
}

/// One of its disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Disk {
    pub content: Content,
    #[serde(serialize_with = "as_shown")]
    pub bus: Bus,
}

/// What a disk is filled from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Content {
    /// A file of this host.
    File(PathBuf),
    /// A file of the package that the description came in.
    Packed(Packed),
    /// Nothing.
    Empty { size_bytes: u64 },
}

/// What a package says of one of its disks' files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Packed {
    pub name: String,
    /// The size of the file, where it is said.
    pub file_bytes: Option<u64>,
    /// The size of the disk.
    pub size_bytes: u64,
    pub gzip: bool,
    pub vmdk: bool,
    pub has_checksum: bool,
}

/// One of its network interfaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Nic {
    pub bridge: String,
    pub mac: Option<String>,
    pub vlan: Option<u16>,
    #[serde(serialize_with = "as_shown")]
    pub model: NicModel,
}

impl SourceVm {
    /// It runs the system of that name, in anybody's spelling: `win11`, `win/2k22`, `windows2019srv_64Guest`, `Debian_64`.
    pub fn runs(&mut self, system: &str) {
        let name = system.to_ascii_lowercase();
        let has = |words: &str| words.split(' ').any(|word| name.contains(word));
        let windows = name.starts_with("win") || has("windows w2k wxp wvista");
        let (os, is_that) = match (windows, has("srv server 2k 20")) {
            (true, true) => (Os::Windows2025, has("2025 2k25 2022srvnext")),
            (true, false) => (Os::Windows11, has("11")),
            (false, _) if has(LINUX) && !has("solaris") => (Os::Linux, true),
            (false, _) => (Os::Other, true),
        };
        self.os = os;
        if !is_that {
            self.changed.push(format!(
                "the guest OS {system} gets the closest profile: {}",
                word(os)
            ));
        }
    }

    /// The bus for a disk that was on such a controller. A guest that had no virtio may have no driver for it; all have one for SATA.
    pub fn bus_for(&mut self, disk: &str, controller: &str) -> Bus {
        match controller.to_ascii_lowercase().as_str() {
            "virtio" => Bus::Virtio,
            name if name.starts_with("virtio") => Bus::Scsi,
            name if name.contains("sata") || name.contains("ahci") => Bus::Sata,
            _ => {
                self.changed
                    .push(format!("{disk} moves from {controller} to sata"));
                Bus::Sata
            }
        }
    }

    /// The model for an interface that was such a card, by the same rule.
    pub fn model_for(&mut self, bridge: &str, card: &str) -> NicModel {
        match card.to_ascii_lowercase().as_str() {
            name if name.starts_with("virtio") => NicModel::Virtio,
            "e1000e" => NicModel::E1000e,
            _ => {
                self.changed.push(format!(
                    "the interface on {bridge} changes from {card} to e1000e; the guest sees a new device"
                ));
                NicModel::E1000e
            }
        }
    }

    /// It has a CD drive, with that in it.
    pub fn has_cd_drive(&mut self, medium: Option<&str>) {
        if std::mem::replace(&mut self.cd_drive, true) {
            self.dropped.push("an additional CD drive".into());
        }
        self.dropped
            .extend(medium.map(|medium| format!("the medium in the CD drive: {medium}")));
    }

    /// It has an interface in several VLANs. Without them that would be in a network where it never was.
    pub fn has_trunk(&mut self, bridge: &str) {
        self.dropped.push(format!(
            "the trunk interface on {bridge}: add one interface for each of its VLANs"
        ));
    }

    /// Names its networks as they are called here, looks for its disks where they were copied to, and notes what is otherwise
    /// wherever it comes from.
    pub fn settle(&mut self, bridges: &[(String, String)], folder: Option<&Path>) {
        for nic in &mut self.nics {
            let fits = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
            let new = match bridges.iter().rfind(|(old, _)| *old == nic.bridge) {
                Some((_, new)) => new.clone(),
                None if nic.bridge.chars().all(fits) => continue,
                None => plain(&nic.bridge),
            };
            self.changed.push(format!(
                "network {} maps to the bridge {new} (--bridge OLD=NEW)",
                nic.bridge
            ));
            nic.bridge = new;
        }

        for disk in &mut self.disks {
            if let Content::File(file) = &mut disk.content
                && let Some((folder, name)) = folder.zip(file.file_name())
            {
                *file = folder.join(name);
            }
        }
        if self.uefi {
            self.changed.push(
                "UEFI variables are not imported: the VM boots from \\EFI\\BOOT\\BOOTX64.EFI"
                    .into(),
            );
        }
        if self.tpm {
            self.changed.push(
                "the TPM state is not imported: have the recovery keys of encrypted disks ready"
                    .into(),
            );
        }
    }

    /// All of it, for a person.
    pub fn tell(&self) -> String {
        let mut lines = vec![printable(&self.name)];
        for (fate, all) in [
            ("kept", &self.kept()),
            ("changed", &self.changed),
            ("dropped", &self.dropped),
        ] {
            let all = all
                .iter()
                .map(String::as_str)
                .chain(all.is_empty().then_some("nothing"));
            lines.extend(all.map(|what| format!("  {fate:<8} {}", printable(what))));
        }
        lines.join("\n")
    }

    fn kept(&self) -> Vec<String> {
        let more = if self.vcpus == 1 { "" } else { "s" };
        let memory = output::bytes(self.memory_mib.saturating_mul(1 << 20));
        let parts = [
            (!self.uefi, "BIOS"),
            (self.uefi, "UEFI"),
            (self.secure_boot, "Secure Boot"),
            (self.tpm, "a TPM"),
            (self.cd_drive, "a CD drive"),
            (self.rtc_local, "a clock in local time"),
        ];
        let parts = parts
            .into_iter()
            .filter_map(|(has, part)| has.then_some(part));
        let mut kept = vec![
            format!("{} vCPU{more}, {memory}, OS {}", self.vcpus, word(self.os)),
            parts.collect::<Vec<_>>().join(", "),
        ];
        kept.extend(self.disks.iter().map(|disk| {
            let remark = match &disk.content {
                Content::File(file) => is_there(file).err(),
                Content::Packed(packed) if !packed.has_checksum => Some("no checksum"),
                Content::Packed(_) | Content::Empty { .. } => None,
            };
            let remark = remark
                .map(|remark| format!(" ({remark})"))
                .unwrap_or_default();
            format!("disk {}, {}{remark}", disk.content, disk.bus)
        }));
        kept.extend(self.nics.iter().map(|nic| format!("network {nic}")));
        kept.extend(self.tags.iter().map(|tag| format!("tag {tag}")));
        kept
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

impl fmt::Display for Nic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mac = self.mac.as_deref().unwrap_or("with a new address");
        write!(f, "{}, {mac}, {}", self.bridge, self.model)?;
        self.vlan.map_or(Ok(()), |vlan| write!(f, ", VLAN {vlan}"))
    }
}

fn as_shown<S: serde::Serializer>(choice: &impl fmt::Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(choice)
}

/// What a choice is called, for people as in JSON.
fn word(choice: impl Serialize) -> String {
    let value = serde_json::to_value(choice).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

/// A UUID in its canonical form, unless it is malformed or means "none".
pub(super) fn uuid(text: &str) -> Option<String> {
    let uuid = uuid::Uuid::try_parse(text.trim()).ok()?;
    (!uuid.is_nil() && !uuid.is_max()).then(|| uuid.to_string())
}

/// The number of a VLAN.
pub(super) fn vlan(text: &str) -> Result<u16, String> {
    let number = text.parse().ok().filter(|vlan| (1..=4094).contains(vlan));
    number.ok_or_else(|| format!("invalid VLAN `{text}`: expected 1 to 4094"))
}

/// Whether a disk can be read here.
pub(super) fn is_there(disk: &Path) -> Result<(), &'static str> {
    match std::fs::metadata(disk) {
        Ok(metadata) if metadata.is_file() => Ok(()),
        Ok(_) => Err(
            "not a regular file: convert it with qemu-img convert -O qcow2, and give its directory with --disks",
        ),
        Err(_) => Err("not on this host: copy it here, and give its directory with --disks"),
    }
}

/// A line that tells a terminal nothing.
pub(super) fn printable(text: &str) -> String {
    let shown = text.chars().take(LINE_CHARS_MAX);
    shown
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_is_known_in_anybodys_spelling() {
        for (os, names) in [
            (
                Os::Linux,
                "l26 debian/12 ubuntu64Guest RedHat_64 other5xLinux64Guest",
            ),
            (
                Os::Windows11,
                "win11 win/10 windows9_64Guest Windows11_64 wxp",
            ),
            (
                Os::Windows2025,
                "win/2k22 windows9Server64Guest Windows2022_64 w2k8",
            ),
            (
                Os::Other,
                "other darwin20_64Guest freebsd/14.0 Solaris11_64",
            ),
        ] {
            for name in names.split(' ') {
                let mut found = SourceVm::default();
                found.runs(name);
                assert_eq!(found.os, os, "{name}");
            }
        }
    }
}
