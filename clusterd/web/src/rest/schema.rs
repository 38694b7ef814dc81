//! Derives JSON Schemas from protobuf messages.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};

use super::contract::{self, Source};

/// In requests, each member is optional and unknown ones are refused. Responses have every member, but their schemas
/// require none: `fields` omits members, and so does a node of an older release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Request,
    Response,
}

/// The named schemas of an OpenAPI document.
#[derive(Debug, Default)]
pub struct Schemas(pub Map<String, Value>);

impl Schemas {
    /// A reference to the message's schema, which is added if it is new.
    pub fn reference(&mut self, message: &MessageDescriptor, direction: Direction) -> Value {
        let name = match direction {
            Direction::Request => format!("{}Input", message.name()),
            Direction::Response => message.name().to_owned(),
        };
        if !self.0.contains_key(&name) {
            // A message can contain itself.
            self.0.insert(name.clone(), Value::Null);
            let mut schema = self.object(message, direction, &[]);
            describe(
                &mut schema,
                contract::comment(&message.parent_file(), message.path()),
            );
            self.0.insert(name.clone(), schema);
        }
        reference(&name)
    }

    /// The schema of a message without its `hidden` members.
    pub fn object(
        &mut self,
        message: &MessageDescriptor,
        direction: Direction,
        hidden: &[&str],
    ) -> Value {
        let mut properties = Map::new();
        for member in contract::members(message) {
            if hidden.contains(&member.name.as_str()) {
                continue;
            }
            let schema = match &member.source {
                Source::Field(field) => self.field(field, direction, field.supports_presence()),
                Source::Oneof(oneof) => {
                    let alternatives = oneof.fields().map(|field| {
                        let name = contract::alternative_name(&field);
                        json!({
                            "type": "object",
                            "properties": { &name: self.field(&field, direction, false) },
                            "required": [name],
                            "additionalProperties": false,
                        })
                    });
                    let alternatives: Vec<_> =
                        alternatives.chain([json!({ "type": "null" })]).collect();
                    json!({ "oneOf": alternatives })
                }
            };
            properties.insert(member.name.clone(), schema);
        }
        let mut schema = json!({ "type": "object", "properties": properties });
        match direction {
            Direction::Request => schema["additionalProperties"] = false.into(),
            Direction::Response => schema["x-complete"] = true.into(),
        }
        schema
    }

    pub fn field(
        &mut self,
        field: &FieldDescriptor,
        direction: Direction,
        is_nullable: bool,
    ) -> Value {
        let mut schema = match field.kind() {
            _ if contract::is_instant(field) => {
                json!({ "type": ["string", "null"], "format": "date-time" })
            }
            _ if contract::is_hexadecimal(field) => json!({ "type": "string" }),
            Kind::Message(entry) if field.is_map() => {
                let values = self.element(&entry.map_entry_value_field().kind(), direction);
                json!({ "type": "object", "additionalProperties": values })
            }
            kind if field.is_list() => {
                json!({ "type": "array", "items": self.element(&kind, direction) })
            }
            kind if is_nullable => {
                json!({ "anyOf": [self.element(&kind, direction), { "type": "null" }] })
            }
            kind => self.element(&kind, direction),
        };
        describe(
            &mut schema,
            contract::comment(&field.parent_file(), field.path()),
        );
        schema
    }

    fn element(&mut self, kind: &Kind, direction: Direction) -> Value {
        match kind {
            Kind::Message(message) => self.reference(message, direction),
            Kind::Enum(values) => {
                let words: Vec<_> = values
                    .values()
                    .map(|value| contract::word(&value))
                    .collect();
                let mut schema = json!({ "type": "string", "enum": words });
                describe(
                    &mut schema,
                    contract::comment(&values.parent_file(), values.path()),
                );
                self.0.insert(values.name().to_owned(), schema);
                reference(values.name())
            }
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Double | Kind::Float => json!({ "type": "number", "format": "double" }),
            // Generators choose a 32-bit signed type without a format, and many have no unsigned types.
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Uint64 | Kind::Fixed64 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0 })
            }
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "integer", "format": "int64" })
            }
        }
    }
}

pub fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn describe(schema: &mut Value, comment: Option<String>) {
    if let Some(comment) = comment {
        schema["description"] = comment.into();
    }
}
