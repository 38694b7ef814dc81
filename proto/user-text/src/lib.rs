//! Reads text that users write, and escapes text that they read. Every program uses this crate, so all accept the same
//! spellings; `docs/reference/limits.md#spellings` lists them.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`checksum`] | Parses SHA-256 and SHA-512 checksums |
//! | [`escape`] | Makes control characters visible |
//! | `file` | Reads text files in UTF-8 or UTF-16 |
//! | [`mac`] | Parses MAC addresses |
//! | [`name`] | Suggests valid names |
//! | [`quantity`] | Parses sizes and durations |
//! | [`volume`] | Converts NFS locations to volume URLs |

#![forbid(unsafe_code)]

pub mod checksum;
pub mod escape;
pub mod file;
pub mod mac;
pub mod name;
#[cfg(test)]
mod properties;
pub mod quantity;
pub mod volume;
