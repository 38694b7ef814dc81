//! Parses the durations that options take, such as 30s, 1h30m and 2w.

use user_text::quantity;

/// Parses a duration in milliseconds.
///
/// # Errors
/// If the text is not a duration.
pub fn millis(text: &str) -> Result<u64, String> {
    quantity::millis(text).map_err(|error| error.to_string())
}

/// [`millis`] for a 32-bit field. A plain number is milliseconds.
pub(crate) fn millis_u32(text: &str) -> Result<u32, String> {
    let ms = text.parse().or_else(|_| millis(text))?;
    u32::try_from(ms).map_err(|_| format!("`{text}` is too long"))
}

fn seconds(text: &str) -> Result<u64, String> {
    quantity::seconds(text).map_err(|error| error.to_string())
}

/// Seconds of a span that something is good for, at least one.
///
/// # Errors
/// Says what would be right.
pub fn life_s(text: &str) -> Result<u64, String> {
    match seconds(text)? {
        0 => Err(format!(
            "`{text}` is zero; use a duration such as 30m, 1h or 7d"
        )),
        seconds => Ok(seconds),
    }
}

/// Seconds that somebody waits: a span, or a bare number of seconds; a day at most.
///
/// # Errors
/// Says what would be right.
pub fn patience_s(text: &str) -> Result<u64, String> {
    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_) => seconds(text)?,
    };
    if (1..=86_400).contains(&seconds) {
        Ok(seconds)
    } else {
        Err(format!("`{text}` is out of range; use 1s to 1d"))
    }
}

/// [`patience_s`] for a request's field.
pub(crate) fn timeout_s(text: &str) -> Result<u32, String> {
    patience_s(text).map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX))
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
    fn who_waits_may_say_seconds_without_a_unit() {
        assert_eq!(patience_s("90"), Ok(90));
        assert_eq!(patience_s("10m"), Ok(600));
        for bad in ["0", "2d", "soon", "-1"] {
            assert!(patience_s(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_life_has_a_length() {
        assert_eq!(life_s("30m"), Ok(1_800));
        assert_eq!(life_s("1h"), Ok(3_600));
        assert_eq!(life_s("1h30m"), Ok(5_400));
        assert_eq!(life_s("7d"), Ok(604_800));
        assert!(life_s("0h").is_err());
    }
}
