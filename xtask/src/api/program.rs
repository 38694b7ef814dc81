//! Type-checks a generated program, and attributes each compiler error to one of its lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::libraries::Libraries;
use super::rustdoc::{list, text};

/// Follows the macros and imports. No line after it depends on another.
pub const CHECKS_HEADING: &str = "// Checks";

/// Rust source code.
pub struct Program {
    pub lines: Vec<String>,
}

/// The first error on a line.
pub struct CompileError {
    /// For example `E0063`. Some errors have no code.
    pub code: String,
    pub message: String,
}

impl Program {
    pub fn parse(source: &str) -> Program {
        let lines = source.lines().map(str::to_owned).collect();
        Program { lines }
    }

    /// Replaces each failing line with `replace(index, line, error)` until the whole program compiles.
    /// One pass is not enough, because an error keeps the compiler from running its later phases.
    pub fn repair(
        &mut self,
        libraries: &Libraries,
        mut replace: impl FnMut(usize, &str, &CompileError) -> String,
    ) -> anyhow::Result<()> {
        let mut replaced = BTreeSet::new();
        loop {
            let errors = compile(&self.excerpt(&replaced), libraries)?;
            if errors.is_empty() && replaced.is_empty() {
                return Ok(());
            }
            replaced = errors.keys().copied().collect();
            for (index, error) in errors {
                let line = &mut self.lines[index];
                let new = replace(index, line, &error);
                ensure!(new != *line, "line {}: {}", index + 1, error.message);
                *line = new;
            }
        }
    }

    /// The source with only the selected checks, which compiles faster. An empty selection keeps all of them.
    fn excerpt(&self, selected: &BTreeSet<usize>) -> String {
        let (mut source, mut is_check) = (String::new(), false);
        for (index, line) in self.lines.iter().enumerate() {
            if !is_check || selected.is_empty() || selected.contains(&index) {
                source += line;
            }
            source.push('\n');
            is_check |= line == CHECKS_HEADING;
        }
        source
    }
}

fn compile(source: &str, libraries: &Libraries) -> anyhow::Result<BTreeMap<usize, CompileError>> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("api.rs");
    fs::write(&file, source)?;
    let output = libraries
        .compiler("rustc", |_| true)
        .args(["--emit=metadata", "--error-format=json", "--out-dir"])
        .args([directory.path(), &file])
        .output()
        .context("cannot run rustc")?;
    let stderr = String::from_utf8(output.stderr)?;
    let mut errors = BTreeMap::new();
    let diagnostics = stderr.lines().flat_map(serde_json::from_str::<Value>);
    for error in diagnostics.filter(|it| it["level"] == "error") {
        for mut span in list(&error["spans"]).filter(|it| it["is_primary"] == true) {
            let message = match span["label"].as_str() {
                Some(label) => format!("{}: {label}", text(&error["message"])),
                None => text(&error["message"]).to_owned(),
            };
            while !span["expansion"].is_null() {
                span = &span["expansion"]["span"];
            }
            if span["file_name"].as_str() == file.to_str() {
                let line: usize = serde_json::from_value(span["line_start"].clone())?;
                let code = text(&error["code"]["code"]).to_owned();
                errors
                    .entry(line - 1)
                    .or_insert(CompileError { code, message });
            }
        }
    }
    ensure!(
        output.status.success() || !errors.is_empty(),
        "rustc failed:\n{stderr}"
    );
    Ok(errors)
}
