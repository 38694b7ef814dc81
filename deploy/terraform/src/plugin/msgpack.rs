//! Converts values to and from MessagePack, in which Terraform marks an unknown value as an extension.

use rmpv::Value as Packed;
use serde_json::Value;

use super::messages::DynamicValue;
use crate::error::{Error, Result};
use crate::schema::{is_unknown, unknown};

pub fn decode(value: Option<&DynamicValue>) -> Result<Value> {
    let mut bytes = value.map_or(&[][..], |it| &it.bytes);
    let packed = rmpv::decode::read_value(&mut bytes);
    Ok(unpack(
        &packed.map_err(|error| Error::Protocol(error.to_string()))?,
    ))
}

pub fn encode(value: &Value) -> DynamicValue {
    let mut bytes = Vec::new();
    rmpv::encode::write_value(&mut bytes, &pack(value)).expect("writing to memory succeeds");
    DynamicValue { bytes }
}

fn unpack(packed: &Packed) -> Value {
    match packed {
        Packed::Nil | Packed::Binary(_) => Value::Null,
        Packed::Ext(..) => unknown(),
        Packed::Boolean(value) => (*value).into(),
        Packed::Integer(number) => number.as_u64().map_or(number.as_i64().into(), Value::from),
        Packed::F32(_) | Packed::F64(_) => packed.as_f64().into(),
        Packed::String(text) => text.as_str().into(),
        Packed::Array(elements) => elements.iter().map(unpack).collect(),
        Packed::Map(members) => {
            let members = members.iter();
            members
                .map(|(key, it)| (key.as_str().unwrap_or_default(), unpack(it)))
                .collect()
        }
    }
}

fn pack(value: &Value) -> Packed {
    match value {
        _ if is_unknown(value) => Packed::Ext(0, vec![0]),
        Value::Null => Packed::Nil,
        Value::Bool(value) => (*value).into(),
        Value::Number(number) => match number.as_u64() {
            Some(whole) => whole.into(),
            None => number.as_f64().map_or(Packed::Nil, Packed::from),
        },
        Value::String(text) => text.as_str().into(),
        Value::Array(elements) => Packed::Array(elements.iter().map(pack).collect()),
        Value::Object(members) => {
            let members = members.iter();
            Packed::Map(
                members
                    .map(|(key, it)| (key.as_str().into(), pack(it)))
                    .collect(),
            )
        }
    }
}
