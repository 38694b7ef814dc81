//! Formats timestamps in the API's JSON as RFC 3339 text or `null`. The messages hold milliseconds since the Unix epoch, or 0.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

/// The last instant with a four-digit year.
const LAST_MS: u64 = 253_402_300_799_999;

fn time(at_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(at_ms.min(LAST_MS))
}

/// Formats milliseconds since the Unix epoch as `2026-11-22T14:03:52Z`.
pub fn utc(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(time(at_ms)).to_string()
}

// serde passes every field by reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
pub(crate) fn serialize<S: Serializer>(at_ms: &u64, to: S) -> Result<S::Ok, S::Error> {
    match *at_ms {
        0 => to.serialize_none(),
        at_ms => to.collect_str(&humantime::format_rfc3339_millis(time(at_ms))),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let Some(text) = Option::<String>::deserialize(from)? else {
        return Ok(0);
    };
    let at = humantime::parse_rfc3339(&text).map_err(D::Error::custom)?;
    let since = at.duration_since(UNIX_EPOCH).map_err(D::Error::custom)?;
    u64::try_from(since.as_millis()).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use crate::admin::Alert;

    #[test]
    fn instants_are_text_in_json_and_come_back() {
        let json = |since_at_ms| {
            let alert = Alert {
                since_at_ms,
                ..Alert::default()
            };
            let json = serde_json::to_value(&alert).unwrap();
            (json["since_at"].clone(), json)
        };
        let (shown, whole) = json(1_767_225_599_250);
        assert_eq!(shown, "2025-12-31T23:59:59.250Z");
        let back: Alert = serde_json::from_value(whole).unwrap();
        assert_eq!(back.since_at_ms, 1_767_225_599_250);
        assert!(json(0).0.is_null());
        assert_eq!(json(u64::MAX).0, "9999-12-31T23:59:59.999Z");
    }
}
