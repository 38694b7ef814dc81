//! Checks user data by cloud-init's rules, because a guest ignores unusable data and just comes up unconfigured.
//!
//! cloud-init selects the format by the first characters after any white space, in any case (`type_from_starts_with`),
//! and reads a MIME message if `MIME-Version:` is near the start (`convert_string`).

use std::collections::BTreeSet;
use std::fmt;

use cluster_model::replicated::limits::CLOUD_INIT_BYTES_MAX;
use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use crate::yaml_nesting;

/// Headers of the formats that are passed on unchecked. `#ps1` is for Cloudbase-Init, which Windows images use.
const OTHER_HEADERS: [&str; 9] = [
    "#!",
    "## template: jinja",
    "#cloud-boothook",
    "#cloud-config-archive",
    "#cloud-config-jsonp",
    "#include",
    "#part-handler",
    "#ps1",
    "#upstart-job",
];
/// The length of the prefix in which cloud-init searches for `MIME-Version:`.
const MIME_SEARCH_BYTES: usize = 4_096;

/// Unusable user data. No message repeats a value, which may be secret.
#[derive(Debug, thiserror::Error)]
pub enum UserDataError {
    /// The user data does not fit into a log entry.
    #[error(
        "it is larger than {} KiB, the limit for user data; use `#include` to fetch the rest",
        CLOUD_INIT_BYTES_MAX >> 10
    )]
    TooLarge,
    /// The user data has no known format.
    #[error(
        "cloud-init would ignore it; its first line must be a header such as #cloud-config or #!/bin/sh, before any comment"
    )]
    NoHeader,
    /// A cloud-config is not one YAML mapping.
    #[error("cloud-init would ignore it, because its YAML is invalid: {0}")]
    Yaml(String),
}

/// Checks user data, and returns the top-level keys that a cloud-config repeats.
pub fn check(text: &str) -> Result<Vec<String>, UserDataError> {
    if text.len() > CLOUD_INIT_BYTES_MAX {
        return Err(UserDataError::TooLarge);
    }
    match format(text).ok_or(UserDataError::NoHeader)? {
        Format::CloudConfig => repeated_keys(text),
        Format::Other => Ok(Vec::new()),
    }
}

/// Whether the text is a cloud-config, in whose YAML leading white space matters.
pub fn is_cloud_config(text: &str) -> bool {
    matches!(format(text), Some(Format::CloudConfig))
}

enum Format {
    CloudConfig,
    Other,
}

fn format(text: &str) -> Option<Format> {
    let text = text.trim_start().to_ascii_lowercase();
    if OTHER_HEADERS.iter().any(|it| text.starts_with(it)) {
        return Some(Format::Other);
    }
    if text.starts_with("#cloud-config") {
        return Some(Format::CloudConfig);
    }
    let version = text.find("mime-version:")?;
    let mut headers = text[..version].lines();
    let is_header = |line: &str| !line.is_empty() && !line.starts_with('#');
    (version < MIME_SEARCH_BYTES && headers.all(is_header)).then_some(Format::Other)
}

/// Checks that the text is one mapping or empty, without expanding aliases.
fn repeated_keys(text: &str) -> Result<Vec<String>, UserDataError> {
    yaml_nesting::check(text).map_err(|error| UserDataError::Yaml(error.to_string()))?;
    let keys = serde_norway::Deserializer::from_str(text).deserialize_any(RepeatedKeys);
    keys.map_err(|error| {
        let message = error.to_string();
        // Only serde's own messages quote a value.
        UserDataError::Yaml(if message.contains(", expected ") {
            "expected a mapping of keys to values".to_owned()
        } else {
            message
        })
    })
}

struct RepeatedKeys;

impl<'de> Visitor<'de> for RepeatedKeys {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping")
    }

    fn visit_none<E>(self) -> Result<Vec<String>, E> {
        Ok(Vec::new())
    }

    fn visit_unit<E>(self) -> Result<Vec<String>, E> {
        Ok(Vec::new())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<String>, A::Error> {
        let (mut seen, mut repeated) = (BTreeSet::new(), BTreeSet::new());
        while let Some((key, IgnoredAny)) = map.next_entry::<String, _>()? {
            repeated.extend(seen.replace(key));
        }
        Ok(repeated.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_is_reported() {
        let repeated = check("#cloud-config\nruncmd: [a]\nx: 1\nruncmd: [b]\n");
        assert_eq!(repeated.unwrap(), ["runcmd"]);
    }

    #[test]
    fn errors_repeat_no_value() {
        for (yaml, cause) in [
            ("password=hunter2".to_owned(), "a mapping"),
            ("password: 'hunter2".to_owned(), "line 2"),
            (format!("hunter2: {}", "[".repeat(30_000)), "nested"),
        ] {
            let error = check(&format!("#cloud-config\n{yaml}")).unwrap_err();
            let error = error.to_string();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
