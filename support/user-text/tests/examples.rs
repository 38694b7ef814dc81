//! Tests the parsers against `examples.json`, which the server, `clusterctl` and the console also pass.
//!
//! Each example is a text and its verdict: a value or `null` if it is refused, or else whether it is valid.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use user_text::{escape, name, quantity};

fn check(kind: &str, verdict: impl Fn(&str) -> Value) {
    let table: BTreeMap<String, Vec<(String, Value)>> =
        serde_json::from_str(include_str!("examples.json")).expect("the table is valid");
    for (text, expected) in &table[kind] {
        assert_eq!(verdict(text), *expected, "{kind}: {text:?}");
    }
}

#[test]
fn verdicts_match_the_shared_examples() {
    check("sizes", |text| json!(quantity::bytes(text).ok()));
    check("memory", |text| json!(quantity::mib(text).ok()));
    check("disk_sizes", |text| json!(quantity::disk_bytes(text).ok()));
    check("durations", |text| json!(quantity::seconds(text).ok()));
    for (kind, name) in [
        ("rates", "bytes_s"),
        ("mib_rates", "dirty_mib_s"),
        ("milliseconds", "lost_ms"),
        ("hours", "backup_every_h"),
        ("percentages", "memory_overcommit_percent"),
    ] {
        check(kind, |text| json!(quantity::field(name, text).ok()));
    }
    check("names", |text| {
        json!(name::suggest(text).as_deref() == Some(text))
    });
    check("reasons", |text| json!(!text.contains(escape::is_control)));
}
