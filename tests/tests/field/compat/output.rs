//! Compares the exit codes and JSON shapes of commands. A shape is a JSON value with type names in place of scalars.

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The field whose keys are data, such as node names.
const FREE_FORM: &str = "inputs";

/// The parts of a command's result that scripts rely on.
#[derive(Debug, Serialize, Deserialize)]
pub struct Output {
    command: String,
    /// `None` if the exit code depends on the host.
    exit: Option<i32>,
    error: Option<String>,
    shape: Value,
}

impl Output {
    pub fn new(command: &str, exit: Option<i32>, printed: &Value) -> Output {
        let mut shape = Value::Null;
        merge(&mut shape, printed);
        let error = printed["error"]["code"].as_str().map(str::to_owned);
        Output {
            command: command.to_owned(),
            exit,
            error,
            shape,
        }
    }
}

/// Adds the fields of `value` to `shape`. All items of an array share one shape.
fn merge(shape: &mut Value, value: &Value) {
    match value {
        Value::Null => {}
        Value::Bool(_) => *shape = json!("boolean"),
        Value::Number(_) => *shape = json!("number"),
        Value::String(_) => *shape = json!("string"),
        Value::Array(items) => {
            if !shape.is_array() {
                *shape = json!([null]);
            }
            for item in items {
                merge(&mut shape[0], item);
            }
        }
        Value::Object(fields) => {
            if !shape.is_object() {
                *shape = json!({});
            }
            for (key, field) in fields {
                if key == FREE_FORM && field.is_object() {
                    shape[key] = json!({})
                } else {
                    merge(&mut shape[key], field)
                }
            }
        }
    }
}

/// The breaking changes between recorded outputs (one per line) and current ones.
pub fn breaks(recorded: &str, current: &[Output]) -> anyhow::Result<Vec<String>> {
    ensure!(
        recorded.lines().count() == current.len(),
        "the script differs from the recording"
    );
    let mut all = Vec::new();
    for (old, new) in recorded.lines().zip(current) {
        let old: Output = serde_json::from_str(old)?;
        let mut found = compare("", &old.shape, &new.shape);
        if let Some((old, new)) = old.exit.zip(new.exit).filter(|(old, new)| old != new) {
            found.push(format!("exit code {old} became {new}"));
        }
        if old.error.is_some() && old.error != new.error {
            found.push(format!("error {:?} became {:?}", old.error, new.error));
        }
        all.extend(found.iter().map(|it| format!("{}: {it}", old.command)));
    }
    Ok(all)
}

fn compare(path: &str, old: &Value, new: &Value) -> Vec<String> {
    match (old, new) {
        (Value::Null, _) => Vec::new(),
        // Whether an optional field is set, or a list is empty, can depend on timing.
        (_, Value::Null) if !path.is_empty() => Vec::new(),
        (Value::Array(old), Value::Array(new)) => compare(&format!("{path}[]"), &old[0], &new[0]),
        (Value::Object(old), Value::Object(new)) => old
            .iter()
            .flat_map(|(key, old)| match new.get(key) {
                Some(new) => compare(&format!("{path}.{key}"), old, new),
                None => vec![format!("${path}.{key} is missing")],
            })
            .collect(),
        _ if old == new => Vec::new(),
        _ => vec![format!("${path} has another type")],
    }
}

#[test]
fn only_breaking_changes_are_reported() {
    let check = |old: &Value, exit, new: Value| {
        let old = json!(Output::new("list", Some(0), old)).to_string();
        breaks(&old, &[Output::new("list", Some(exit), &new)])
            .unwrap()
            .concat()
    };
    let old = json!([{ "id": 1 }]);
    assert_eq!(check(&old, 0, json!([{ "id": 2, "new": true }])), "");
    assert_eq!(
        check(&old, 0, json!([{ "key": 1 }])),
        "list: $[].id is missing"
    );
    assert_eq!(
        check(&old, 0, json!([{ "id": "1" }])),
        "list: $[].id has another type"
    );
    assert_eq!(check(&old, 0, Value::Null), "list: $ has another type");
    assert_eq!(check(&old, 3, old.clone()), "list: exit code 0 became 3");
    let error = |code| json!({ "error": { "code": code } });
    assert!(check(&error("E-OLD"), 0, error("E-NEW")).contains("became"));
}
