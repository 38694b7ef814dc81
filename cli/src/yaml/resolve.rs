//! Reads a YAML document a second time, to restore the text of its numbers, decode `!!binary` and apply merge keys.
//!
//! The parser gives either a scalar's type or its text. Both are needed, because PyYAML leaves a string such as `12e3`
//! unquoted, which is a number since YAML 1.2.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Updates the value that the first reading produced from the same text.
pub(super) struct Resolve<'v>(pub(super) &'v mut Value);

impl<'de> DeserializeSeed<'de> for Resolve<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        if self.0.is_array() || self.0.is_object() {
            return from.deserialize_any(self);
        }
        if let Value::String(text) = &mut *self.0 {
            // The first reading has refused every other local tag.
            if let serde_norway::Value::Tagged(_) = serde_norway::Value::deserialize(from)? {
                let bytes = STANDARD.decode(text.replace(char::is_whitespace, ""));
                let Ok(Ok(decoded)) = bytes.map(String::from_utf8) else {
                    return Err(de::Error::custom("`!!binary` needs UTF-8 text in base64"));
                };
                *text = decoded;
            }
            return Ok(());
        }
        if !self.0.is_number() {
            return IgnoredAny::deserialize(from).map(|_| ());
        }
        let (written, read) = (String::deserialize(from)?, self.0.to_string());
        if self.0.is_f64() || written != read {
            *self.0 = Value::String(written);
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for Resolve<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        for element in self.0.as_array_mut().into_iter().flatten() {
            list.next_element_seed(Resolve(element))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some(members) = self.0.as_object_mut() else {
            return Ok(());
        };
        while let Some(key) = map.next_key::<String>()? {
            map.next_value_seed(Resolve(members.entry(key).or_insert(Value::Null)))?;
        }
        let sources = match members.remove("<<") {
            Some(Value::Array(sources)) => sources,
            source => Vec::from_iter(source),
        };
        // A mapping's own keys win, and then those of earlier sources.
        for source in sources {
            let Value::Object(source) = source else {
                return Err(de::Error::custom("`<<` needs a mapping, or a list of them"));
            };
            for (key, value) in source {
                members.entry(key).or_insert(value);
            }
        }
        Ok(())
    }
}
