//! Builds a workspace's libraries, and runs `rustc` and `rustdoc` against the results.
//!
//! Running these tools through Cargo would compile the dependencies again, with other features or variables.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use super::rustdoc::{list, text};
use crate::build;

/// The compiled libraries of a workspace and of its dependencies.
pub struct Libraries {
    pub products: Vec<Product>,
    /// The compiled file of each crate name.
    files: BTreeMap<String, PathBuf>,
    /// Cargo gives each compiled crate its own directory.
    search_paths: BTreeSet<PathBuf>,
}

/// A library of the workspace, outside `tests/`.
pub struct Product {
    pub name: String,
    /// The directory with `lib.rs`.
    pub sources: PathBuf,
    /// The crate names of its direct dependencies.
    pub dependencies: BTreeSet<String>,
    /// The variables that Cargo sets while compiling it.
    pub environment: [(&'static str, String); 2],
}

impl Libraries {
    pub fn build(root: &Path, target: &Path) -> anyhow::Result<Libraries> {
        let cargo = || {
            let mut command = build::cargo();
            command.current_dir(root).env("CARGO_TARGET_DIR", target);
            command
        };
        let metadata = build::output(cargo().args([
            "metadata",
            "--format-version=1",
            "--filter-platform=x86_64-unknown-linux-gnu",
        ]))?;
        let metadata: Value = serde_json::from_str(&metadata)?;
        let messages = build::output(
            cargo()
                .args([
                    "build",
                    "--quiet",
                    "--lib",
                    "--message-format=json-render-diagnostics",
                ])
                .args(build::SAME_FEATURES),
        )?;
        let messages: Vec<Value> = messages.lines().flat_map(serde_json::from_str).collect();
        let tests = Path::new(text(&metadata["workspace_root"])).join("tests");

        let (mut products, mut direct, mut headers) = (Vec::new(), BTreeSet::new(), String::new());
        for id in list(&metadata["workspace_members"]) {
            let own = || messages.iter().filter(|it| it["package_id"] == *id);
            let Some(library) = own().find(|it| it["target"]["kind"][0] == "lib") else {
                continue;
            };
            let sources = Path::new(text(&library["target"]["src_path"])).with_file_name("");
            if sources.starts_with(&tests) {
                continue;
            }
            let dependencies =
                || entry(&metadata["resolve"]["nodes"], id).map(|it| list(&it["deps"]));
            direct.extend(dependencies()?.map(|it| text(&it["pkg"])));
            let out_dir = own().find_map(|it| it["out_dir"].as_str());
            let version = text(&entry(&metadata["packages"], id)?["version"]);
            products.push(Product {
                name: text(&library["target"]["name"]).to_owned(),
                sources,
                dependencies: dependencies()?
                    .map(|it| text(&it["name"]).to_owned())
                    .collect(),
                environment: [
                    ("OUT_DIR", out_dir.unwrap_or_default().to_owned()),
                    ("CARGO_PKG_VERSION", version.to_owned()),
                ],
            });
            let compiled =
                fs::read(compiled_file(library).context("Cargo named no library file")?)?;
            headers += &String::from_utf8_lossy(&compiled[..compiled.len().min(HEADER_BYTES)]);
        }
        products.sort_by(|a, b| a.name.cmp(&b.name));

        // One name can have several files: other versions, and copies with other features for build scripts.
        let mut candidates = Vec::new();
        for message in &messages {
            if let Some(file) = compiled_file(message) {
                let is_linked = file
                    .rsplit(['-', '.'])
                    .nth(1)
                    .is_some_and(|hash| headers.contains(hash));
                let rank = (is_linked, direct.contains(text(&message["package_id"])));
                candidates.push((rank, text(&message["target"]["name"]), file));
            }
        }
        candidates.sort_unstable();
        let directory = |(.., file): &(_, _, &str)| Path::new(file).with_file_name("");
        let search_paths = candidates.iter().map(directory).collect();
        let best_last = candidates.into_iter();
        Ok(Libraries {
            products,
            files: best_last
                .map(|(_, name, file)| (name.into(), file.into()))
                .collect(),
            search_paths,
        })
    }

    /// A `rustc` or `rustdoc` command for a library that can use the selected crates.
    pub fn compiler(&self, tool: &str, is_selected: impl Fn(&str) -> bool) -> Command {
        let mut command =
            Command::new(std::env::var_os(tool.to_uppercase()).unwrap_or(tool.into()));
        command.args(["--edition=2024", "--crate-type=lib"]);
        for path in &self.search_paths {
            command.arg(format!("-Ldependency={}", path.display()));
        }
        for (name, file) in self.files.iter().filter(|(name, _)| is_selected(name)) {
            command.arg(format!("--extern={name}={}", file.display()));
        }
        command
    }
}

/// A metadata file begins with a list of the crates that it links to, including the hashes in their file names.
/// This length covers over a thousand crates.
const HEADER_BYTES: usize = 128 * 1024;

fn entry<'a>(entries: &'a Value, id: &Value) -> anyhow::Result<&'a Value> {
    let found = list(entries).find(|it| it["id"] == *id);
    found.with_context(|| format!("Cargo's metadata lacks {id}"))
}

fn compiled_file(artifact: &Value) -> Option<&str> {
    let with = |suffix| {
        list(&artifact["filenames"])
            .map(text)
            .find(|it| it.ends_with(suffix))
    };
    [".rmeta", ".rlib", ".so"].into_iter().find_map(with)
}
