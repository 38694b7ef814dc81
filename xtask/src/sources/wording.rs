//! Checks that the code of `apply` contains no sentence, which would be stored and could never be improved.

/// The sources that produce stored text.
const CHECKED: &[&str] = &["src/replicated/"];

/// The parts of them that are not checked.
const EXEMPT: &[&str] = &[
    "/tests",
    // Frozen wording.
    "apply/level0",
    // Documentation of the settings.
    "settings/description.rs",
    "settings/table.rs",
    // Names of CPU features, which are facts.
    "replicated/cpu.rs",
    // Parse errors, which occur before a command exists.
    "replicated/cpu_options.rs",
    "state/port_security.rs",
    // Advice for replies and alerts, which are worded outside `apply`.
    "state/volume_risks.rs",
];

/// The beginnings of literals that are never stored.
const NOT_STORED: &[&str] = &[
    // Names of preflight checks.
    "cpu features",
    "cpu maker",
    // Names of optional parts, which `apply` only compares.
    "OIDC sign-in",
    "directory sign-in",
    "alert webhook",
    "alert mail",
    "trace export",
    // An assertion, and the reason for a lint exception.
    "tokens only grow",
    "the fields have the meanings",
    // A type in a serde attribute.
    "[String; 3]",
    // Parse errors.
    "a SHA-256 hash",
    "expected a UUID",
    "expected a WW",
    "unknown hardware revision",
];

/// The string literals with a space and a word outside their placeholders.
fn phrases(source: &str) -> Vec<String> {
    let source = super::without_tests(source);
    let mut found = Vec::new();
    for (number, line) in (1..).zip(source.replace("'\"'", "").lines()) {
        if line.trim_start().starts_with("//")
            || line.contains("assert")
            || line.contains(".expect(")
        {
            continue;
        }
        for literal in line.split('"').skip(1).step_by(2) {
            let mut outside = literal.split(['{', '}']).step_by(2);
            if literal.contains(' ')
                && outside.any(|text| text.contains(char::is_alphabetic))
                && !NOT_STORED.iter().any(|start| literal.starts_with(start))
            {
                found.push(format!("{number}: {literal}"));
            }
        }
    }
    found
}

#[test]
fn apply_takes_its_sentences_from_the_catalog() {
    let is_in = |file: &str, parts: &[&str]| parts.iter().any(|part| file.contains(part));
    let mut sources = super::model();
    sources.retain(|file, _| is_in(file, CHECKED) && !is_in(file, EXEMPT));
    assert!(sources.len() > 50);
    let found = super::complaints(sources, phrases).join("\n");
    assert!(
        found.is_empty(),
        "{found}\nUse `text!`: see docs/development/levels.md."
    );
}

#[test]
fn sentences_are_detected() {
    assert_eq!(
        phrases(r#"note("vm.held", format!("{vm} failed"), ", ")"#),
        ["1: {vm} failed"]
    );
}
