//! Reads JSON and parameter text into messages. An error names the member and what it expects.

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, ReflectMessage, Value};
use serde_json::Value as Json;
use user_text::quantity;

use crate::error::{ApiError, quoted};
use crate::rest::contract::{self, Source};

/// Sets the fields of `message` that `json` names, except for the `hidden` ones, which are refused. `at` is the path to
/// `json` within the body.
pub fn merge(
    message: &mut DynamicMessage,
    json: &Json,
    hidden: &[&str],
    at: &str,
) -> Result<(), ApiError> {
    let object = json.as_object().ok_or_else(|| expected(at, "an object"))?;
    let members = contract::members(&message.descriptor());
    let members = || {
        members
            .iter()
            .filter(|it| !hidden.contains(&it.name.as_str()))
    };
    for (key, json) in object {
        let member = members()
            .find(|member| member.name == *key)
            .ok_or_else(|| {
                let known: Vec<&str> = members().map(|member| member.name.as_str()).collect();
                let known = if known.is_empty() {
                    "no fields".to_owned()
                } else {
                    format!("one of {}", known.join(", "))
                };
                expected(at, &format!("{known}, but found {}", quoted(key)))
            })?;
        let at = format!("{at}{}{key}", if at.is_empty() { "" } else { "." });
        let word = json.as_str().unwrap_or_default();
        let is_unset = quantity::is_unset(message.descriptor().name(), key, word);
        match &member.source {
            // As in protobuf's own JSON mapping. Go writes an empty list like this, and Java any unset member.
            _ if json.is_null() || is_unset => {}
            Source::Field(field) => message.set_field(field, field_value(field, json, &at)?),
            Source::Oneof(oneof) => {
                let all = json.as_object().into_iter().flatten();
                let mut given = all.filter(|(_, value)| !value.is_null());
                let only = given.next().filter(|_| given.next().is_none());
                let chosen = only.and_then(|(name, value)| {
                    let mut fields = oneof.fields();
                    Some((
                        value,
                        fields.find(|it| contract::alternative_name(it) == *name)?,
                    ))
                });
                let (json, field) = chosen.ok_or_else(|| {
                    let names = oneof
                        .fields()
                        .map(|field| contract::alternative_name(&field));
                    let names = names.collect::<Vec<_>>().join(", ");
                    expected(&at, &format!("an object with exactly one of {names}"))
                })?;
                let at = format!("{at}.{}", contract::alternative_name(&field));
                message.set_field(&field, field_value(&field, json, &at)?);
            }
        }
    }
    Ok(())
}

/// Parses a path or query parameter as one value of `kind`.
pub fn from_text(kind: &Kind, text: &str, name: &str) -> Result<Value, ApiError> {
    let json = match kind {
        Kind::String | Kind::Enum(_) => Json::from(text),
        // Python and Ansible capitalize booleans.
        _ => serde_json::from_str(&text.to_ascii_lowercase()).unwrap_or_else(|_| Json::from(text)),
    };
    element(kind, &json, name)
}

fn field_value(field: &FieldDescriptor, json: &Json, at: &str) -> Result<Value, ApiError> {
    let kind = field.kind();
    if let (true, Kind::Message(entry)) = (field.is_map(), &kind) {
        let kind = entry.map_entry_value_field().kind();
        let object = json.as_object().ok_or_else(|| expected(at, "an object"))?;
        let entries = object.iter().map(|(key, json)| {
            let value = element(&kind, json, &format!("{at}[{}]", quoted(key)))?;
            Ok((MapKey::String(key.clone()), value))
        });
        return entries.collect::<Result<_, _>>().map(Value::Map);
    }
    if field.is_list() {
        let array = json.as_array().ok_or_else(|| expected(at, "an array"))?;
        let elements = array.iter().enumerate();
        let elements = elements.map(|(i, json)| element(&kind, json, &format!("{at}[{i}]")));
        return elements.collect::<Result<_, _>>().map(Value::List);
    }
    element(&kind, json, at)
}

fn element(kind: &Kind, json: &Json, at: &str) -> Result<Value, ApiError> {
    let (value, expectation) = match kind {
        Kind::Message(descriptor) => {
            let mut message = DynamicMessage::new(descriptor.clone());
            merge(&mut message, json, &[], at)?;
            return Ok(Value::Message(message));
        }
        Kind::Enum(values) => {
            let found = values.values().find(|value| *json == contract::word(value));
            return found
                .map(|value| Value::EnumNumber(value.number()))
                .ok_or_else(|| {
                    let words: Vec<_> = values
                        .values()
                        .map(|value| contract::word(&value))
                        .collect();
                    expected(at, &format!("one of {}", words.join(", ")))
                });
        }
        Kind::Bool => (json.as_bool().map(Value::Bool), "true or false"),
        Kind::String => (json.as_str().map(|it| Value::String(it.into())), "a string"),
        Kind::Uint32 => {
            let number = unsigned(json, at)?.and_then(|number| number.try_into().ok());
            (number.map(Value::U32), "an integer from 0 to 4294967295")
        }
        Kind::Uint64 => (
            unsigned(json, at)?.map(Value::U64),
            "a non-negative 64-bit integer",
        ),
        // A test checks that no request has a field of another type.
        _ => (None, "no value"),
    };
    value.ok_or_else(|| expected(at, expectation))
}

/// JSON has one number type, so `2.0` is an integer. A string may have a unit, which the last name in `at` must allow.
fn unsigned(json: &Json, at: &str) -> Result<Option<u64>, ApiError> {
    let Some(text) = json.as_str() else {
        return Ok(json
            .as_u64()
            .or_else(|| json.as_f64().and_then(quantity::whole_number)));
    };
    let name = at.rsplit_once('.').map_or(at, |(_, name)| name);
    quantity::field(name, text)
        .map(Some)
        .map_err(|error| ApiError::invalid(format!("{at}: {error}")))
}

fn expected(at: &str, what: &str) -> ApiError {
    let at = if at.is_empty() { "the body" } else { at };
    ApiError::invalid(format!("{at}: expected {what}"))
}
