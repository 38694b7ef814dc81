//! Defines a VM's direct access to a storage network: pass-through LUNs and virtual Fibre Channel adapters.
//!
//! A fabric admits a port name only once, and both sides of a live migration need the LUNs. An adapter therefore has
//! two port names. The VM's owner uses the active set, a destination uses the other, and the cutover swaps them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Vm;
use super::qemu_config::is_default;
use crate::ids::Name;

/// A VM's LUNs and adapters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct San {
    pub luns: Vec<PassedLun>,
    /// If there are none, the VM reaches its LUNs through the host's own ports.
    pub adapters: Vec<FcAdapter>,
}

impl San {
    /// With [`San::ADAPTERS_MAX`] paths each, the LUNs fit the SCSI targets that disks leave free.
    pub const LUNS_MAX: usize = 32;
    pub const ADAPTERS_MAX: usize = 4;

    pub fn is_empty(&self) -> bool {
        self.luns.is_empty() && self.adapters.is_empty()
    }

    /// Whether it grants nothing beyond `other`.
    pub(crate) fn is_within(&self, other: &San) -> bool {
        // Without its adapters, a VM would act as the host.
        let keeps_ports =
            self.luns.is_empty() || self.adapters.is_empty() == other.adapters.is_empty();
        keeps_ports
            && self.luns.iter().all(|lun| other.luns.contains(lun))
            && self.adapters.iter().all(|it| other.adapters.contains(it))
    }
}

/// A LUN that receives the guest's SCSI commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassedLun {
    pub wwid: Wwid,
    /// Whether other VMs may have it too, provided that they also set this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// Whether the guest may use persistent reservations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reservations: bool,
}

/// A VM's identity in one fabric.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FcAdapter {
    pub fabric: Name,
    pub wwnn: Wwn,
    pub wwpn_a: Wwn,
    pub wwpn_b: Wwn,
}

impl FcAdapter {
    pub(crate) fn wwpns(&self) -> [Wwn; 2] {
        [self.wwpn_a, self.wwpn_b]
    }

    pub(crate) fn port(&self, set: WwpnSet) -> VirtualPort {
        VirtualPort {
            fabric: self.fabric.clone(),
            wwnn: self.wwnn,
            wwpn: match set {
                WwpnSet::A => self.wwpn_a,
                WwpnSet::B => self.wwpn_b,
            },
        }
    }
}

/// Selects one port name of each of a VM's adapters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WwpnSet {
    #[default]
    A,
    B,
}

impl WwpnSet {
    pub(crate) fn other(self) -> WwpnSet {
        match self {
            WwpnSet::A => WwpnSet::B,
            WwpnSet::B => WwpnSet::A,
        }
    }
}

/// A port that a host creates on its adapter for a VM (NPIV).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualPort {
    pub fabric: Name,
    pub wwnn: Wwn,
    pub wwpn: Wwn,
}

impl Vm {
    /// Whether the guest writes to LUNs directly, where no fence can stop it.
    pub fn has_passed_luns(&self) -> bool {
        self.pc().is_some_and(|pc| !pc.san.luns.is_empty())
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSanName {
    #[error("expected a WWID such as naa.600a0b80001234560000abcd12345678; see: lsblk -o NAME,WWN")]
    Wwid,
    #[error("expected a WWN of 16 hexadecimal digits, such as 20:00:00:25:b5:00:00:0f")]
    Wwn,
}

/// A LUN's worldwide identifier, as Linux shows it in sysfs: `naa.` or `eui.`, and hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Wwid(String);

impl Wwid {
    /// The part that all spellings have in common.
    pub(crate) fn digits(&self) -> &str {
        self.0.split_once('.').unwrap_or_default().1
    }
}

impl FromStr for Wwid {
    type Err = InvalidSanName;

    /// Also accepts the spellings of `lsblk`, `multipath` and /dev/disk/by-id.
    fn from_str(text: &str) -> Result<Wwid, InvalidSanName> {
        const NAA: (&str, &[usize]) = ("naa", &[16, 32]);
        const EUI: (&str, &[usize]) = ("eui", &[16, 24, 32]);
        const PREFIXES: [(&str, (&str, &[usize])); 9] = [
            ("naa.", NAA),
            ("0x", NAA),
            ("wwn-0x", NAA),
            ("3", NAA),
            ("scsi-3", NAA),
            ("", NAA),
            ("eui.", EUI),
            ("2", EUI),
            ("scsi-2", EUI),
        ];
        let text = text.trim().to_ascii_lowercase();
        let found = PREFIXES.iter().find_map(|(prefix, (kind, lengths))| {
            let digits = text.strip_prefix(prefix)?;
            (lengths.contains(&digits.len()) && is_hex(digits)).then(|| format!("{kind}.{digits}"))
        });
        found.map(Wwid).ok_or(InvalidSanName::Wwid)
    }
}

impl TryFrom<String> for Wwid {
    type Error = InvalidSanName;

    fn try_from(text: String) -> Result<Wwid, InvalidSanName> {
        text.parse()
    }
}

impl fmt::Display for Wwid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The worldwide name of a Fibre Channel node (WWNN) or port (WWPN).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Wwn(pub u64);

impl FromStr for Wwn {
    type Err = InvalidSanName;

    fn from_str(text: &str) -> Result<Wwn, InvalidSanName> {
        let text = text.trim();
        let digits = text.strip_prefix("0x").unwrap_or(text).replace(':', "");
        match u64::from_str_radix(&digits, 16) {
            Ok(number @ 1..) if digits.len() == 16 && is_hex(&digits) => Ok(Wwn(number)),
            _ => Err(InvalidSanName::Wwn),
        }
    }
}

impl TryFrom<String> for Wwn {
    type Error = InvalidSanName;

    fn try_from(text: String) -> Result<Wwn, InvalidSanName> {
        text.parse()
    }
}

impl From<Wwn> for String {
    fn from(name: Wwn) -> String {
        name.to_string()
    }
}

impl fmt::Display for Wwn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0.to_be_bytes().map(|byte| format!("{byte:02x}"));
        f.write_str(&bytes.join(":"))
    }
}

fn is_hex(digits: &str) -> bool {
    digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_wwid_names_the_same_lun() {
        for digits in ["6001405abcdef0123456789abcdef012", "3001405abcdef012"] {
            for prefix in ["naa.", "0x", "wwn-0x", "3", "scsi-3", ""] {
                let wwid: Wwid = format!(" {prefix}{digits}").to_uppercase().parse().unwrap();
                assert_eq!(wwid.to_string(), format!("naa.{digits}"));
            }
        }
        for wrong in ["", "/dev/sda", "naa.6001", "naa.6001405abcdef01,"] {
            assert_eq!(wrong.parse::<Wwid>(), Err(InvalidSanName::Wwid));
        }
    }

    #[test]
    fn a_wwn_has_eight_bytes() {
        let name: Wwn = "0x20000025B500000f\n".parse().unwrap();
        assert_eq!(name.to_string(), "20:00:00:25:b5:00:00:0f");
        assert_eq!(name.to_string().parse(), Ok(name));
        for wrong in ["20:00", "0000000000000000", "+0000025b500000f"] {
            assert_eq!(wrong.parse::<Wwn>(), Err(InvalidSanName::Wwn));
        }
    }
}
