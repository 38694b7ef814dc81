//! Describes a REST API as one line per fact in its OpenAPI document. A missing line is a breaking change.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

/// The document in a release's directory.
pub const FILE: &str = "openapi.json";

/// Keys whose text or number clients do not depend on. A number's `format` implies its range.
const NOTES: [&str; 4] = ["description", "summary", "minimum", "maximum"];
const ROLES: [&str; 3] = ["viewer", "operator", "admin"];

/// This build's document. A test of the `web` crate compares the file with the routes that are served.
pub fn current() -> anyhow::Result<Value> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

pub fn describe(document: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for part in ["paths", "components"] {
        add(part, &document[part], &mut lines);
    }
    lines
}

fn add(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            if fields.contains_key("operationId") || fields.contains_key("properties") {
                lines.insert(format!("{path} requires {}", requirements(value)));
            }
            for (key, field) in fields {
                if key == "x-role" && ROLES.iter().any(|role| field == role) {
                    let allowed = ROLES.iter().skip_while(|role| field != *role);
                    lines.extend(allowed.map(|role| format!("{path} allows {role}")));
                } else if field.is_object() || !NOTES.contains(&key.as_str()) {
                    add(&format!("{path} {key}"), field, lines);
                }
            }
        }
        // No list is ordered, and parameters are identified by name.
        Value::Array(items) => {
            for item in items {
                let name = item["name"].as_str().unwrap_or_default();
                add(&format!("{path}[{name}]"), item, lines);
            }
        }
        // Such as `x-tagged-tokens`, which may become true.
        Value::Bool(false) => {}
        _ => drop(lines.insert(format!("{path} = {value}"))),
    }
}

/// The mandatory members of a schema, or the mandatory parameters and body of an operation.
fn requirements(value: &Value) -> Value {
    let parameters = value["parameters"].as_array().into_iter().flatten();
    let mandatory = parameters.filter(|it| it["required"] == true);
    json!({
        "members": value["required"],
        "parameters": Vec::from_iter(mandatory.map(|it| &it["name"])),
        "body": value["requestBody"]["required"] == true,
    })
}

#[test]
fn only_breaking_changes_are_reported() -> anyhow::Result<()> {
    const DELETE: &str = "/paths/~1v1~1vms~1{vm}/delete";
    const VM: &str = "/components/schemas/VmView";
    let document = current()?;
    let old = describe(&document);
    let check = |object: &str, key: &str, value: Value, breaks: bool| {
        let mut changed = document.clone();
        changed.pointer_mut(object).expect(object)[key] = value;
        let is_kept = old.is_subset(&describe(&changed));
        assert_eq!(is_kept, !breaks, "{object}/{key}");
    };
    let (parameter, fields) = (format!("{DELETE}/parameters/1"), format!("{VM}/properties"));
    check("/paths", "/v1/vms", json!({}), true);
    check(DELETE, "operationId", json!("Renamed"), true);
    check(DELETE, "x-role", json!("admin"), true);
    check(DELETE, "x-tagged-tokens", json!(false), true);
    check(DELETE, "requestBody", json!({ "required": true }), true);
    check(&parameter, "name", json!("renamed"), true);
    check(&parameter, "required", json!(true), true);
    check(&fields, "name", json!({ "type": "integer" }), true);
    check(VM, "required", json!(["name"]), true);

    check("/paths", "/v1/new", json!({ "get": {} }), false);
    check(DELETE, "summary", json!("Reworded."), false);
    check(DELETE, "x-role", json!("viewer"), false);
    check(&fields, "new", json!({ "type": "string" }), false);
    Ok(())
}
