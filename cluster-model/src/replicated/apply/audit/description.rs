//! Describes an object as a flat list of fields, and compares two such descriptions.
//!
//! The result is replicated state. Field names and values therefore come from the stored format, which never changes,
//! and not from `Display` or the API. A field that a later level adds is omitted while it has its default.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use crate::replicated::audit::FieldChange;
use crate::replicated::state::digest;

/// Stands for a value that the audit log does not show.
pub(super) const HIDDEN: &str = "(hidden)";
/// The longest name or value in a change, which holds a path or a list of about ten names.
const TEXT_BYTES_MAX: usize = 128;
/// The size of one record's changes in a snapshot. It holds a new VM, and keeps a full log's changes within 4 MiB.
pub(super) const CHANGES_BYTES_MAX: usize = 1_024;
/// The unchanged text that precedes the first difference of a shortened value.
const CONTEXT_BYTES: usize = 24;

/// The fields of an object that are set, by path.
#[derive(Debug, Default)]
pub(super) struct Description(BTreeMap<String, Field>);

#[derive(Debug, PartialEq)]
enum Field {
    Shown(String),
    Hidden(String),
}

impl Description {
    /// Adds a value. The parts of a structure get paths below `path`, which may be empty.
    pub(super) fn show(&mut self, path: &str, value: impl Serialize) {
        self.flatten(path, &serde_json::to_value(value).unwrap_or_default());
    }

    /// Adds a value that is compared but never shown.
    pub(super) fn hide(&mut self, path: &str, value: impl Serialize) {
        let text = text_of(&serde_json::to_value(value).unwrap_or_default());
        if !text.is_empty() {
            self.0.insert(path.to_owned(), Field::Hidden(text));
        }
    }

    pub(super) fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for (path, Field::Shown(text) | Field::Hidden(text)) in &self.0 {
            bytes.extend([path.as_bytes(), b"\0", text.as_bytes(), b"\0"].concat());
        }
        digest(&bytes)
    }

    fn flatten(&mut self, path: &str, value: &Value) {
        let below = |name: &str| {
            if path.is_empty() {
                name.to_owned()
            } else {
                format!("{path}.{name}")
            }
        };
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.flatten(&below(name), value);
                }
            }
            Value::Array(items) if items.iter().any(Value::is_object) => {
                for (number, item) in items.iter().enumerate() {
                    self.flatten(&below(&number.to_string()), item);
                }
            }
            _ => {
                let text = text_of(value);
                if !text.is_empty() {
                    self.0.insert(path.to_owned(), Field::Shown(text));
                }
            }
        }
    }

    /// Lists the fields that differ in `after`, and counts those that do not fit. Nested fields are left out first.
    pub(super) fn changes_to(&self, after: &Description) -> (Vec<FieldChange>, u32) {
        let paths = self.0.keys().chain(after.0.keys());
        let paths: BTreeSet<_> = paths.map(|it| (it.matches('.').count(), it)).collect();
        let (mut changes, mut omitted, mut bytes) = (Vec::new(), 0_u32, 0_usize);
        for (_, path) in paths {
            let Some(change) = change(path, self.0.get(path), after.0.get(path)) else {
                continue;
            };
            let size = serde_json::to_vec(&change).map_or(0, |json| json.len()) + 1;
            if bytes + size <= CHANGES_BYTES_MAX {
                bytes += size;
                changes.push(change);
            } else {
                omitted = omitted.saturating_add(1);
            }
        }
        (changes, omitted)
    }
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(", "),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn shown(field: Option<&Field>) -> &str {
    match field {
        None => "",
        Some(Field::Shown(text)) => text.as_str(),
        Some(Field::Hidden(_)) => HIDDEN,
    }
}

fn change(path: &str, old: Option<&Field>, new: Option<&Field>) -> Option<FieldChange> {
    if old == new {
        return None;
    }
    let (old, new) = (shown(old), shown(new));
    if matches!((old, new), ("", "false") | ("false", "")) {
        return None;
    }
    // Two long values are cut around their first difference.
    let common = old.bytes().zip(new.bytes()).take_while(|(a, b)| a == b);
    let start = if old.len().max(new.len()) > TEXT_BYTES_MAX {
        common.count().saturating_sub(CONTEXT_BYTES)
    } else {
        0
    };
    Some(FieldChange {
        field: excerpt(path, 0),
        old: excerpt(old, start),
        new: excerpt(new, start),
    })
}

/// Returns up to [`TEXT_BYTES_MAX`] bytes from `start` on, with an ellipsis for each part that is cut.
fn excerpt(text: &str, start: usize) -> String {
    let boundary = |at: usize| {
        let mut candidates = (0..=at.min(text.len())).rev();
        candidates
            .find(|it| text.is_char_boundary(*it))
            .unwrap_or(0)
    };
    let start = boundary(start);
    let end = boundary(start + TEXT_BYTES_MAX);
    let before = if start > 0 { "…" } else { "" };
    let after = if end < text.len() { "…" } else { "" };
    format!("{before}{}{after}", &text[start..end])
}
