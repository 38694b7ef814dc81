//! Reads text that users write, and escapes text that they read. Every program uses this crate, so all accept the same
//! spellings; `docs/reference/input.md` lists them.

#![forbid(unsafe_code)]

pub mod escape;
pub mod file;
pub mod mac;
pub mod name;
#[cfg(test)]
mod properties;
pub mod quantity;
pub mod volume;
