//! Describes attributes as data, from which Terraform's schema, the defaults of a plan and the API's JSON all follow.
//!
//! Terraform's values are held as JSON. One that is not known until the apply is [`unknown`].

mod kind;
#[cfg(test)]
mod tests;

use serde_json::{Value, json};

pub use self::kind::Kind;
use crate::error::{Error, Result};

/// No configuration can produce this object, because attributes and the API's map keys are printable.
const UNKNOWN_KEY: &str = "\0unknown";

pub fn unknown() -> Value {
    json!({ UNKNOWN_KEY: null })
}

pub fn is_unknown(value: &Value) -> bool {
    value.get(UNKNOWN_KEY).is_some()
}

/// Whether the value and all of its parts are known.
pub fn is_known(value: &Value) -> bool {
    match value {
        Value::Array(elements) => elements.iter().all(is_known),
        Value::Object(members) => !is_unknown(value) && members.values().all(is_known),
        _ => true,
    }
}

/// The elements of a list. Null and unknown lists have none.
pub fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The text of a string. Other values have none.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The meaning of an attribute that the configuration omits.
#[derive(Clone, Debug, PartialEq)]
pub enum Mode {
    Required,
    /// The setting is unset.
    Optional,
    Default(Value),
    /// The cluster chooses a value for a new object, and an existing object keeps its value.
    Chosen,
    /// Only the cluster sets it.
    Computed,
}

#[derive(Clone, Debug)]
pub struct Attribute {
    pub name: &'static str,
    pub description: &'static str,
    pub kind: Kind,
    pub mode: Mode,
    /// The JSON pointer of its field in the API's object. Without one, the resource's code handles the attribute.
    pub pointer: Option<&'static str>,
    /// Whether a change replaces the resource.
    pub replaces: bool,
    pub is_sensitive: bool,
    /// Whether only the configuration has its value. In plans and states it is null.
    pub is_write_only: bool,
}

/// An optional attribute.
pub fn attribute(name: &'static str, kind: Kind, description: &'static str) -> Attribute {
    Attribute {
        name,
        description,
        kind,
        mode: Mode::Optional,
        pointer: None,
        replaces: false,
        is_sensitive: false,
        is_write_only: false,
    }
}

impl Attribute {
    pub fn at(mut self, pointer: &'static str) -> Attribute {
        self.pointer = Some(pointer);
        self
    }

    pub fn required(self) -> Attribute {
        self.mode(Mode::Required)
    }

    pub fn default(self, value: impl Into<Value>) -> Attribute {
        self.mode(Mode::Default(value.into()))
    }

    pub fn chosen(self) -> Attribute {
        self.mode(Mode::Chosen)
    }

    pub fn computed(self) -> Attribute {
        self.mode(Mode::Computed)
    }

    pub fn replaces(mut self) -> Attribute {
        self.replaces = true;
        self
    }

    pub fn sensitive(mut self) -> Attribute {
        self.is_sensitive = true;
        self
    }

    pub fn write_only(mut self) -> Attribute {
        self.is_write_only = true;
        self.sensitive()
    }

    fn mode(self, mode: Mode) -> Attribute {
        Attribute { mode, ..self }
    }

    fn to_api(&self, value: &Value) -> Result<Value> {
        let converted = self.kind.to_api(value);
        converted.map_err(|problem| Error::invalid(self.name, problem))
    }
}

/// A block within a resource.
#[derive(Debug)]
pub struct Nested {
    pub name: &'static str,
    pub is_repeated: bool,
    pub block: Block,
}

/// A resource, or a block within one. Methods that take a JSON object leave nested blocks to the resource.
#[derive(Debug)]
pub struct Block {
    pub description: &'static str,
    pub attributes: Vec<Attribute>,
    pub nested: Vec<Nested>,
}

impl Block {
    pub fn new(description: &'static str, attributes: Vec<Attribute>) -> Block {
        Block {
            description,
            attributes,
            nested: Vec::new(),
        }
    }

    /// Checks the known values of a configuration, including those of nested blocks.
    pub fn validate(&self, config: &Value) -> Result<()> {
        for attribute in &self.attributes {
            if is_known(&config[attribute.name]) {
                attribute.to_api(&config[attribute.name])?;
            }
        }
        self.nested.iter().try_for_each(|nested| {
            let value = &config[nested.name];
            let mut blocks = elements(value).iter().chain([value]);
            blocks.try_for_each(|block| nested.block.validate(block))
        })
    }

    /// Completes a configuration with defaults and prior values. A value that is only spelled differently is no change.
    pub fn plan(&self, prior: &Value, config: &Value) -> Value {
        if config.is_null() || is_unknown(config) {
            return config.clone();
        }
        let mut planned = config.clone();
        for attribute in &self.attributes {
            let (before, written) = (&prior[attribute.name], &config[attribute.name]);
            planned[attribute.name] = match (&attribute.mode, written) {
                _ if attribute.is_write_only => Value::Null,
                (Mode::Default(default), Value::Null) => default.clone(),
                (Mode::Chosen | Mode::Computed, Value::Null) if prior.is_null() => unknown(),
                (Mode::Chosen | Mode::Computed, Value::Null) => before.clone(),
                (_, Value::Null) => Value::Null,
                _ if !before.is_null() && attribute.kind.is_same(before, written) => before.clone(),
                _ => written.clone(),
            };
        }
        planned
    }

    /// Writes the attributes that differ from `prior` into the API's object. Its other fields keep their values.
    pub fn write(&self, prior: &Value, planned: &Value, object: &mut Value) -> Result<()> {
        for attribute in &self.attributes {
            let value = &planned[attribute.name];
            if let Some(pointer) = attribute.pointer
                && is_known(value)
                && *value != prior[attribute.name]
            {
                set(object, pointer, attribute.to_api(value)?);
            }
        }
        Ok(())
    }

    /// Returns the state of the API's object, in the spelling of `prior` where that means the same.
    pub fn read(&self, prior: &Value, object: &Value) -> Value {
        let members = self.attributes.iter().map(|attribute| {
            let before = Some(&prior[attribute.name]).filter(|it| is_known(it));
            let before = before.unwrap_or(&Value::Null);
            let value = match (attribute.pointer, &attribute.mode) {
                _ if attribute.is_write_only => Value::Null,
                (None, Mode::Default(default)) if before.is_null() => default.clone(),
                (None, _) => before.clone(),
                (Some(pointer), mode) => {
                    let field = object.pointer(pointer).unwrap_or(&Value::Null);
                    let current = attribute.kind.of_api(field);
                    if !before.is_null() && attribute.kind.is_same(before, &current) {
                        before.clone()
                    } else if *mode == Mode::Optional && kind::is_unset(field) {
                        Value::Null
                    } else {
                        current
                    }
                }
            };
            (attribute.name.to_owned(), value)
        });
        Value::Object(members.collect())
    }

    /// Gives a stored state exactly the attributes and blocks of this version of the provider.
    pub fn conform(&self, state: &Value) -> Value {
        if state.is_null() {
            return Value::Null;
        }
        let attributes = self.attributes.iter();
        let attributes = attributes.map(|it| {
            let value = (!it.is_write_only).then_some(&state[it.name]);
            (it.name.to_owned(), value.cloned().unwrap_or_default())
        });
        let nested = self.nested.iter().map(
            |Nested {
                 name,
                 is_repeated,
                 block,
             }| {
                let value = if *is_repeated {
                    elements(&state[name])
                        .iter()
                        .map(|it| block.conform(it))
                        .collect()
                } else {
                    block.conform(&state[name])
                };
                ((*name).to_owned(), value)
            },
        );
        Value::Object(attributes.chain(nested).collect())
    }
}

/// Replaces the unknown parts of a plan with those of the `actual` state. Terraform requires the rest to stay.
pub fn resolve(planned: &Value, actual: &Value) -> Value {
    match planned {
        _ if is_unknown(planned) => actual.clone(),
        Value::Array(list) => {
            let list = list.iter().enumerate();
            list.map(|(at, it)| resolve(it, &actual[at])).collect()
        }
        Value::Object(members) => {
            let members = members.iter();
            members
                .map(|(key, it)| (key.clone(), resolve(it, &actual[key])))
                .collect()
        }
        _ => planned.clone(),
    }
}

/// Sets the field at `pointer`. Null becomes the empty value that clears a field; the API would keep an omitted one.
fn set(object: &mut Value, pointer: &str, value: Value) {
    let keys = pointer.split('/').skip(1);
    *keys.fold(object, |it, key| &mut it[key]) = if value.is_null() { "".into() } else { value };
}
