//! Defines a row of the settings table.

use std::fmt;

use serde_json::Value;

use super::Settings;
use crate::text::text;

/// The description of a cluster setting.
#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    /// One sentence. Like `details`, it may contain Markdown code spans.
    pub meaning: &'static str,
    pub details: &'static str,
    pub allowed: Allowed,
    pub unit: Option<&'static str>,
    /// The special meaning of 0 or of an empty value.
    pub zero: Option<&'static str>,
    pub group: Group,
    /// The console's order within the group.
    pub position: u8,
    /// The label in the console.
    pub title: &'static str,
    /// The plain text under that label.
    pub hint: &'static str,
    /// Reads the field. Serializing all of [`Settings`] would omit some fields that have their default.
    pub read: fn(&Settings) -> Value,
    /// Formats the bounds of an [`Allowed::Range`] for a rejection.
    pub(super) range_text: fn(u64, u64) -> String,
    /// Checks a rule that is not a fixed range. Returns the requirement if it is not met.
    pub(super) check: fn(&Settings) -> Option<String>,
}

impl Setting {
    pub(super) const fn new(
        name: &'static str,
        group: Group,
        position: u8,
        read: fn(&Settings) -> Value,
    ) -> Setting {
        Setting {
            name,
            meaning: "",
            details: "",
            allowed: Allowed::Described(""),
            unit: None,
            zero: None,
            group,
            position,
            title: "",
            hint: "",
            read,
            range_text: |least, most| text!(Range, least, most),
            check: |_| None,
        }
    }

    /// Returns the value in a new cluster.
    pub fn default_value(&self) -> Value {
        (self.read)(&Settings::default().for_new_cluster())
    }

    /// Formats the default as `cluster set` accepts it.
    pub fn default_text(&self) -> String {
        match self.default_value() {
            Value::String(text) if text.is_empty() => "empty".into(),
            Value::String(text) => format!("`{text}`"),
            other => format!("`{other}`"),
        }
    }
}

/// The values that a setting accepts.
#[derive(Debug)]
#[non_exhaustive]
pub enum Allowed {
    /// Whole numbers, including both bounds.
    Range(u64, u64),
    Boolean,
    OneOf(&'static [&'static str]),
    /// A rule in words, which the field's type or the setting's check enforces.
    Described(&'static str),
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Allowed::Range(min, max) if *max >= u32::MAX.into() => write!(f, "{min} or more"),
            Allowed::Range(min, max) => write!(f, "{min} to {max}"),
            Allowed::Boolean => f.write_str("`true`, `false`"),
            Allowed::OneOf(values) => write!(f, "`{}`", values.join("`, `")),
            Allowed::Described(text) => f.write_str(text),
        }
    }
}

/// The sections of the console's settings page, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Group {
    Migration,
    Balancing,
    Placement,
    FailureDetection,
    Recovery,
    Backups,
    Access,
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Group::Migration => "Migration",
            Group::Balancing => "Load balancing",
            Group::Placement => "Placement",
            Group::FailureDetection => "Failure detection",
            Group::Recovery => "Recovery",
            Group::Backups => "Cluster backups",
            Group::Access => "Access",
        })
    }
}
