//! Lists and reads the workspace's Rust sources. The tests in its submodules check the rules of `cluster-model`.

#[cfg(test)]
mod callers;
#[cfg(test)]
mod purity;
#[cfg(test)]
mod replay;
#[cfg(test)]
mod safeguards;
#[cfg(test)]
mod wording;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::build;

/// The text of each file, by its path relative to the workspace.
pub type Sources = BTreeMap<String, String>;

/// The directories of the workspace's members, except for `xtask` and those in `tests`.
pub fn production_crates() -> impl Iterator<Item = &'static str> {
    include_str!("../../Cargo.toml")
        .lines()
        .skip_while(|line| *line != "members = [")
        .take_while(|line| *line != "]")
        .flat_map(|line| line.split('"').skip(1).step_by(2))
        .filter(|member| !matches!(member.split('/').next(), Some("tests" | "xtask")))
}

/// Reads the `src` directories of the production crates, including their unit tests.
pub fn production() -> anyhow::Result<Sources> {
    let sources = read(production_crates().map(|member| format!("{member}/src")))?;
    let count = sources.len();
    ensure!(count > 150, "only {count} sources were found");
    Ok(sources)
}

/// Reads directories that are relative to the workspace.
pub fn read(directories: impl IntoIterator<Item: AsRef<Path>>) -> anyhow::Result<Sources> {
    let (root, mut sources) = (build::root(), Sources::new());
    for directory in directories {
        for (path, text) in files(&root.join(directory))? {
            sources.insert(path.strip_prefix(root)?.display().to_string(), text);
        }
    }
    Ok(sources)
}

/// Reads the Rust files below any directory, without build output.
pub fn files(directory: &Path) -> anyhow::Result<BTreeMap<PathBuf, String>> {
    let unreadable = |path: &Path| format!("cannot read {}", path.display());
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).with_context(|| unreadable(directory))? {
        let entry = entry?;
        let path = entry.path();
        let is_output = path.ends_with("target") && directory.join("Cargo.toml").exists();
        let is_skipped = is_output || path.ends_with(".git") || path.ends_with("node_modules");
        if entry.file_type()?.is_dir() && !is_skipped {
            found.extend(files(&path)?);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).with_context(|| unreadable(&path))?;
            found.insert(path, text);
        }
    }
    Ok(found)
}

/// Whether a file contains only tests.
pub fn is_test(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.contains("/tests/")
}

/// Strips the trailing inline test module. Declarations of test files may appear anywhere.
fn without_tests(text: &str) -> &str {
    let tests = text.find("#[cfg(test)]\nmod tests {");
    &text[..tests.unwrap_or(text.len())]
}

/// Strips comment lines and the trailing inline test module.
pub fn code(text: &str) -> String {
    let lines = without_tests(text).lines();
    Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//"))).join("\n")
}

/// Splits source code into identifiers and keywords.
pub fn words(source: &str) -> impl Iterator<Item = &str> {
    let parts = source.split(|c: char| !c.is_alphanumeric() && c != '_');
    parts.filter(|word| !word.is_empty())
}

#[cfg(test)]
fn model() -> Sources {
    let found = read(["cluster-model/src"]).unwrap();
    assert!(found.len() > 15, "only {} sources were found", found.len());
    found
}

/// Runs `complain` on each file, and prefixes its findings with the path.
#[cfg(test)]
fn complaints(sources: Sources, complain: fn(&str) -> Vec<String>) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in sources {
        found.extend(complain(&text).iter().map(|line| format!("{path}:{line}")));
    }
    found
}
