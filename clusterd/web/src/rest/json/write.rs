//! Writes a message as JSON. Every member appears; an unset one is `null`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage, Value};
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::Mask;
use crate::rest::contract::{self, Source};

/// The selected members of `message`.
pub fn to_vec(message: &DynamicMessage, mask: &Mask) -> Vec<u8> {
    // Writing to a vector cannot fail, and all keys are text.
    serde_json::to_vec(&Object(message, mask)).unwrap_or_default()
}

struct Object<'a>(&'a DynamicMessage, &'a Mask);

impl Serialize for Object<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Object(message, mask) = *self;
        let mut object = to.serialize_map(None)?;
        for member in contract::members(&message.descriptor()) {
            let Some(mask) = mask.of(&member.name) else {
                continue;
            };
            object.serialize_key(&member.name)?;
            match &member.source {
                Source::Field(field) if field.supports_presence() && !message.has_field(field) => {
                    object.serialize_value(&())?;
                }
                Source::Field(field) => {
                    object.serialize_value(&Typed(field, &message.get_field(field), mask))?;
                }
                Source::Oneof(oneof) => {
                    let chosen = oneof.fields().find(|field| message.has_field(field));
                    object.serialize_value(&chosen.map(|field| Chosen(field, message, mask)))?;
                }
            }
        }
        object.end()
    }
}

/// The alternative of a oneof that is set.
struct Chosen<'a>(FieldDescriptor, &'a DynamicMessage, &'a Mask);

impl Serialize for Chosen<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Chosen(field, message, mask) = self;
        let value = message.get_field(field);
        to.collect_map([(
            contract::alternative_name(field),
            Typed(field, &value, mask),
        )])
    }
}

/// A field's value, or one of its elements.
struct Typed<'a>(&'a FieldDescriptor, &'a Value, &'a Mask);

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        /// The last millisecond of the year 9999, where RFC 3339 ends.
        const LAST_MS: u64 = 253_402_300_799_999;
        let Typed(field, value, mask) = *self;
        match value {
            Value::U64(0) if contract::is_instant(field) => to.serialize_none(),
            Value::U64(ms) if contract::is_instant(field) => {
                let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(LAST_MS.min(*ms));
                to.collect_str(&humantime::format_rfc3339_millis(at))
            }
            Value::U64(number) if contract::is_hexadecimal(field) => {
                to.collect_str(&format_args!("{number:x}"))
            }
            Value::Bool(value) => value.serialize(to),
            Value::I32(value) => value.serialize(to),
            Value::I64(value) => value.serialize(to),
            Value::U32(value) => value.serialize(to),
            Value::U64(value) => value.serialize(to),
            Value::F32(value) => value.serialize(to),
            Value::F64(value) => value.serialize(to),
            Value::String(value) => crate::wording::of_field(field, value).serialize(to),
            Value::Bytes(value) => STANDARD.encode(value).serialize(to),
            Value::EnumNumber(number) => {
                let kind = field.kind();
                let value = kind.as_enum().map(|values| {
                    let known = values.get_value(*number);
                    known.unwrap_or_else(|| values.default_value())
                });
                value.as_ref().map(contract::word).serialize(to)
            }
            Value::Message(message) => Object(message, mask).serialize(to),
            Value::List(values) => to.collect_seq(values.iter().map(|it| Typed(field, it, mask))),
            Value::Map(values) => {
                let entries = values.iter().map(|(key, value)| (key.as_str(), value));
                let mut entries: Vec<_> = entries.collect();
                entries.sort_by_key(|(key, _)| *key);
                let entries = entries.into_iter();
                to.collect_map(entries.map(|(key, value)| (key, Typed(field, value, mask))))
            }
        }
    }
}
