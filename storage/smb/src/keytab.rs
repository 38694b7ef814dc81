//! Reads keytab files in MIT's format, version 2.

use std::fmt;

use bytes::Buf;
use session_store::{Result, StoreError};
use smb2::auth::kerberos::crypto::EncryptionType;

const MAGIC: [u8; 2] = [5, 2];

/// The supported encryption types with the lengths of their keys, best first.
const KINDS: [(EncryptionType, usize); 3] = [
    (EncryptionType::Aes256CtsHmacSha196, 32),
    (EncryptionType::Aes128CtsHmacSha196, 16),
    (EncryptionType::Rc4Hmac, 16),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Principal {
    pub(crate) components: Vec<String>,
    pub(crate) realm: String,
}

/// A Kerberos key of a supported type and the right length. It has no `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) kind: EncryptionType,
    pub(crate) bytes: Vec<u8>,
}

struct Entry {
    principal: Principal,
    version: u32,
    key: Option<Key>,
}

impl Key {
    pub(crate) fn new(kind: i32, bytes: &[u8]) -> Option<Key> {
        let mut kinds = KINDS.into_iter();
        let (kind, _) = kinds.find(|&(it, length)| it as i32 == kind && length == bytes.len())?;
        let bytes = bytes.to_vec();
        Some(Key { kind, bytes })
    }
}

impl Principal {
    /// Compares without case, as Active Directory does. A keytab does not have the `DOMAIN` of `DOMAIN\name`.
    fn is_named(&self, user: &str) -> bool {
        let user = user.split_once('\\').map_or(user, |(_, name)| name);
        user.eq_ignore_ascii_case(&self.to_string())
            || user.eq_ignore_ascii_case(&self.components.join("/"))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.components.join("/"), self.realm)
    }
}

/// Returns the principal that `user` names, and its newest keys, best first. An empty `user` names the only principal.
pub(crate) fn select(keytab: &[u8], user: &str) -> Result<(Principal, Vec<Key>)> {
    let invalid = StoreError::Invalid;
    let mut entries = parse(keytab).ok_or_else(|| {
        invalid("the keytab is truncated or is not a keytab; export it again".into())
    })?;
    let mut names: Vec<_> = entries.iter().map(|it| it.principal.to_string()).collect();
    names.sort();
    names.dedup();
    let names = names.join(", ");
    entries.retain(|it| user.is_empty() || it.principal.is_named(user));
    let Some(newest) = entries.iter().max_by_key(|it| it.version) else {
        return Err(invalid(match names.as_str() {
            "" => "the keytab has no keys; export it again".into(),
            _ => format!("the keytab has no key for `{user}`, only for {names}"),
        }));
    };
    let principal = newest.principal.clone();
    if !(entries.iter()).all(|it| it.principal.is_named(&principal.to_string())) {
        let text = format!("the keytab has several principals; name one as the user: {names}");
        return Err(invalid(text));
    }
    let current = entries.iter().filter(|it| it.version == newest.version);
    // Of two keys of one type and version, the one that was added later wins.
    let current: Vec<_> = current.rev().filter_map(|it| it.key.as_ref()).collect();
    let best = |(kind, _)| current.iter().find(|it| it.kind == kind).copied().cloned();
    let keys: Vec<_> = KINDS.into_iter().filter_map(best).collect();
    if keys.is_empty() {
        return Err(invalid(format!(
            "the keytab has no supported key for `{principal}`; export it with aes256-cts-hmac-sha1-96"
        )));
    }
    Ok((principal, keys))
}

fn parse(keytab: &[u8]) -> Option<Vec<Entry>> {
    let mut rest = keytab.strip_prefix(&MAGIC)?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let length = rest.try_get_i32().ok()?;
        let record = rest.split_off(..length.unsigned_abs() as usize)?;
        match length {
            0 => break,
            1.. => entries.push(parse_entry(record)?),
            // The hole that a deleted entry has left.
            ..0 => {}
        }
    }
    Some(entries)
}

fn parse_entry(mut record: &[u8]) -> Option<Entry> {
    let rest = &mut record;
    let count = rest.try_get_u16().ok()?;
    let mut text = || String::from_utf8(counted(rest)?.to_vec()).ok();
    let realm = text()?;
    let components = (0..count).map(|_| text()).collect::<Option<_>>()?;
    let _name_type_and_time = rest.try_get_u64().ok()?;
    let short_version = rest.try_get_u8().ok()?;
    let kind = rest.try_get_i16().ok()?;
    let key = Key::new(kind.into(), counted(rest)?);
    // A full version may follow. Zero is padding.
    let version = rest.try_get_u32().ok().filter(|&it| it != 0);
    Some(Entry {
        principal: Principal { components, realm },
        version: version.unwrap_or(short_version.into()),
        key,
    })
}

fn counted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u16().ok()?;
    rest.split_off(..usize::from(length))
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    fn entry(name: &str, version: u32, kind: u16, key: &[u8]) -> Vec<u8> {
        let mut record = Vec::new();
        record.put_u16(name.split('/').count() as u16);
        for text in ["EXAMPLE.TEST"].into_iter().chain(name.split('/')) {
            record.put_u16(text.len() as u16);
            record.put_slice(text.as_bytes());
        }
        record.put_u64(1 << 32);
        record.put_u8(version as u8);
        record.put_u16(kind);
        record.put_u16(key.len() as u16);
        record.put_slice(key);
        record.put_u32(version);
        [&(record.len() as u32).to_be_bytes(), record.as_slice()].concat()
    }

    fn keytab(records: &[Vec<u8>]) -> Vec<u8> {
        [MAGIC.to_vec(), records.concat()].concat()
    }

    fn refusal(keytab: &[u8], user: &str) -> String {
        match select(keytab, user) {
            Err(StoreError::Invalid(text)) => text,
            _ => panic!("the keytab was not refused as invalid"),
        }
    }

    #[test]
    fn the_newest_keys_are_chosen_best_first_across_holes() {
        let hole = [(-3i32).to_be_bytes().as_slice(), &[9; 3]].concat();
        let keytab = keytab(&[
            entry("vms", 255, 18, &[1; 32]),
            hole,
            entry("vms", 256, 23, &[2; 16]),
            entry("vms", 256, 20, &[3; 32]),
            entry("vms", 256, 18, &[4; 32]),
        ]);
        let (principal, keys) = select(&keytab, "").unwrap();
        assert_eq!(principal.to_string(), "vms@EXAMPLE.TEST");
        let keys: Vec<_> = keys.iter().map(|it| it.bytes[0]).collect();
        assert_eq!(keys, [4, 2]);
    }

    #[test]
    fn the_user_chooses_among_principals() {
        let keytab = keytab(&[
            entry("vms", 1, 17, &[1; 16]),
            entry("host/a", 2, 17, &[2; 16]),
        ]);
        for (user, key) in [
            ("vms", 1),
            ("EXAMPLE\\VMS", 1),
            ("vms@example.test", 1),
            ("host/a", 2),
        ] {
            assert_eq!(select(&keytab, user).unwrap().1[0].bytes[0], key, "{user}");
        }
        assert!(refusal(&keytab, "").contains("several principals"));
        assert!(refusal(&keytab, "vms@OTHER").contains("only for host/a@EXAMPLE.TEST, vms@"));
    }

    #[test]
    fn every_truncation_is_refused() {
        let keytab = keytab(&[entry("vms", 1, 18, &[1; 32])]);
        for length in 0..keytab.len() {
            assert!(refusal(&keytab[..length], "").contains("export it again"));
        }
    }

    #[test]
    fn an_old_key_does_not_stand_in_for_an_unusable_one() {
        let keytab = keytab(&[entry("vms", 1, 18, &[1; 32]), entry("vms", 2, 18, &[2; 5])]);
        assert!(refusal(&keytab, "").contains("no supported key"));
    }
}
