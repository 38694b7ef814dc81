//! Builds the test binaries and lists their tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use crate::build;

/// One compiled test.
#[derive(Clone, Debug)]
pub struct Test {
    /// The directory of the binary's source, and the path inside it: `vmm/src::gate::tests::opens`.
    pub name: String,
    pub is_ignored: bool,
    pub program: PathBuf,
    /// The package's directory, in which the test runs.
    pub package: PathBuf,
}

impl Test {
    /// Whether the test belongs to those that run whole clusters.
    pub fn is_end_to_end(&self) -> bool {
        self.name.starts_with("tests/tests/")
    }

    /// The name by which the test's binary knows it.
    pub fn local_name(&self) -> &str {
        self.name.split_once("::").map_or("", |(_, local)| local)
    }
}

/// Builds all programs and tests, and returns the tests sorted by name.
pub fn all() -> anyhow::Result<Vec<Test>> {
    let messages =
        build::output(build::everything().args(["--message-format", "json-render-diagnostics"]))?;
    let libraries = standard_libraries()?;
    let mut tests = Vec::new();
    for message in messages.lines() {
        let message: Value = serde_json::from_str(message)?;
        if message["profile"]["test"] != true {
            continue;
        }
        let path = |value: &Value| value.as_str().map(PathBuf::from);
        let (Some(program), Some(manifest), Some(source)) = (
            path(&message["executable"]),
            path(&message["manifest_path"]),
            path(&message["target"]["src_path"]),
        ) else {
            continue;
        };
        let binary = binary_name(source.strip_prefix(build::root())?);
        let list = |flags: &[&str]| {
            let mut command = Command::new(&program);
            command.env(LIBRARY_PATH, &libraries);
            build::output(command.args(["--list", "--format=terse"]).args(flags))
        };
        let ignored = list(&["--ignored"])?;
        for line in list(&[])?.lines() {
            let local = line.strip_suffix(": test");
            let local = local.with_context(|| format!("{binary} lists `{line}`"))?;
            tests.push(Test {
                name: format!("{binary}::{local}"),
                is_ignored: ignored.lines().any(|other| other == line),
                program: program.clone(),
                package: manifest.with_file_name(""),
            });
        }
    }
    tests.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tests)
}

/// The variable that must name [`standard_libraries`].
pub const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// Returns a library path that includes Rust's standard library, to which the tests of a macro crate link dynamically.
pub fn standard_libraries() -> anyhow::Result<String> {
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    let directory = build::output(rustc.args(["--print", "target-libdir"]))?;
    Ok(match std::env::var(LIBRARY_PATH) {
        Ok(inherited) if !inherited.is_empty() => format!("{}:{inherited}", directory.trim()),
        _ => directory.trim().into(),
    })
}

fn binary_name(source: &Path) -> String {
    let source = source.to_string_lossy();
    let endings = ["/lib.rs", "/main.rs", ".rs"];
    let stem = endings.iter().find_map(|end| source.strip_suffix(end));
    stem.unwrap_or(&source).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_named_after_its_source() {
        for (source, name) in [
            ("vmm/src/lib.rs", "vmm/src"),
            ("tests/tests/field/main.rs", "tests/tests/field"),
            ("vmm/tests/rdma.rs", "vmm/tests/rdma"),
        ] {
            assert_eq!(binary_name(Path::new(source)), name);
        }
    }
}
