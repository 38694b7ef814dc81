//! Formats the report of what an import keeps, changes and drops.

use std::fmt;

use super::source_vm::{Content, Disk, Nic, SourceVm};
use super::tuning::Tuning;
use crate::output;

/// The length of a line, most of which comes from an untrusted file.
const LINE_CHARS_MAX: usize = 800;

impl SourceVm {
    pub fn report(&self) -> String {
        let mut lines = vec![printable(&self.name)];
        let line = |fate: &str, what: &str| format!("  {fate:<8} {}", printable(what));
        for (fate, all) in [
            ("kept", &self.kept()),
            ("changed", &self.changed),
            ("dropped", &self.dropped),
        ] {
            lines.extend(all.is_empty().then(|| line(fate, "nothing")));
            lines.extend(all.iter().map(|what| line(fate, what)));
        }
        if !self.ignored.is_empty() {
            let count = output::counted(self.ignored.len() as u64, "setting");
            lines.push(line(
                "ignored",
                &format!(
                    "{count} of the old host or of standard devices; --dry-run -o json lists them"
                ),
            ));
        }
        lines.extend(self.unchecked.iter().map(|what| line("unchecked", what)));
        lines.join("\n")
    }

    fn kept(&self) -> Vec<String> {
        let memory = output::bytes(self.memory_mib.saturating_mul(1 << 20));
        let parts = [
            (!self.uefi, "BIOS"),
            (self.uefi, "UEFI"),
            (self.secure_boot, "Secure Boot"),
            (self.tpm, "a TPM"),
            (self.cd_drive, "a CD drive"),
            (self.rtc_local, "a clock in local time"),
            (self.cloud_init.is_some(), "cloud-init settings"),
        ];
        let parts = parts
            .into_iter()
            .filter_map(|(has, part)| has.then_some(part));
        let (vcpus, os) = (
            output::counted(self.vcpus, "vCPU"),
            proto::admin::Os::from(self.os),
        );
        let mut kept = vec![
            format!("{vcpus}, {memory}, OS {os}"),
            parts.collect::<Vec<_>>().join(", "),
        ];
        kept.extend(self.uuid.iter().map(|uuid| format!("UUID {uuid}")));
        kept.extend(
            self.smbios_serial
                .iter()
                .map(|serial| format!("serial number {serial}")),
        );
        kept.extend(self.disks.iter().map(|disk| format!("disk {disk}")));
        kept.extend(
            self.cd_files
                .iter()
                .map(|file| format!("CD image {}, which all teams can read", file.name)),
        );
        kept.extend(self.nics.iter().map(|nic| format!("network {nic}")));
        kept.extend(self.tags.iter().map(|tag| format!("tag {tag}")));
        // A weight is always converted, and so is among the changes.
        let tunings = self.tunings().into_iter();
        kept.extend(
            tunings
                .filter(|(it, _)| *it != Tuning::CpuWeight)
                .map(|(_, text)| text),
        );
        kept
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}, {}", self.id, self.content, self.bus)?;
        if let Some(serial) = &self.serial {
            write!(f, ", serial {serial}")?;
        }
        if self.read_only {
            f.write_str(", read-only")?;
        }
        match &self.content {
            Content::Packed(packed) if !packed.has_checksum => f.write_str(" (no checksum)"),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Nic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mac = self.mac.as_deref().unwrap_or("with a new address");
        write!(f, "{}, {mac}, {}", self.bridge, self.model)?;
        if let Some(vlan) = self.vlan {
            write!(f, ", VLAN {vlan}")?;
        }
        if let Some(mtu) = self.mtu {
            write!(f, ", MTU {mtu}")?;
        }
        f.write_str(if self.link_down { ", link down" } else { "" })
    }
}

/// Shortens a line and removes its control characters.
pub(super) fn printable(text: &str) -> String {
    let shown = text.chars().take(LINE_CHARS_MAX);
    shown
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
