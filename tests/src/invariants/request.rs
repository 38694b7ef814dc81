//! Reduces a request of any interface to the words that it contains.

use std::collections::BTreeSet;

use serde_json::Value;

/// A request's verbs, the names of its flags and fields, and its values.
///
/// `vm delete db --keep-disks` and `VmDelete { name: "db", keep_disks: true }` both have `vm`, `delete`, `db`, `keep`
/// and `disks`. What a request does not say in this way, it must not do.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The command line, or the name of the call.
    pub title: String,
    words: BTreeSet<String>,
}

impl Request {
    /// The arguments of `clusterctl`, separated by spaces.
    pub fn command(line: &str) -> Request {
        let mut request = Request {
            title: line.to_owned(),
            ..Request::default()
        };
        line.split(' ').for_each(|word| request.add(word));
        request
    }

    /// A gRPC call or a REST operation, still without its fields.
    pub fn call(name: &str) -> Request {
        let mut request = Request {
            title: name.to_owned(),
            ..Request::default()
        };
        let words = name.chars().flat_map(|it| {
            let gap = it.is_uppercase().then_some('_');
            gap.into_iter().chain(it.to_lowercase())
        });
        request.add(&String::from_iter(words));
        request
    }

    /// Adds a value or the name of a field, both whole and in parts.
    pub fn add(&mut self, text: &str) {
        let parts = text.split(|it: char| !it.is_alphanumeric());
        self.words.extend(parts.chain([text]).map(str::to_owned));
    }

    /// Adds a JSON body. A field that is `false` or `null` counts as omitted.
    pub fn add_json(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.add(text),
            Value::Array(items) => items.iter().for_each(|item| self.add_json(item)),
            Value::Object(fields) => {
                for (name, field) in fields {
                    if !matches!(field, Value::Null | Value::Bool(false)) {
                        self.add(name);
                        self.add_json(field);
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    pub(super) fn has(&self, word: &str) -> bool {
        self.words.contains(word)
    }

    pub(super) fn has_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.has(word))
    }

    pub(super) fn has_all(&self, words: &[&str]) -> bool {
        words.iter().all(|word| self.has(word))
    }
}
