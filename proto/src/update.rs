//! Lists the fields that a JSON or YAML object mentions, for `Change.clear`.
//!
//! Protobuf does not transmit 0, `false` or an empty list, so the server could not tell them from omitted fields.

use serde_json::Value;

/// The value of `Change.clear` with which a request replaces the whole object.
pub const ALL: &str = "*";

/// The fields that are maps. Like a list, a map is one value.
const MAPS: [&str; 2] = ["elsewhere", "labels"];

/// More than any valid list of objects has. The server refuses a longer list by its name.
const ELEMENTS_MAX: usize = 128;

/// Returns the paths of the values in an object. An empty string clears a field of any type, and is replaced with `null`.
pub fn mentioned_fields(object: &mut Value) -> Vec<String> {
    let mut paths = Vec::new();
    collect(object, "", &mut paths);
    paths
}

fn collect(object: &mut Value, prefix: &str, paths: &mut Vec<String>) {
    for (key, value) in object.as_object_mut().into_iter().flatten() {
        let path = format!("{prefix}{key}");
        if value.as_str() == Some("") {
            *value = Value::Null;
            paths.push(path);
            continue;
        }
        match value {
            Value::Null => {}
            Value::Object(_) if !MAPS.contains(&key.as_str()) => {
                collect(value, &format!("{path}."), paths);
            }
            Value::Array(list) if list.iter().any(Value::is_object) => {
                for (at, element) in list.iter_mut().take(ELEMENTS_MAX).enumerate() {
                    collect(element, &format!("{path}[{at}]."), paths);
                }
            }
            _ => paths.push(path),
        }
    }
}
