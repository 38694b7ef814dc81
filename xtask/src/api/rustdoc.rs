//! Reads rustdoc's JSON description of the libraries, and finds every public path of each item.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::libraries::Libraries;
use super::syntax::identifier;
use crate::build;

/// The version of the JSON format that Rust 1.100 writes.
const FORMAT_VERSION: u64 = 61;

/// Describes each library, including its hidden items.
pub fn describe(libraries: &Libraries) -> anyhow::Result<Vec<Value>> {
    let directory = tempfile::tempdir()?;
    let mut crates = Vec::new();
    for product in &libraries.products {
        build::run(
            libraries
                .compiler("rustdoc", |name| product.dependencies.contains(name))
                .env("RUSTC_BOOTSTRAP", "1")
                .envs(product.environment.clone())
                .args([
                    "-Zunstable-options",
                    "--output-format=json",
                    "--document-hidden-items",
                ])
                .args(["--cap-lints=allow", "--crate-name", &product.name, "-o"])
                .args([directory.path(), &product.sources.join("lib.rs")]),
        )?;
        let json = fs::read(directory.path().join(format!("{}.json", product.name)))?;
        let described: Value =
            serde_json::from_slice(&json).context("cannot read rustdoc's JSON")?;
        let version = &described["format_version"];
        ensure!(
            *version == FORMAT_VERSION,
            "rustdoc writes format {version} instead of {FORMAT_VERSION}; record with Rust 1.100, or update xtask/src/api"
        );
        crates.push(described);
    }
    Ok(crates)
}

/// Identifies an item across crates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Definition {
    /// The path at which the item is defined. It can lead through private modules.
    pub path: Vec<String>,
    kind: String,
}

/// An entry of a crate's index.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    library: &'a Value,
    pub json: &'a Value,
}

impl<'a> Item<'a> {
    /// All items that the crates define.
    pub fn all(crates: &'a [Value]) -> impl Iterator<Item = Item<'a>> {
        crates.iter().flat_map(|library| {
            let index = library["index"].as_object().into_iter().flatten();
            let local = index.filter(|(_, json)| json["crate_id"] == 0);
            local.map(move |(_, json)| Item { library, json })
        })
    }

    pub fn name(self) -> String {
        identifier(text(&self.json["name"]))
    }

    /// The item's kind, such as `struct`, and the details of that kind.
    pub fn inner(self) -> (&'a str, &'a Value) {
        tagged(&self.json["inner"])
    }

    /// The public items among `ids`.
    pub fn children(self, ids: &'a Value) -> impl Iterator<Item = Item<'a>> {
        list(ids).filter_map(move |id| self.lookup(id))
    }

    pub fn lookup(self, id: &Value) -> Option<Item<'a>> {
        let json = self.library["index"].get(id.to_string())?;
        Some(Item { json, ..self })
    }

    /// Resolves an ID that occurs in this item.
    pub fn definition(self, id: &Value) -> Option<Definition> {
        let summary = self.library["paths"].get(id.to_string())?;
        Some(Definition {
            path: list(&summary["path"])
                .map(|it| text(it).to_owned())
                .collect(),
            kind: text(&summary["kind"]).to_owned(),
        })
    }
}

/// The importable items of all libraries.
#[derive(Default)]
pub struct Exports<'a> {
    pub items: BTreeMap<Definition, Item<'a>>,
    pub paths: BTreeMap<Definition, BTreeSet<String>>,
}

impl<'a> Exports<'a> {
    pub fn of(crates: &'a [Value]) -> anyhow::Result<Exports<'a>> {
        let defined = |item: Item<'a>| Some((item.definition(&item.json["id"])?, item));
        let mut exports = Exports {
            items: Item::all(crates).filter_map(defined).collect(),
            ..Exports::default()
        };
        for root in Item::all(crates).filter(|item| item.inner().1["is_crate"] == true) {
            exports.visit(root, &root.name(), &[], &[])?;
        }
        Ok(exports)
    }

    /// Adds the contents of a module, or the variants of an enum, except those that another name shadows.
    fn visit(
        &mut self,
        parent: Item<'a>,
        prefix: &str,
        ancestors: &[*const Value],
        shadowed: &[String],
    ) -> anyhow::Result<()> {
        if ancestors.contains(&std::ptr::from_ref(parent.json)) {
            return Ok(());
        }
        let ancestors = [ancestors, &[std::ptr::from_ref(parent.json)]].concat();
        let (_, details) = parent.inner();
        let (mut names, mut globs) = (shadowed.to_vec(), Vec::new());
        for child in parent.children(details.get("variants").unwrap_or(&details["items"])) {
            let (id, name) = match child.inner() {
                ("use", import) => (&import["id"], identifier(text(&import["name"]))),
                _ => (&child.json["id"], child.name()),
            };
            let path = format!("{prefix}::{name}");
            let unresolved = || format!("cannot resolve {path}");
            let definition = child.definition(id);
            let target = definition
                .as_ref()
                .and_then(|it| self.items.get(it).copied());
            if child.inner().1["is_glob"] == true {
                globs.push(target.or(child.lookup(id)).with_context(unresolved)?);
            } else if name != "_" && !shadowed.contains(&name) {
                if let Some(module) = target.filter(|it| it.inner().0 == "module") {
                    self.visit(module, &path, &ancestors, &[])?;
                }
                let definition = definition.with_context(unresolved)?;
                self.paths.entry(definition).or_default().insert(path);
                names.push(name);
            }
        }
        globs
            .into_iter()
            .try_for_each(|glob| self.visit(glob, prefix, &ancestors, &names))
    }

    pub fn shortest_path(&self, definition: &Definition) -> Option<&String> {
        let is_foreign = |path: &str| path.split("::").next() != Some(&definition.path[0]);
        let paths = self.paths.get(definition)?.iter();
        paths.min_by_key(|path| (is_foreign(path), path.len()))
    }
}

/// The elements of a JSON array, or none.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The contents of a JSON string, or nothing.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The variant name and contents of a serialized enum.
pub fn tagged(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|object| object.iter().next()) {
        Some((tag, contents)) => (tag, contents),
        None => (text(value), &Value::Null),
    }
}
