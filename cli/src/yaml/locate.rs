//! Finds the line of a key in a YAML or JSON file.
//!
//! The parser reveals positions only in errors, so the search reads the document again and fails on purpose at the key.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::{NewKey, as_json};

/// One level of a [`KeyPath`].
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Key(String),
    Index(usize),
}

/// The path from a document's root to a value, such as `spec.disks[0].volume`.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyPath(pub(crate) Vec<Step>);

impl KeyPath {
    /// The path of a dotted key without list indexes.
    pub(crate) fn of(dotted: &str) -> KeyPath {
        KeyPath(dotted.split('.').map(|it| Step::Key(it.into())).collect())
    }

    /// The line of this key in the document with that index.
    pub(crate) fn line(&self, text: &str, document: usize) -> Option<usize> {
        if let Some((json, _)) = as_json(text) {
            let mut from = serde_json::Deserializer::from_str(&json);
            for _ in 0..document {
                IgnoredAny::deserialize(&mut from).ok()?;
            }
            let found = Search(&self.0).deserialize(&mut from).err()?;
            return Some(found.line());
        }
        let document = serde_norway::Deserializer::from_str(text).nth(document)?;
        let found = Search(&self.0).deserialize(document).err()?;
        Some(found.location()?.line())
    }
}

impl From<&serde_path_to_error::Path> for KeyPath {
    fn from(path: &serde_path_to_error::Path) -> KeyPath {
        use serde_path_to_error::Segment;
        let steps = path.iter().map_while(|segment| match segment {
            Segment::Seq { index } => Some(Step::Index(*index)),
            Segment::Map { key } | Segment::Enum { variant: key } => Some(Step::Key(key.clone())),
            Segment::Unknown => None,
        });
        KeyPath(steps.collect())
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the document");
        }
        for (level, step) in self.0.iter().enumerate() {
            match step {
                Step::Key(key) if level == 0 => f.write_str(key)?,
                Step::Key(key) => write!(f, ".{key}")?,
                Step::Index(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

/// Follows the steps, and fails where they end or cannot be followed.
struct Search<'p>(&'p [Step]);

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if let [Step::Index(index), rest @ ..] = self.0 {
            for _ in 0..*index {
                list.next_element::<IgnoredAny>()?;
            }
            list.next_element_seed(Search(rest))?;
        }
        Err(de::Error::custom("found"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        if let [Step::Key(wanted), rest @ ..] = self.0 {
            let is_end = |key: &str| rest.is_empty() && key == wanted;
            while let Some(key) = map.next_key_seed(NewKey(is_end))? {
                if key == *wanted {
                    return map.next_value_seed(Search(rest));
                }
                map.next_value::<IgnoredAny>()?;
            }
        }
        Err(de::Error::custom("found"))
    }
}
