//! Finds out whether a UEFI variable store has Microsoft's Secure Boot certificates of 2023, which replace those of 2011.
//!
//! The layout is EDK II's authenticated variable store. A guest can write it, so no length in it is trusted. Certificates are
//! recognized by their names, which is enough for a warning.

use cluster_model::replicated::state::{Firmware, QemuConfig};

/// The firmware volume's header, and the store's.
const FIRST_VARIABLE: usize = 72 + 28;
const HEADER_BYTES: usize = 60;
const START_MARK: [u8; 2] = [0xaa, 0x55];
/// The state of a variable that is complete and has not been replaced.
const CURRENT: u8 = 0x3f;

/// A certificate, and the variable that should contain it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Certificate {
    variable: &'static str,
    pub name: &'static str,
}

const WINDOWS: Certificate = Certificate {
    variable: "db",
    name: "Windows UEFI CA 2023",
};
const THIRD_PARTY: Certificate = Certificate {
    variable: "db",
    name: "Microsoft UEFI CA 2023",
};
const KEY_EXCHANGE: Certificate = Certificate {
    variable: "KEK",
    name: "Microsoft Corporation KEK 2K CA 2023",
};

impl Certificate {
    pub(super) const ALL: [Certificate; 3] = [WINDOWS, THIRD_PARTY, KEY_EXCHANGE];

    /// The certificate of the guest's current boot loaders; `None` without Secure Boot.
    pub(crate) fn needed_by(pc: &QemuConfig) -> Option<Certificate> {
        let certificate = if pc.is_windows() {
            WINDOWS
        } else {
            THIRD_PARTY
        };
        (pc.firmware == Firmware::UefiSecure).then_some(certificate)
    }

    /// Whether `store` trusts Microsoft, but lacks this certificate. A store with only its owner's keys lacks nothing.
    pub(crate) fn is_missing_from(self, store: &[u8]) -> bool {
        let list = variable(store, self.variable).unwrap_or_default();
        let has = |text: &str| list.windows(text.len()).any(|it| it == text.as_bytes());
        has("Microsoft") && !has(self.name)
    }
}

fn encoded(name: &str) -> Vec<u8> {
    name.encode_utf16()
        .chain([0])
        .flat_map(u16::to_le_bytes)
        .collect()
}

fn variable<'s>(store: &'s [u8], name: &str) -> Option<&'s [u8]> {
    let (wanted, mut rest) = (encoded(name), store.get(FIRST_VARIABLE..)?);
    while rest.starts_with(&START_MARK) {
        let (header, body) = rest.split_at_checked(HEADER_BYTES)?;
        let length = |at: usize| Some(u32::from_le_bytes(*header[at..].first_chunk()?) as usize);
        let (name, after_name) = body.split_at_checked(length(36)?)?;
        let value = after_name.get(..length(40)?)?;
        if header[2] == CURRENT && name == wanted {
            return Some(value);
        }
        rest = body.get((name.len() + value.len()).next_multiple_of(4)..)?;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "Microsoft Corporation UEFI CA 2011";
    const NEW: &str = THIRD_PARTY.name;
    const DELETED: u8 = 0x3c;

    fn store(variables: &[(u8, &str, &str)]) -> Vec<u8> {
        let mut store = vec![0; FIRST_VARIABLE];
        for (state, name, value) in variables {
            let (name, mut header) = (encoded(name), [0; HEADER_BYTES]);
            header[..2].copy_from_slice(&START_MARK);
            (header[2], header[36], header[40]) = (*state, name.len() as u8, value.len() as u8);
            store.extend([&header[..], &name, value.as_bytes()].concat());
            store.resize(store.len().next_multiple_of(4), 0xff);
        }
        store
    }

    #[test]
    fn only_the_current_signature_database_counts() {
        for (variables, is_missing) in [
            ([(DELETED, "db", OLD), (CURRENT, "db", NEW)], false),
            ([(DELETED, "db", NEW), (CURRENT, "db", OLD)], true),
            ([(CURRENT, "dbx", NEW), (CURRENT, "db", OLD)], true),
            ([(CURRENT, "KEK", OLD), (CURRENT, "db", "Own CA")], false),
        ] {
            assert_eq!(
                THIRD_PARTY.is_missing_from(&store(&variables)),
                is_missing,
                "{variables:?}"
            );
        }
    }

    #[test]
    fn a_truncated_store_causes_no_warning() {
        let store = store(&[(CURRENT, "db", OLD)]);
        assert!((0..store.len()).all(|end| !THIRD_PARTY.is_missing_from(&store[..end])));
    }
}
