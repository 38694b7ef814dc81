//! Encodes and decodes JSON with one reader and one writer.
//!
//! serde generates a type's code again for each of `from_slice`, `from_str` and `from_value`, and in an optimized
//! build also for each crate. For the commands and the state, that is megabytes each time. A generic function that is
//! never inlined is compiled once per type, and dependent crates call that copy.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Result, Value};

/// Encodes a value as compact JSON.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    let mut json = Vec::new();
    append(&mut json, value)?;
    Ok(json)
}

/// Like [`encode`], but appends to `json`.
#[inline(never)]
pub fn append<T: Serialize>(json: &mut Vec<u8>, value: &T) -> Result<()> {
    serde_json::to_writer(json, value)
}

/// Decodes a value from JSON text.
#[inline(never)]
pub fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json)
}

/// Decodes a value from parsed JSON. The position in an error refers to the compact encoding of `value`.
pub fn decode_value<T: DeserializeOwned>(value: &Value) -> Result<T> {
    decode(&encode(value)?)
}
