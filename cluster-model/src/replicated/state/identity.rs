//! The UUID by which a guest tells itself from other VMs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::VmId;

/// A VM's SMBIOS UUID, which is also its cloud-init instance ID.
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
}

impl FromStr for VmUuid {
    type Err = InvalidUuid;

    fn from_str(text: &str) -> Result<VmUuid, InvalidUuid> {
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
}
