//! Finds new `pub` functions and constants that no other crate uses.
//!
//! This compares names in the source text, so it misses an item whose name also means something else. It ignores types,
//! because a public signature can need a type that no other crate names.

use std::collections::BTreeSet;
use std::path::Path;

use super::libraries::Libraries;
use crate::sources::{self, words};

/// Lists the names that the libraries declare as `pub`, one per line.
pub fn record(libraries: &Libraries) -> anyhow::Result<String> {
    let mut names = BTreeSet::new();
    for product in &libraries.products {
        for source in sources::files(&product.sources)?.values() {
            names.extend(
                source
                    .lines()
                    .filter_map(declared)
                    .map(|name| format!("{name}\n")),
            );
        }
    }
    Ok(names.into_iter().collect())
}

/// Reports each `pub` name that is neither among the `released` ones nor mentioned outside its library.
pub fn check(root: &Path, libraries: &Libraries, released: &str) -> anyhow::Result<Vec<String>> {
    let released = BTreeSet::from_iter(released.lines());
    let mut files = sources::files(root)?;
    files.retain(|file, _| !file.starts_with(root.join("tests/releases")));
    let mut problems = Vec::new();
    for product in &libraries.products {
        let main = product.sources.join("main.rs");
        let (own, others): (Vec<_>, Vec<_>) = files
            .iter()
            .partition(|(file, _)| file.starts_with(&product.sources) && **file != main);
        let is_needed = |name: &str| {
            let mentions =
                |source: &str| source.contains(name) && words(source).any(|it| it == name);
            released.contains(name) || others.iter().any(|(_, source)| mentions(source))
        };
        for (file, source) in own {
            for (number, line) in (1..).zip(source.lines()) {
                if let Some(name) = declared(line).filter(|name| !is_needed(name)) {
                    let file = file.strip_prefix(root)?.display();
                    problems.push(format!(
                        "{file}:{number}: no other crate uses `{name}`; make it pub(crate)"
                    ));
                }
            }
        }
    }
    Ok(problems)
}

/// The name of the `pub` function, constant or static that a line declares.
fn declared(line: &str) -> Option<&str> {
    let is_keyword = |word: &str| ["fn", "const", "static", "async", "unsafe"].contains(&word);
    let mut words = words(line.trim_start().strip_prefix("pub ")?);
    words.next().filter(|word| is_keyword(word))?;
    words.find(|word| !is_keyword(word))
}
