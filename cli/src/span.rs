//! Parses the durations that options take, such as 30s, 1h30m and 2w.

use user_text::quantity;

use crate::value_error::ValueError;

/// Parses a duration in milliseconds.
pub fn millis(text: &str) -> Result<u64, String> {
    quantity::millis(text).map_err(|error| error.to_string())
}

/// Parses a duration in milliseconds for a 32-bit field. A plain number is milliseconds.
pub(crate) fn millis_u32(text: &str) -> Result<u32, ValueError> {
    let ms = text.trim().parse().or_else(|_| quantity::millis(text))?;
    u32::try_from(ms).map_err(|_| ValueError::TooLong(text.into()))
}

/// Parses a lifetime of at least one second.
pub(crate) fn lifetime_s(text: &str) -> Result<u64, ValueError> {
    match quantity::seconds(text)? {
        0 => Err(ValueError::ZeroDuration(text.into())),
        seconds => Ok(seconds),
    }
}

/// Parses a timeout from one second to one day. A plain number is seconds.
pub(crate) fn timeout_s(text: &str) -> Result<u32, ValueError> {
    match text.trim().parse().or_else(|_| quantity::seconds(text))? {
        seconds @ 1..=86_400 => Ok(seconds as u32),
        _ => Err(ValueError::TimeoutRange(text.into())),
    }
}

/// The wall clock, ms since the Unix epoch.
pub fn now_ms() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spans_need_a_unit() {
        assert_eq!(millis("10m"), Ok(600_000));
        for bad in ["", "10", "m", "-1s", "1M", "1µ", "99999999999999999d"] {
            assert!(millis(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn plain_timeout_is_in_seconds() {
        assert_eq!(timeout_s("90"), Ok(90));
        assert_eq!(timeout_s("10m"), Ok(600));
        for bad in ["0", "2d", "soon", "-1"] {
            assert!(timeout_s(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn lifetime_must_not_be_zero() {
        assert_eq!(lifetime_s("30m"), Ok(1_800));
        assert_eq!(lifetime_s("1h"), Ok(3_600));
        assert_eq!(lifetime_s("1h30m"), Ok(5_400));
        assert_eq!(lifetime_s("7d"), Ok(604_800));
        assert!(lifetime_s("0h").is_err());
    }
}
