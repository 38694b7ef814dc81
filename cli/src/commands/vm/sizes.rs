//! Parses the sizes that options take, such as `40GiB`.

use user_text::quantity;

use crate::value_error::ValueError;

/// Parses a size in bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    quantity::bytes(text).map_err(|error| error.to_string())
}

/// Parses the size of a disk, rounded up to whole sectors.
pub(super) fn parse_disk_bytes(text: &str) -> Result<u64, ValueError> {
    Ok(quantity::disk_bytes(text)?)
}

/// Parses a size, rounded up to whole MiB. A plain number is MiB.
pub fn parse_mib(text: &str) -> Result<u64, String> {
    quantity::mib(text).map_err(|error| error.to_string())
}

/// [`parse_mib`] for a 32-bit field.
pub(super) fn parse_mib_u32(text: &str) -> Result<u32, ValueError> {
    u32::try_from(quantity::mib(text)?).map_err(|_| ValueError::TooLarge(text.into()))
}

/// Parses a rate, rounded up to whole MiB/s. A plain number is MiB/s.
pub(super) fn parse_mib_s(text: &str) -> Result<u32, ValueError> {
    u32::try_from(quantity::field("mib_s", text)?).map_err(|_| ValueError::TooLarge(text.into()))
}
