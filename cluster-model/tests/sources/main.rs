//! Checks rules of the architecture by scanning the source code.

mod callers;
mod purity;
mod replay;
mod safeguards;
mod wording;

use std::fs;
use std::path::{Path, PathBuf};

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Runs `complain` on each file, and prefixes its findings with the path.
fn complaints(sources: Vec<PathBuf>, complain: fn(&str) -> Vec<String>) -> Vec<String> {
    let mut complaints = Vec::new();
    for path in sources {
        let text = fs::read_to_string(&path).unwrap_or_else(|error| {
            panic!("{}: {error}", path.display());
        });
        let lines = complain(&text).into_iter();
        complaints.extend(lines.map(|line| format!("{}:{line}", path.display())));
    }
    complaints
}

fn sources_of_the_model() -> Vec<PathBuf> {
    let mut found = Vec::new();
    sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
        &mut found,
    );
    assert!(found.len() > 15, "only {} sources were found", found.len());
    found
}
