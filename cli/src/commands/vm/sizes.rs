//! Parses the sizes that options take, such as `40GiB`.

use user_text::quantity;

/// Parses a size in bytes.
///
/// # Errors
/// If the text is not a size.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    quantity::bytes(text).map_err(|error| error.to_string())
}

/// Parses the size of a disk, rounded up to whole sectors.
pub(super) fn parse_disk_bytes(text: &str) -> Result<u64, String> {
    quantity::disk_bytes(text).map_err(|error| error.to_string())
}

/// Parses a size, rounded up to whole MiB. A plain number is MiB.
///
/// # Errors
/// If the text is not a size.
pub fn parse_mib(text: &str) -> Result<u64, String> {
    quantity::mib(text).map_err(|error| error.to_string())
}

/// [`parse_mib`] for a 32-bit field.
pub(super) fn parse_mib_u32(text: &str) -> Result<u32, String> {
    u32::try_from(parse_mib(text)?).map_err(|_| format!("`{text}` is too large"))
}
