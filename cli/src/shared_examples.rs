//! Tests the parsers of options and files against the examples that the server and the console also pass.

use std::collections::BTreeMap;

use proto::cloud_init::ssh_keys;
use serde_json::{Value, json};

use crate::commands::vm::{parse_bytes, parse_mib};
use crate::{span, user_data};

fn check(kind: &str, verdict: impl Fn(&str) -> Value) {
    let table = include_str!("../../support/user-text/tests/examples.json");
    let table: BTreeMap<String, Vec<(String, Value)>> = serde_json::from_str(table).unwrap();
    for (text, expected) in &table[kind] {
        assert_eq!(verdict(text), *expected, "{kind}: {text:?}");
    }
}

#[test]
fn verdicts_match_the_shared_examples() {
    check("sizes", |text| json!(parse_bytes(text).ok()));
    check("memory", |text| json!(parse_mib(text).ok()));
    check("milliseconds", |text| json!(span::millis_u32(text).ok()));
    check("durations", |text| json!(span::lifetime_s(text).ok()));
    check("timeouts", |text| json!(span::timeout_s(text).ok()));
    check("ssh_keys", |text| json!(ssh_keys::parse(text).is_ok()));
    check("user_data", |text| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        json!(user_data::read(file.path()).is_ok())
    });
}
