//! Checks that pure code uses no clock, file, socket, environment, randomness or task. The model must also avoid
//! floating point, whose results can differ between compilers and processors.

use super::{Sources, complaints, model, words};

/// The identifiers that pure code must not contain.
const BANNED: &[&str] = &[
    "SystemTime",
    "Instant::now",
    "time::Instant",
    "std::fs",
    "std::net",
    "std::env",
    "std::process",
    "std::thread",
    "thread::spawn",
    "tokio::",
    "rand::",
    "getrandom",
    "HashMap",
    "HashSet",
    "println!",
];

/// Numbers the offending lines, ignoring comments.
fn lines(text: &str, offends: impl Fn(&str) -> bool) -> Vec<String> {
    (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.starts_with("//") && offends(line))
        .map(|(number, line)| format!("{number}: {line}"))
        .collect()
}

/// Returns the lines that contain a banned identifier.
fn impure_lines(text: &str) -> Vec<String> {
    lines(text, |line| BANNED.iter().any(|it| line.contains(it)))
}

/// Returns the lines that use floating point.
fn floating_lines(text: &str) -> Vec<String> {
    let is_float = |word: &str| {
        let ends = ["f32", "f64"].iter().any(|float| word.ends_with(float));
        let number = word.trim_end_matches("f32").trim_end_matches("f64");
        ends && number.chars().all(|c| c.is_ascii_digit() || c == '_')
    };
    lines(text, |line| words(line).any(is_float))
}

/// The files in `migration-core/src` that contain the migration policy and its inputs.
const POLICY: [&str; 4] = ["policy.rs", "rate_limit.rs", "pages.rs", "stats.rs"];

fn policy() -> Sources {
    let listed = POLICY.map(|name| format!("migration-core/src/{name}"));
    let mut found = super::read(["migration-core/src"]).unwrap();
    found.retain(|path, _| listed.contains(path) || path.contains("/src/policy/"));
    assert!(listed.iter().all(|it| found.contains_key(it)), "{listed:?}");
    found
}

#[test]
fn model_is_pure() {
    let complaints = complaints(model(), impure_lines);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn migration_policy_is_pure() {
    let complaints = complaints(policy(), impure_lines);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn model_uses_no_floating_point() {
    let complaints = complaints(model(), floating_lines);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn impurity_and_floats_are_detected() {
    let clock = format!("let now = std::time::{}::now();", "Instant");
    let random = format!("let x = {}::random();", "rand");
    let comment = format!("// {clock}");
    assert_eq!(impure_lines(&clock).len(), 1);
    assert_eq!(impure_lines(&random).len(), 1);
    assert!(impure_lines(&comment).is_empty());
    for float in ["load: f64,", "x as f32", "let x = 1_f64;", "let x = 2f32;"] {
        assert_eq!(floating_lines(float).len(), 1, "{float}");
    }
    assert!(floating_lines("let half64 = crc_f64x(0x1f64);").is_empty());
}
