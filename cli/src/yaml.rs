//! Reads YAML and JSON within limits on nesting and alias expansion, and refuses duplicate keys.

mod locate;
mod resolve;
mod typed;

use std::fmt;

use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_norway::Deserializer;

pub(crate) use locate::{KeyPath, Step};
use resolve::Resolve;
pub(crate) use typed::{Fault, convert};

/// A VM file nests 7 levels deep.
const DEPTH_MAX: usize = 32;
/// The most keys and values in a file after aliases are expanded. A VM has about a hundred.
const VALUES_MAX: usize = 200_000;
/// The most text after aliases are expanded: the largest user data for each of 500 VMs.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// A parse error, whose message has the key and the line.
pub(crate) type YamlError = serde_norway::Error;

/// Reads all documents. An empty one is `null`.
pub(crate) fn documents(text: &str) -> Result<Vec<Value>, YamlError> {
    let used = &mut Usage::default();
    if let Some((json, count)) = as_json(text) {
        let mut from = serde_json::Deserializer::from_str(&json);
        let values: Result<Vec<Value>, serde_json::Error> = (0..count)
            .map(|_| Node { used, depth: 0 }.deserialize(&mut from))
            .collect();
        return values.map_err(de::Error::custom);
    }
    proto::yaml_nesting::check(text).map_err(<YamlError as de::Error>::custom)?;
    let mut values: Vec<Value> = Deserializer::from_str(text)
        .map(|document| Node { used, depth: 0 }.deserialize(document))
        .collect::<Result<_, YamlError>>()?;
    // The parser reveals only local tags. Strings keep their text from the first reading.
    let retagged = text.replace("!!binary", "!binary");
    for (value, document) in values.iter_mut().zip(Deserializer::from_str(&retagged)) {
        if !value.is_null() {
            Resolve(value).deserialize(document)?;
        }
    }
    Ok(values)
}

/// If the text is a series of JSON values, returns it with each `---` line emptied, and the number of values.
///
/// JSON needs its own parser: that of YAML refuses surrogate pairs and some characters, and changes others.
fn as_json(text: &str) -> Option<(String, usize)> {
    let lines = text.split_inclusive('\n');
    let json: String = lines
        .map(|line| if line.trim_end() == "---" { "\n" } else { line })
        .collect();
    let count = serde_json::Deserializer::from_str(&json)
        .into_iter::<IgnoredAny>()
        .try_fold(0_usize, |count, value| value.ok().map(|_| count + 1))?;
    Some((json, count))
}

/// The totals that count against a file's limits.
#[derive(Default)]
struct Usage {
    values: usize,
    text_bytes: usize,
}

impl Usage {
    fn add<E: de::Error>(&mut self, text: &str) -> Result<(), E> {
        self.values += 1;
        self.text_bytes += text.len();
        if self.values > VALUES_MAX || self.text_bytes > TEXT_BYTES_MAX {
            return Err(E::custom(format!(
                "the file expands to more than {VALUES_MAX} values or {} MiB; use fewer aliases",
                TEXT_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}

/// Builds one value. The parser adds the path and the line to the errors.
struct Node<'u> {
    used: &'u mut Usage,
    depth: usize,
}

impl Node<'_> {
    fn scalar<E: de::Error>(self, value: impl Into<Value>) -> Result<Value, E> {
        let value = value.into();
        self.used.add(value.as_str().unwrap_or_default())?;
        Ok(value)
    }

    fn enter<E: de::Error>(&mut self) -> Result<(), E> {
        if self.depth == DEPTH_MAX {
            return Err(E::custom(format!("nested more than {DEPTH_MAX} deep")));
        }
        self.used.add("")
    }

    fn child(&mut self) -> Node<'_> {
        Node {
            used: self.used,
            depth: self.depth + 1,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping, a list, a string, a boolean or a 64-bit number, without a tag")
    }

    fn visit_none<E: de::Error>(self) -> Result<Value, E> {
        self.scalar(())
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        self.scalar(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        // Such a number would become `null`, and so select the default.
        if !value.is_finite() {
            return Err(E::custom("expected a finite number"));
        }
        self.scalar(value)
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Value, A::Error> {
        self.enter()?;
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self.child())? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Value, A::Error> {
        self.enter()?;
        let mut values = Map::new();
        while let Some(key) = map.next_key_seed(NewKey(|key: &str| values.contains_key(key)))? {
            self.used.add(&key)?;
            values.insert(key, map.next_value_seed(self.child())?);
        }
        Ok(Value::Object(values))
    }
}

/// Reads a key, and fails at its position if the function knows it.
struct NewKey<F>(F);

impl<'de, F: Fn(&str) -> bool> DeserializeSeed<'de> for NewKey<F> {
    type Value = String;

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        from.deserialize_str(self)
    }
}

impl<F: Fn(&str) -> bool> Visitor<'_> for NewKey<F> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<String, E> {
        if self.0(key) {
            Err(E::custom(format!("duplicate key `{key}`")))
        } else {
            Ok(key.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_keys_are_refused_with_their_line() {
        for text in [
            "spec:\n  disks: [a]\n  disks: [b]\n",
            "{\"spec\": {\n\"disks\": [],\n\"disks\": []}}",
        ] {
            let error = documents(text).unwrap_err().to_string();
            assert!(error.contains("duplicate key `disks` at line 3"), "{error}");
        }
    }

    #[test]
    fn aliases_work_within_the_limits() {
        let read = documents("a: &a [1]\nb: *a\n---\n").unwrap();
        let expected = serde_json::json!({"a": [1], "b": [1]});
        assert_eq!(read, [expected, Value::Null]);
    }

    #[test]
    fn binary_scalars_are_decoded() {
        let read =
            documents("a: &a !!binary |\n  aGVs\n  bG8=\nb: *a\nc: x !!binary aGk=\n").unwrap();
        let expected = serde_json::json!({"a": "hello", "b": "hello", "c": "x !!binary aGk="});
        assert_eq!(read, [expected]);
        let error = documents("a: !!binary /w==").unwrap_err().to_string();
        assert!(error.contains("UTF-8"), "{error}");
    }

    #[test]
    fn brackets_in_a_string_are_not_nesting() {
        let text = format!("motd: '{}'", r"\e[1m".repeat(5_000));
        assert!(documents(&text).is_ok());
    }

    #[test]
    fn nesting_and_expansion_are_limited() {
        let aliases = |anchored: String| format!("a: &a {anchored}\nb: [{}]", "*a,".repeat(3_000));
        for (text, cause) in [
            (aliases(format!("[{}]", "1,".repeat(3_000))), "expands"),
            (aliases("x".repeat(100_000)), "expands"),
            ("&a [*a]".to_owned(), "nested"),
            ("[".repeat(200_000), "nested"),
            ("{a: ".repeat(50_000), "nested"),
            ("[']', ".repeat(40_000), "nested"),
            (format!("a: 1\na: 2\nb: {}", "[".repeat(250_000)), "nested"),
            (format!("a: !x 1\nb: {}", "[".repeat(250_000)), "nested"),
            ("- ".repeat(10_000), "nested"),
        ] {
            let error = documents(&text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
