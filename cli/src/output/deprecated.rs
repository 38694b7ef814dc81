//! Adds deprecated fields to JSON output, next to the fields that replaced them. docs/how-to/upgrade.md#deprecated-names lists them.

use std::time::UNIX_EPOCH;

use serde::Serialize;
// Unlike `serde_json::Value`, this type keeps fields in their order.
use serde_norway::{Mapping, Value};

/// Timestamps that are also printed as `NAME_ms`: milliseconds since the Unix epoch, or 0 if unset.
const TIMESTAMPS: [&str; 7] = [
    "at",
    "certificate_ends_at",
    "ended_at",
    "expires_at",
    "issuing_ends_at",
    "queued_at",
    "started_at",
];

/// The fields of a migration that `summary_json` repeats.
const SUMMARY: [&str; 13] = [
    "blackout_us",
    "claim_us",
    "commit_us",
    "memory_total_bytes",
    "pages",
    "parts",
    "predicted_blackout_us",
    "rounds",
    "same_host",
    "sent_bytes",
    "total_us",
    "why_stopped_copying",
    "zero_pages",
];

/// Returns `value` with the deprecated fields added at every depth.
pub(super) fn with_deprecated_fields(value: &impl Serialize) -> serde_json::Result<Value> {
    extended(&serde_json::to_string(value)?)
}

fn extended(json: &str) -> serde_json::Result<Value> {
    let mut value = serde_json::from_str(json)?;
    extend(&mut value)?;
    Ok(value)
}

fn extend(value: &mut Value) -> serde_json::Result<()> {
    match value {
        Value::Sequence(items) => items.iter_mut().try_for_each(extend),
        Value::Mapping(object) => {
            object.values_mut().try_for_each(extend)?;
            extend_object(object)
        }
        _ => Ok(()),
    }
}

fn extend_object(object: &mut Mapping) -> serde_json::Result<()> {
    for name in TIMESTAMPS {
        if let Some(ms) = object.get(name).and_then(milliseconds) {
            object.insert(format!("{name}_ms").into(), ms.into());
        }
    }
    let is_vm = object.contains_key("desired");
    if let Some(spec) = object.get("spec").filter(|_| is_vm) {
        let spec = serde_json::to_string(spec)?;
        object.insert("spec_json".into(), spec.into());
    }
    if let Some(measured) = object.get("measured").and_then(Value::as_bool) {
        let field = |name: &str| Some((Value::from(name), object.get(name)?.clone()));
        let summary: Mapping = SUMMARY.into_iter().filter_map(field).collect();
        let summary = if measured {
            serde_json::to_string(&summary)?
        } else {
            String::new()
        };
        object.insert("summary_json".into(), summary.into());
    }
    Ok(())
}

fn milliseconds(timestamp: &Value) -> Option<u64> {
    if timestamp.is_null() {
        return Some(0);
    }
    let time = humantime::parse_rfc3339(timestamp.as_str()?).ok()?;
    time.duration_since(UNIX_EPOCH)
        .ok()?
        .as_millis()
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use proto::admin::{MigrationView, VmSpec, VmView};

    use super::*;

    #[test]
    fn deprecated_fields_repeat_their_replacements() {
        let vm = VmView {
            spec: Some(VmSpec::default()),
            migration: Some(MigrationView {
                queued_at_ms: 1_767_225_599_250,
                measured: true,
                blackout_us: 7,
                ..MigrationView::default()
            }),
            ..VmView::default()
        };
        let vm = with_deprecated_fields(&vm).unwrap();
        let embedded = |text: &Value| extended(text.as_str().unwrap()).unwrap();
        assert_eq!(embedded(&vm["spec_json"]), vm["spec"]);
        let migration = &vm["migration"];
        assert_eq!(migration["queued_at_ms"], 1_767_225_599_250_u64);
        assert_eq!(migration["ended_at_ms"], 0);
        assert_eq!(embedded(&migration["summary_json"])["blackout_us"], 7);
    }

    #[test]
    fn other_output_is_unchanged() {
        let json = r#"{"z":18446744073709551615,"at":"n1","spec":{},"a":[-1,0.5,null]}"#;
        assert_eq!(
            serde_json::to_string(&extended(json).unwrap()).unwrap(),
            json
        );
    }
}
