//! Parses sizes such as `40GiB`, rates such as `100Mbit/s` and durations such as `1h30m`.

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

/// The words for 0 in a rate, and in the [`OPTIONAL_FIELDS`].
const OFF_WORDS: [&str; 5] = ["off", "none", "auto", "never", "unlimited"];
/// The fields in which 0 turns something off, or leaves the choice to the cluster.
const OPTIONAL_FIELDS: [&str; 12] = [
    "agent_timeout_s",
    "cores",
    "huge_page_mib",
    "iops",
    "max_memory_mib",
    "max_vcpus",
    "numa_nodes",
    "read_iops",
    "sockets",
    "threads",
    "verify_every_s",
    "write_iops",
];

/// The text is not a value of its field. The message names what is, and does not repeat the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct FieldError(&'static str);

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

/// Parses a rate such as `50MB/s`, `10MiB` or `100Mbit/s` as bytes per second. `off` is 0.
pub fn bytes_s(text: &str) -> std::result::Result<u64, FieldError> {
    field("bytes_s", text)
}

/// Whether the text is a word such as `off`, which stands for 0 where that disables something.
pub fn is_off(text: &str) -> bool {
    OFF_WORDS
        .iter()
        .any(|word| word.eq_ignore_ascii_case(text.trim()))
}

/// Whether the text is a word with which a flag unsets this field of an API message. Unlike [`is_off`], it is not 0.
pub fn is_unset(message: &str, field: &str, text: &str) -> bool {
    let words = match (message, field) {
        (_, "vlan" | "mtu") => ["off", "none"],
        ("Quota", _) | ("Allowance", "vcpus" | "memory_mib" | "storage_bytes") => {
            ["unlimited", "none"]
        }
        _ => return false,
    };
    words
        .iter()
        .any(|word| word.eq_ignore_ascii_case(text.trim()))
}

/// Parses the value of any numeric field. Its name declares its unit, as in `memory_mib`, and a plain number is in that unit.
pub fn field(name: &str, text: &str) -> std::result::Result<u64, FieldError> {
    match Unit::of(name) {
        _ if is_off(text) && OPTIONAL_FIELDS.contains(&name) => Ok(0),
        Some(unit) => unit.parse(text).map_err(|_| FieldError(unit.examples())),
        None => text
            .trim()
            .parse()
            .map_err(|_| FieldError("a whole number")),
    }
}

/// Like [`field`], but rounds all bytes up to sectors, and returns `None` for a key without a unit.
pub fn for_key(key: &str, text: &str) -> Option<Result<u64>> {
    Unit::of(key).map(|unit| match unit {
        Unit::Bytes => disk_bytes(text),
        _ => unit.parse(text),
    })
}

/// Converts a number such as `2048.0`, which a program writes after a division, if it is exactly an integer.
pub fn whole_number(number: f64) -> Option<u64> {
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    (number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(&number)).then_some(number as u64)
}

/// The unit in which a field is stored.
#[derive(Clone, Copy)]
enum Unit {
    Bytes,
    DiskBytes,
    Kib,
    Mib,
    BytesPerSecond,
    MibPerSecond,
    Millis,
    Seconds,
    Hours,
    Percent,
}

impl Unit {
    fn of(name: &str) -> Option<Unit> {
        let words: Vec<&str> = name.split('_').collect();
        Some(match words[..] {
            // A point in time is not a duration: `1h` would be in 1970.
            [.., "at" | "since", "ms"] => return None,
            ["size", "bytes"] => Unit::DiskBytes,
            [.., "bytes"] => Unit::Bytes,
            [.., "kib"] => Unit::Kib,
            [.., "mib"] => Unit::Mib,
            [.., "bytes", "s"] => Unit::BytesPerSecond,
            [.., "mib", "s"] => Unit::MibPerSecond,
            [.., "ms"] | [.., "ms", "min"] => Unit::Millis,
            [.., "s"] => Unit::Seconds,
            [.., "h"] => Unit::Hours,
            [.., "percent"] => Unit::Percent,
            _ => return None,
        })
    }

    fn parse(self, text: &str) -> Result<u64> {
        let text = text.trim();
        let number = match self {
            Unit::MibPerSecond => text.trim_end_matches("/s"),
            Unit::Percent => text.strip_suffix('%').unwrap_or(text),
            _ => text,
        };
        let has_unit = number.contains(char::is_alphabetic);
        match (self, number.trim_end().parse::<u64>()) {
            (Unit::DiskBytes, _) => disk_bytes(text),
            (_, Ok(plain)) => Ok(plain),
            (Unit::Bytes, _) => bytes(text),
            (Unit::Kib, _) if has_unit => Ok(bytes(text)?.div_ceil(1 << 10)),
            (Unit::Mib, _) => mib(text),
            (Unit::BytesPerSecond, _) => rate(text),
            // A size comes first, because release 0.2.0 reads `Mb/s` as bytes in these fields.
            (Unit::MibPerSecond, _) if has_unit => match bytes(number).or_else(|_| rate(text))? {
                1..MIB => Err(QuantityError::BelowMib(text.into())),
                bytes => Ok(bytes.div_ceil(MIB)),
            },
            (Unit::Millis, _) => millis(text),
            (Unit::Seconds, _) => seconds(text),
            (Unit::Hours, _) => whole(text, 3_600_000, "hours"),
            (Unit::Kib, _) => Err(QuantityError::Fraction(text.into(), "KiB")),
            (Unit::MibPerSecond, _) => Err(QuantityError::Fraction(text.into(), "MiB/s")),
            (Unit::Percent, _) => Err(QuantityError::Fraction(text.into(), "percent")),
        }
    }

    fn examples(self) -> &'static str {
        match self {
            Unit::Bytes | Unit::DiskBytes => "a size such as 512MiB or 40GiB",
            Unit::Kib => "a size such as 512KiB or 4MiB",
            Unit::Mib => "a size of at least 1 MiB, such as 512MiB or 4GiB",
            Unit::BytesPerSecond => "a rate such as 50MB/s or 100Mbit/s, or off",
            Unit::MibPerSecond => "a rate of at least 1 MiB/s, such as 50MiB/s or 1Gbit/s, or off",
            Unit::Millis => "a duration such as 300ms or 2s",
            Unit::Seconds => "a duration of whole seconds, such as 30s, 10m or 7d",
            Unit::Hours => "a duration of whole hours, such as 6h or 1d",
            Unit::Percent => "a whole percentage, such as 150%",
        }
    }
}

fn rate(text: &str) -> Result<u64> {
    if is_off(text) {
        return Ok(0);
    }
    let lowercase = text.to_ascii_lowercase();
    let amount = lowercase.strip_suffix("/s").unwrap_or(&lowercase);
    let spelled = amount.strip_suffix("bit").or(amount.strip_suffix("bits"));
    // `Mb/s` is bits, but `mb/s` is how people type `MB/s`.
    let short = text
        .strip_suffix("b/s")
        .filter(|rest| rest.ends_with(['K', 'M', 'G']));
    match spelled.or(short).or(text.strip_suffix("bps")) {
        Some(bits) => Ok(bytes(&format!("{bits}B"))?.div_ceil(8)),
        None => bytes(text.strip_suffix("ps").unwrap_or(amount)),
    }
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
            ("bytes_s", "2000m", 2_000 << 20),
            ("rate_bytes_s", "100Mbit/s", 12_500_000),
            ("settle_ms_min", "2s", 2_000),
            ("flash_kib", "4MiB", 4_096),
        ] {
            assert_eq!(for_key(key, text), Some(Ok(expected)), "{key}");
        }
        assert!(for_key("backup_every_h", "90m").unwrap().is_err());
        assert_eq!(for_key("user_data", "1h"), None);
    }

    #[test]
    fn words_and_units_apply_only_where_they_have_a_meaning() {
        assert_eq!(field("max_memory_mib", "Off"), Ok(0));
        assert_eq!(field("storage_bytes", "100MB"), Ok(100_000_000));
        for (name, text) in [
            ("storage_bytes", "unlimited"),
            ("since_ms", "1h"),
            ("vcpus", "2k"),
        ] {
            assert!(field(name, text).is_err(), "{name}");
        }
    }
}
