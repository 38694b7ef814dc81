//! The types of attributes, and the spellings that each accepts.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{elements, is_known, text};
use crate::quantity;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    /// A whole number that is not negative.
    Number,
    Text,
    /// One of these words.
    Word(&'static [&'static str]),
    List,
    Set,
    Map,
    /// A size such as `20GiB`, which the API has in bytes.
    Bytes,
    /// A size that the API has in MiB.
    Mib,
    /// A size per second such as `50MiB/s`, which the API has in bytes.
    Rate,
    /// A duration such as `1h`, which the API has in seconds.
    Seconds,
    Mac,
    /// Public keys. An element may be a whole file of them.
    SshKeys,
    /// A set of VLAN IDs, which the API has as text such as `10,20-29`.
    Vlans,
}

const SIZE_UNITS: [(&str, u64); 4] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
];
const TIME_UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

impl Kind {
    /// The type in Terraform's JSON notation.
    pub fn terraform_type(self) -> Value {
        match self {
            Kind::Bool => json!("bool"),
            Kind::Number => json!("number"),
            Kind::Text
            | Kind::Word(_)
            | Kind::Bytes
            | Kind::Mib
            | Kind::Rate
            | Kind::Seconds
            | Kind::Mac => json!("string"),
            Kind::List | Kind::SshKeys => json!(["list", "string"]),
            Kind::Set => json!(["set", "string"]),
            Kind::Vlans => json!(["set", "number"]),
            Kind::Map => json!(["map", "string"]),
        }
    }

    /// Converts a known value to the API's form, which is the same for all of its spellings.
    pub fn to_api(self, value: &Value) -> Result<Value, String> {
        let number = |it: &Value| {
            it.as_u64()
                .ok_or("expected a whole number that is not negative")
        };
        let parsed = |it: Result<u64, quantity::QuantityError>| it.map_err(|it| it.to_string());
        let (written, texts) = (text(value), elements(value).iter().map(text));
        Ok(match self {
            _ if value.is_null() => Value::Null,
            Kind::Word(words) if !words.contains(&written) => {
                return Err(format!("expected one of {}", words.join(", ")));
            }
            Kind::Bool | Kind::Text | Kind::Word(_) | Kind::List | Kind::Map => value.clone(),
            Kind::Number => number(value)?.into(),
            Kind::Set => json!(texts.collect::<BTreeSet<_>>()),
            Kind::Bytes => parsed(quantity::disk_bytes(written))?.into(),
            Kind::Mib => parsed(quantity::mib(written))?.into(),
            // A size comes first, because release 0.2.0 reads `Mb/s` as bytes.
            Kind::Rate => quantity::bytes(written.trim().trim_end_matches("/s"))
                .or_else(|_| quantity::bytes_s(written))
                .map_err(|it| it.to_string())?
                .into(),
            Kind::Seconds => {
                parsed(written.parse().or_else(|_| quantity::seconds(written)))?.into()
            }
            Kind::Mac => written.to_ascii_lowercase().replace('-', ":").into(),
            Kind::SshKeys => {
                let lines = texts.flat_map(str::lines).map(str::trim);
                lines
                    .filter(|it| !it.is_empty() && !it.starts_with('#'))
                    .collect()
            }
            Kind::Vlans => {
                let ids = elements(value).iter().map(number);
                ranges(&ids.collect::<Result<_, _>>()?).into()
            }
        })
    }

    /// Converts a field of the API to Terraform's form.
    pub fn of_api(self, field: &Value) -> Value {
        match (self, field.as_u64()) {
            (Kind::Bool, _) => (field == true).into(),
            (Kind::Bytes, Some(bytes)) => with_unit(bytes, &SIZE_UNITS).into(),
            (Kind::Mib, Some(mib)) => with_unit(mib << 20, &SIZE_UNITS).into(),
            (Kind::Rate, Some(bytes)) => format!("{}/s", with_unit(bytes, &SIZE_UNITS)).into(),
            (Kind::Seconds, Some(seconds)) => with_unit(seconds, &TIME_UNITS).into(),
            (Kind::Vlans, _) => {
                let ids = text(field).split(',').filter_map(|range| {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
                });
                ids.flatten().collect()
            }
            _ => field.clone(),
        }
    }

    /// Whether two of Terraform's values are known to mean the same.
    pub fn is_same(self, one: &Value, other: &Value) -> bool {
        let (Ok(left), Ok(right)) = (self.to_api(one), self.to_api(other)) else {
            return false;
        };
        is_known(one) && is_known(other) && (left == right || is_unset(&left) && is_unset(&right))
    }
}

/// Whether a field has the value by which the API reports that it is not set.
pub fn is_unset(field: &Value) -> bool {
    [
        Value::Null,
        json!(false),
        json!(0),
        json!(""),
        json!([]),
        json!({}),
    ]
    .contains(field)
}

/// Writes a number in the largest unit that divides it.
fn with_unit(number: u64, units: &[(&str, u64)]) -> String {
    let divides = |(_, size): &&(&str, u64)| number > 0 && number.is_multiple_of(*size);
    let (unit, size) = units.iter().find(divides).unwrap_or(&("", 1));
    format!("{}{unit}", number / size)
}

fn ranges(ids: &BTreeSet<u64>) -> String {
    let ids = Vec::from_iter(ids.iter().copied());
    let runs = ids
        .chunk_by(|id, next| id + 1 == *next)
        .map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
    runs.collect::<Vec<_>>().join(",")
}
