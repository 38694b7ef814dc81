//! The UUID by which a guest tells itself from other VMs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::VmId;

/// The bits of a derived UUID that hold the VM's ID.
const ID_BITS: u128 = 0xffff_ffff_ffff;
/// The 32 bits above them, which tell a qualified UUID from others. They begin with version 8 of RFC 9562.
const KIND_BITS: u128 = 0xffff_ffff << 48;
const QUALIFIED: u128 = 0x8ba7_b04d << 48;

/// A VM's UUID. Its guest sees [`VmUuid::in_guest`] as the SMBIOS UUID and the cloud-init instance ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VmUuid(pub u128);

/// A text that cannot be a VM's UUID.
#[derive(Debug, thiserror::Error)]
#[error("expected a UUID such as 5f0c1a7e-93d2-4b68-a1c4-0e7b2d9f3a56, not all zeros or all ones")]
pub struct InvalidUuid;

impl VmUuid {
    /// The UUID of a VM that was created below level 3, which records none.
    pub fn derived(vm: VmId) -> VmUuid {
        VmUuid(0x4000_8000_0000_0000_0000 | u128::from(vm.0 & 0xffff_ffff_ffff))
    }

    /// Makes a derived UUID, which other clusters repeat, unique by adding a hash of the cluster that created the VM.
    /// Other UUIDs are unchanged.
    pub(crate) fn qualified(self, birth_cluster: &str) -> VmUuid {
        if self != self.with_id_only() {
            return self;
        }
        // FNV-1a. The result is stored, so this must never change.
        let hash = (birth_cluster.bytes()).fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        VmUuid((u128::from(hash) << 80) | QUALIFIED | (self.0 & ID_BITS))
    }

    /// The UUID that the guest sees, which stays the derived one when the VM's is qualified.
    pub fn in_guest(self) -> VmUuid {
        match self.0 & KIND_BITS {
            QUALIFIED => self.with_id_only(),
            _ => self,
        }
    }

    fn with_id_only(self) -> VmUuid {
        VmUuid::derived(VmId((self.0 & ID_BITS) as u64))
    }
}

impl FromStr for VmUuid {
    type Err = InvalidUuid;

    fn from_str(text: &str) -> Result<VmUuid, InvalidUuid> {
        // Windows writes a GUID in braces.
        let text = text.trim();
        let inside = text.strip_prefix('{').and_then(|it| it.strip_suffix('}'));
        let text = inside.unwrap_or(text);
        let digits = text.replace('-', "");
        let is_well_formed = text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        match u128::from_str_radix(&digits, 16) {
            // SMBIOS reserves both extremes for "no UUID".
            Ok(number) if is_well_formed && number != 0 && number != u128::MAX => {
                Ok(VmUuid(number))
            }
            _ => Err(InvalidUuid),
        }
    }
}

impl fmt::Display for VmUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{:032x}", self.0);
        for position in [20, 16, 12, 8] {
            text.insert(position, '-');
        }
        f.write_str(&text)
    }
}

impl TryFrom<String> for VmUuid {
    type Error = InvalidUuid;

    fn try_from(text: String) -> Result<VmUuid, InvalidUuid> {
        text.parse()
    }
}

impl From<VmUuid> for String {
    fn from(uuid: VmUuid) -> String {
        uuid.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_uuid_is_stable() {
        let text = "00000000-0000-4000-8000-00000000002a";
        assert_eq!(VmUuid::derived(VmId(42)).to_string(), text);
        assert_eq!(
            text.to_uppercase().parse().ok(),
            Some(VmUuid::derived(VmId(42)))
        );
    }

    #[test]
    fn qualified_uuid_is_stable_and_hidden_from_the_guest() {
        let derived = VmUuid::derived(VmId(42));
        let qualified = derived.qualified("a");
        assert_eq!(
            qualified.to_string(),
            "dc4c8601-ec8c-8ba7-b04d-00000000002a"
        );
        assert_ne!(qualified, derived.qualified("b"));
        assert_eq!(qualified.in_guest(), derived);
        for unique in [qualified, VmUuid(42)] {
            assert_eq!(unique.qualified("b"), unique);
        }
        assert_eq!(VmUuid(42).in_guest(), VmUuid(42));
    }

    #[test]
    fn malformed_and_reserved_uuids_are_refused() {
        for text in [
            "",
            "00000000-0000-0000-0000-000000000000",
            "ffffffff-ffff-ffff-ffff-ffffffffffff",
            "+0000000-0000-4000-8000-00000000002a",
            "0000000000004000800000000000002a",
        ] {
            assert!(text.parse::<VmUuid>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_pasted_uuid_is_trimmed() {
        let pasted = " {00000000-0000-0000-0000-00000000002A}\n";
        assert_eq!(pasted.parse::<VmUuid>().ok(), Some(VmUuid(42)));
    }
}
