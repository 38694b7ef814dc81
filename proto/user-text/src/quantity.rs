//! Parses sizes such as `40GiB` and durations such as `1h30m`.

/// Disk sizes are multiples of a sector.
const SECTOR_BYTES: u64 = 512;
const MIB: u64 = 1 << 20;
/// More decimal places than this could overflow the arithmetic.
const DECIMALS_MAX: usize = 18;

/// The spellings of each unit of time, and its length in milliseconds.
const TIME_UNITS: [(&[&str], u64); 7] = [
    (&["ms"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 7 * 86_400_000),
    (&["y", "year", "years"], 365 * 86_400_000),
];

/// An invalid size or duration. The first field is the offending text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// Not a number with an optional unit.
    #[error("`{0}` is not a size; use a value such as 512MiB or 40GiB")]
    Size(String),
    /// An unknown unit of size.
    #[error("`{0}` is not a unit; use KiB, MiB, GiB or TiB")]
    SizeUnit(String),
    /// Too large for 64 bits.
    #[error("`{0}` is more than 16 EiB")]
    TooLarge(String),
    /// A size so small that the unit is probably a mistake.
    #[error("`{0}` is less than 1 MiB; use a value such as 512MiB or 4GiB")]
    BelowMib(String),
    /// Not a sequence of numbers with decreasing units, or too long for 64 bits.
    #[error("`{0}` is not a duration; use a value such as 30s, 10m, 1h30m, 7d or 2w")]
    Duration(String),
    /// Finer than the unit in which the value is stored.
    #[error("`{0}` is not a whole number of {1}")]
    Fraction(String, &'static str),
}

type Result<T> = std::result::Result<T, QuantityError>;

/// Parses a size in bytes. `G`, `Gi` and `GiB` are binary, `GB` is decimal, and a plain number is bytes.
pub fn bytes(text: &str) -> Result<u64> {
    let text = text.trim();
    let (number, unit) = Decimal::split(text).ok_or_else(|| QuantityError::Size(text.into()))?;
    let unit = unit.to_ascii_lowercase();
    let factor = size_factor(&unit).ok_or_else(|| {
        if unit.starts_with(char::is_alphabetic) {
            QuantityError::SizeUnit(unit.clone())
        } else {
            QuantityError::Size(text.into())
        }
    })?;
    let bytes = number.times(factor);
    bytes.ok_or_else(|| QuantityError::TooLarge(text.into()))
}

/// Parses the size of a disk, rounded up to whole sectors.
pub fn disk_bytes(text: &str) -> Result<u64> {
    let rounded = bytes(text)?.checked_next_multiple_of(SECTOR_BYTES);
    rounded.ok_or_else(|| QuantityError::TooLarge(text.into()))
}

/// Parses a size, rounded up to whole MiB. A plain whole number is MiB.
pub fn mib(text: &str) -> Result<u64> {
    if let Ok(mib) = text.trim().parse() {
        return Ok(mib);
    }
    let bytes = bytes(text)?;
    let lacks_unit = !text.contains(char::is_alphabetic);
    match bytes {
        1..MIB => Err(QuantityError::BelowMib(text.into())),
        // `1500000.5` is more probably a mistake than a number of bytes.
        _ if lacks_unit && !bytes.is_multiple_of(MIB) => Err(QuantityError::Size(text.into())),
        _ => Ok(bytes.div_ceil(MIB)),
    }
}

/// Parses a duration in milliseconds. Every number needs a unit.
pub fn millis(text: &str) -> Result<u64> {
    let trimmed = text.trim();
    sum_of_times(trimmed.strip_prefix('+').unwrap_or(trimmed))
        .ok_or_else(|| QuantityError::Duration(text.into()))
}

/// Parses a duration of whole seconds.
pub fn seconds(text: &str) -> Result<u64> {
    whole(text, 1_000, "seconds")
}

/// Parses the value of a key whose name ends in its unit, such as `memory_mib` or `quarantine_s`. A plain number is in
/// that unit. Returns `None` for other keys.
pub fn for_key(key: &str, text: &str) -> Option<Result<u64>> {
    let parse: fn(&str) -> Result<u64> = match key.rsplit_once('_')? {
        (_, "bytes") => return Some(disk_bytes(text)),
        (_, "mib") => mib,
        (stem, "s") if stem.ends_with("_mib") => |text| mib(text.trim_end_matches("/s")),
        (_, "ms") => millis,
        (_, "s") => seconds,
        (_, "h") => |text| whole(text, 3_600_000, "hours"),
        _ => return None,
    };
    Some(text.trim().parse().or_else(|_| parse(text)))
}

fn whole(text: &str, unit_ms: u64, unit: &'static str) -> Result<u64> {
    let ms = millis(text)?;
    match ms % unit_ms {
        0 => Ok(ms / unit_ms),
        _ => Err(QuantityError::Fraction(text.into(), unit)),
    }
}

fn size_factor(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b") {
        return Some(1);
    }
    let (prefix, suffix) = unit.split_at_checked(1)?;
    let power = "kmgtp".find(prefix)? as u32 + 1;
    match suffix {
        "" | "i" | "ib" => Some(1024_u64.pow(power)),
        "b" => Some(1000_u64.pow(power)),
        _ => None,
    }
}

fn sum_of_times(mut text: &str) -> Option<u64> {
    let (mut sum, mut previous_ms) = (0_u64, u64::MAX);
    loop {
        let (number, rest) = Decimal::split(text)?;
        let letters = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (unit, rest) = rest.split_at(letters);
        let is_named = |names: &[&str]| names.iter().any(|it| it.eq_ignore_ascii_case(unit));
        let &(_, unit_ms) = TIME_UNITS.iter().find(|(names, _)| is_named(names))?;
        // `M` means months to systemd, and minutes to other programs.
        if unit == "M" || unit_ms >= previous_ms {
            return None;
        }
        sum = sum.checked_add(number.times(unit_ms)?)?;
        (text, previous_ms) = (rest.trim_start(), unit_ms);
        if text.is_empty() {
            return Some(sum);
        }
    }
}

/// An exact decimal number.
struct Decimal {
    whole: u64,
    fraction: u64,
    decimals: u32,
}

impl Decimal {
    /// Splits text into its leading number and what follows.
    fn split(text: &str) -> Option<(Decimal, &str)> {
        let is_numeric = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
        let (number, rest) = text.split_at(text.bytes().take_while(is_numeric).count());
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let number = Decimal {
            whole: whole.parse().ok()?,
            fraction: fraction.parse().ok()?,
            decimals: fraction.len() as u32,
        };
        (fraction.len() <= DECIMALS_MAX).then_some((number, rest.trim_start()))
    }

    /// The product, rounded down.
    fn times(&self, factor: u64) -> Option<u64> {
        let factor = u128::from(factor);
        let fraction = factor * u128::from(self.fraction) / 10_u128.pow(self.decimals);
        u64::try_from(factor * u128::from(self.whole) + fraction).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        for (text, expected) in [
            ("512", 512),
            ("40GiB", 40 << 30),
            ("4Gi", 4 << 30),
            (" 4 G ", 4 << 30),
            ("1t", 1 << 40),
            ("1.5GiB", 3 << 29),
            ("0.0625G", 64 << 20),
            ("40GB", 40_000_000_000),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        let invalid =
            "|GiB|1.GiB|.5GiB|1.5.5GiB|1,5G|-1|4XB|4é|1e3|99999999999999999999|999999999T";
        for text in invalid.split('|') {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn memory_and_disks_are_rounded_up() {
        for (text, expected) in [
            ("256", 256),
            ("4Gi", 4_096),
            ("4GB", 3_815),
            ("512MB", 489),
            ("16384MB", 15_625),
        ] {
            assert_eq!(mib(text), Ok(expected), "{text}");
        }
        for text in ["1KiB", "1.5", "2000000.5"] {
            assert!(mib(text).is_err(), "{text}");
        }
        assert_eq!(disk_bytes("100MB"), Ok(100_000_256));
        assert_eq!(disk_bytes("1.1G"), Ok(1_181_116_416));
        assert_eq!(disk_bytes("20GB"), Ok(20_000_000_000));
    }

    #[test]
    fn durations_combine_units() {
        for (text, expected) in [
            ("10m", 600),
            ("+10m", 600),
            ("1h30m", 5_400),
            ("1 hour 30 min", 5_400),
            ("1.5H", 5_400),
            ("2w", 14 * 86_400),
            ("1y", 365 * 86_400),
        ] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in "|10|m|-1s|1M|1mo|1h30|1m1h|1:30|1µ|500ms|99999999999999999d".split('|') {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_names_its_unit() {
        for (key, text, expected) in [
            ("memory_mib", "2Gi", 2_048),
            ("size_bytes", "100MB", 100_000_256),
            ("bandwidth_mib_s", "1GiB/s", 1_024),
            ("downtime_max_ms", "0.5s", 500),
            ("quarantine_s", "2h", 7_200),
            ("quarantine_s", "90", 90),
            ("backup_every_h", "1d", 24),
        ] {
            assert_eq!(for_key(key, text), Some(Ok(expected)), "{key}");
        }
        assert!(for_key("backup_every_h", "90m").unwrap().is_err());
        assert_eq!(for_key("user_data", "1h"), None);
    }
}
