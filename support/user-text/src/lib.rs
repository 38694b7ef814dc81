//! Reads text that users write, and escapes text that they read. Every program uses this crate, so all accept the same
//! spellings; `docs/reference/limits.md#spellings` lists them.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`pasted`] | Trims copied values |
//! | [`ceph_keyring`] | Reads Ceph keyrings |
//! | [`checksum`] | Parses SHA-256 and SHA-512 checksums |
//! | [`escape`] | Makes control characters visible |
//! | `file` | Reads text files in UTF-8 or UTF-16 |
//! | [`mac`] | Parses MAC addresses |
//! | [`name`] | Suggests valid names |
//! | [`quantity`] | Parses sizes, rates and durations |
//! | [`smb_password`] | Reads password files, including those of mount.cifs |
//! | [`volume`] | Converts NFS locations to volume URLs |

#![forbid(unsafe_code)]

pub mod ceph_keyring;
pub mod checksum;
pub mod escape;
pub mod file;
pub mod mac;
pub mod name;
pub mod pasted;
#[cfg(test)]
mod properties;
pub mod quantity;
pub mod smb_password;
pub mod volume;
