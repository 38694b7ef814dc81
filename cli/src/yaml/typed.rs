//! Converts a parsed value to a Rust type. The type decides what a scalar means, because writers disagree about it:
//! `no` is a boolean in YAML 1.1, protobuf quotes its large numbers, and Go writes an empty list as `null`.

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Map, Value};
use user_text::quantity;

use super::KeyPath;

/// A problem with the value at a key.
pub(crate) type Fault = (KeyPath, String);

/// Converts a value. A number may have any unit that fits its key, and a member that is `null` counts as omitted.
pub(crate) fn convert<T: DeserializeOwned>(value: &Value) -> Result<T, Fault> {
    serde_path_to_error::deserialize(Field { key: "", value })
        .map_err(|error| (error.path().into(), reword(&error.inner().to_string())))
}

/// A value, and the key that declares its unit.
struct Field<'v> {
    key: &'v str,
    value: &'v Value,
}

fn members(map: &Map<String, Value>) -> impl Iterator<Item = (&str, Field<'_>)> {
    map.iter()
        .map(|(key, value)| (key.as_str(), Field { key, value }))
}

impl<'de> IntoDeserializer<'de, Error> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Field<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let key = self.key;
        match self.value {
            Value::Array(list) => {
                let elements = list.iter().map(|value| Field { key, value });
                SeqDeserializer::<_, Error>::new(elements).deserialize_any(visitor)
            }
            Value::Object(map) => visitor.visit_map(MapDeserializer::<_, Error>::new(members(map))),
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if !self.value.is_object() && !self.value.is_null() {
            return self.value.deserialize_map(visitor);
        }
        let all = self.value.as_object().into_iter().flat_map(members);
        let given = all.filter(|(key, field)| {
            let word = field.value.as_str().unwrap_or_default();
            let is_omitted = field.value.is_null() || quantity::is_unset(name, key, word);
            !is_omitted || !known.contains(key)
        });
        visitor.visit_map(MapDeserializer::<_, Error>::new(given))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut given = Vec::from_iter(self.value.as_object().into_iter().flat_map(members));
        if given.len() > 1 {
            given.retain(|(_, field)| !field.value.is_null());
        }
        if given.len() != 1 {
            return self.value.deserialize_enum(name, variants, visitor);
        }
        let only = MapDeserializer::<_, Error>::new(given.into_iter());
        visitor.visit_enum(MapAccessDeserializer::new(only))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let word = self.value.as_str().map(str::to_ascii_lowercase);
        match word.as_deref() {
            Some("true" | "yes" | "on") => visitor.visit_bool(true),
            Some("false" | "no" | "off") => visitor.visit_bool(false),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Number(number) if !number.is_f64() => visitor.visit_string(number.to_string()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = match self.value {
            Value::String(text) => Some(parse_number(self.key, text)?),
            other if other.is_f64() => other.as_f64().and_then(quantity::whole_number),
            _ => None,
        };
        match number {
            Some(number) => visitor.visit_u64(number),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 f32 f64 char str bytes byte_buf unit unit_struct seq tuple tuple_struct map
        identifier ignored_any
    }
}

/// Parses a quantity, or a number in another notation of YAML, such as `0x10` or `2.0e+3`.
fn parse_number(key: &str, text: &str) -> Result<u64, Error> {
    let number = text.parse::<serde_norway::Number>().ok();
    let digits = number.map(|number| {
        let whole = number
            .as_u64()
            .or(number.as_f64().and_then(quantity::whole_number));
        whole
            .map(|it| it.to_string())
            .ok_or("expected a whole number that is not negative")
    });
    let digits = digits.transpose().map_err(<Error as de::Error>::custom)?;
    quantity::field(key, digits.as_deref().unwrap_or(text)).map_err(de::Error::custom)
}

/// Replaces the Rust types in serde's messages with what to write.
fn reword(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let expected = match expected {
        "a boolean" => "true or false",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" => "a whole number that is not negative",
        "a sequence" => "a list, or [] for an empty one",
        "a string" => "a string in quotes",
        "map with a single key" => "exactly one of `disk`, `linux` and `self-check`",
        _ if expected.starts_with("struct ") => "a mapping",
        _ => expected,
    };
    format!("{found}, expected {expected}")
}
