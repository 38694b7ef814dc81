//! Generates the event reference, and compares its list with the event types in the sources.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use super::{check_page, root};

const LIST: &str = "cli/src/manual/event_types.txt";

/// Literals of the model that only look like event types: a field and a file name.
const NOT_EVENTS: &[&str] = &["boot.cmdline", "disk.raw"];

const INTRODUCTION: &str = "\
Every event has a stable type, which is the `kind` field in JSON. In scripts, compare the type, because messages can
change. `--type` selects the types that start with a prefix.

```sh
clusterctl events --type migration. --since 1h
clusterctl events --type node.lost --follow
```

| Type | Meaning |
|---|---|
";

/// Returns each type with its meaning.
fn listed() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("event_types.txt").lines().map(|line| {
        let (name, meaning) = line.split_once(' ').unwrap();
        (name, meaning.trim())
    })
}

/// Concatenates the Rust sources at or below `path`, without tests.
fn production_code(path: &Path) -> String {
    let name = path.file_name().unwrap().to_string_lossy();
    if path.is_dir() && !name.starts_with("test") {
        let entries = path.read_dir().unwrap();
        return entries
            .map(|entry| production_code(&entry.unwrap().path()))
            .collect();
    }
    if name.starts_with("test") || !name.ends_with(".rs") {
        return String::new();
    }
    let source = std::fs::read_to_string(path).unwrap();
    source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap()
        .to_owned()
}

/// Finds the literals of the form `noun.verb`, and the names of alerts, outside comments and comparisons.
fn types_in(line: &str) -> Vec<String> {
    let line = line.trim_start();
    if line.starts_with("//") || line.contains("kind == \"") {
        return Vec::new();
    }
    let prefix = if line.starts_with("AlertKind::") {
        "alert."
    } else {
        ""
    };
    let is_word =
        |word: &str| !word.is_empty() && word.chars().all(|c| matches!(c, 'a'..='z' | '-'));
    let literals = line.split('"').skip(1).step_by(2);
    literals
        .map(|literal| format!("{prefix}{literal}"))
        .filter(|name| name.contains('.') && name.split('.').all(is_word))
        .filter(|name| !NOT_EVENTS.contains(&name.as_str()))
        .collect()
}

#[test]
fn listed_types_are_exactly_those_emitted() {
    let model = production_code(&root().join("cluster-model/src"));
    let daemon = production_code(&root().join("clusterd/src"));
    // The daemon has many file names of the same form, and emits events only through a `kind` field.
    let daemon = daemon.lines().filter(|line| line.contains("kind: \""));
    let emitted: BTreeSet<String> = model.lines().chain(daemon).flat_map(types_in).collect();
    let names: BTreeSet<String> = listed().map(|(name, _)| name.to_owned()).collect();
    let missing: Vec<_> = emitted.difference(&names).collect();
    let unused: Vec<_> = names.difference(&emitted).collect();
    assert!(
        missing.is_empty() && unused.is_empty(),
        "in {LIST}, add {missing:?} and remove {unused:?}"
    );
    assert!(listed().is_sorted_by(|a, b| a.0 < b.0), "sort {LIST}");
}

#[test]
fn event_reference_is_current() {
    let mut text = INTRODUCTION.to_owned();
    for (name, meaning) in listed() {
        writeln!(text, "| `{name}` | {meaning} |").unwrap();
    }
    check_page("docs/reference/events.md", "Event types", LIST, &text);
}
