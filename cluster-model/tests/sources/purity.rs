//! Checks that pure code uses no clock, file, socket, environment, randomness or task. The model must also avoid
//! floating point, whose results can differ between compilers and processors.

use std::path::{Path, PathBuf};

use super::{complaints, sources, sources_of_the_model};

/// The identifiers that pure code must not contain, split so that this file does not match them.
const BANNED: &[(&str, &str)] = &[
    ("System", "Time"),
    ("Instant::", "now"),
    ("time::", "Instant"),
    ("std::", "fs"),
    ("std::", "net"),
    ("std::", "env"),
    ("std::", "process"),
    ("std::", "thread"),
    ("thread::", "spawn"),
    ("tok", "io::"),
    ("ra", "nd::"),
    ("get", "random"),
    ("Hash", "Map"),
    ("Hash", "Set"),
    ("println", "!"),
];

/// Returns the lines that contain a banned identifier.
fn impure_lines(text: &str) -> Vec<String> {
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .filter(|(_, line)| {
            BANNED
                .iter()
                .any(|(head, tail)| line.contains(&format!("{head}{tail}")))
        })
        .map(|(number, line)| format!("{}: {}", number + 1, line.trim()))
        .collect()
}

/// Returns the lines that use floating point.
fn floating_lines(text: &str) -> Vec<String> {
    let is_float = |word: &str| {
        let ends = ["f32", "f64"].iter().any(|float| word.ends_with(float));
        let number = word.trim_end_matches("f32").trim_end_matches("f64");
        ends && number.chars().all(|c| c.is_ascii_digit() || c == '_')
    };
    let words = |line: &str| {
        line.split(|c: char| !c.is_alphanumeric() && c != '_')
            .any(is_float)
    };
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//") && words(line))
        .map(|(number, line)| format!("{}: {}", number + 1, line.trim()))
        .collect()
}

/// The files in `migration-core/src` that contain the migration policy and its inputs.
const POLICY: [&str; 4] = ["policy.rs", "rate_limit.rs", "pages.rs", "stats.rs"];

fn sources_of_the_policy() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../migration-core/src");
    let mut found: Vec<PathBuf> = POLICY.iter().map(|name| folder.join(name)).collect();
    let inside = folder.join("policy");
    if inside.is_dir() {
        sources(&inside, &mut found);
    }
    found
}

#[test]
fn model_is_pure() {
    let complaints = complaints(sources_of_the_model(), impure_lines);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn migration_policy_is_pure() {
    let complaints = complaints(sources_of_the_policy(), impure_lines);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn model_uses_no_floating_point() {
    let complaints = complaints(sources_of_the_model(), floating_lines);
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
