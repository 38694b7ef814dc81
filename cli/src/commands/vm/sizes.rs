//! Parses sizes such as `40GiB`.

/// Bytes from `512`, `64KiB`, `40GiB`, `1T`.
///
/// # Errors
/// Says what would be right.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let no_size = || format!("`{text}` is not a size; use a value such as 512MiB or 40GiB");
    if number.is_empty() {
        return Err(no_size());
    }
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        other => return Err(format!("`{other}` is not a unit; use KiB, MiB, GiB or TiB")),
    };
    let too_large = || format!("`{text}` is more than 16 EiB");
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = whole.parse().map_err(|_| no_size())?;
    // Thousandths: `1.5GiB`, and nobody writes more.
    let digits = part.len();
    let thousandths = match part.parse::<u64>() {
        Ok(part) if digits <= 3 => part * 10_u64.pow(3 - digits as u32),
        _ => return Err(no_size()),
    };
    let bytes = whole.checked_mul(factor).ok_or_else(too_large)?;
    bytes
        .checked_add(factor / 1_000 * thousandths + factor % 1_000 * thousandths / 1_000)
        .ok_or_else(too_large)
}

/// MiB from `512` or any size as [`parse_bytes`] reads it.
///
/// # Errors
/// Says what would be right.
pub fn parse_mib(text: &str) -> Result<u64, String> {
    if let Ok(mib) = text.trim().parse() {
        return Ok(mib);
    }
    let bytes = parse_bytes(text)?;
    if bytes % (1 << 20) == 0 {
        Ok(bytes >> 20)
    } else {
        Err(format!("`{text}` is not a whole number of MiB"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_binary_units() {
        assert_eq!(parse_bytes("512"), Ok(512));
        assert_eq!(parse_bytes("40GiB"), Ok(40 << 30));
        assert_eq!(parse_bytes("1t"), Ok(1 << 40));
        assert_eq!(parse_bytes("1.5GiB"), Ok(3 << 29));
        assert_eq!(parse_bytes("40GB"), Ok(40_000_000_000));
        for bad in [
            "",
            "GiB",
            "1.GiB",
            ".5GiB",
            "1.5.5GiB",
            "-1",
            "4XB",
            "99999999999999999999",
            "999999999T",
        ] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_mib("4GiB"), Ok(4096));
        assert_eq!(parse_mib("256"), Ok(256));
        assert!(parse_mib("1KiB").is_err());
    }
}
