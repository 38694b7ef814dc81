//! Assembles the program that uses a release's API, and verifies it against that release.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

use super::checks::{self, Check, FUNCTION};
use super::libraries::Libraries;
use super::program::{CHECKS_HEADING, Program};
use super::rustdoc::{self, Definition, Exports};

/// Names that the checks themselves define or use. Only the standard library's may be imported.
const RESERVED: [&str; 8] = [
    "Box",
    "Exactly",
    "Future",
    "Implementor",
    "Owner",
    "Send",
    "Sized",
    "This",
];

/// Returns the program's source code. Fails if an item has no check that compiles.
pub fn program(libraries: &Libraries) -> anyhow::Result<String> {
    let crates = rustdoc::describe(libraries)?;
    let exports = Exports::of(&crates)?;

    // The first pass only finds the types and traits that need a name.
    let used = RefCell::new(BTreeSet::new());
    checks::generate(&crates, &exports, &|definition| {
        used.borrow_mut().insert(definition.clone());
        Some(String::new())
    });
    let mut names = public_paths(used.into_inner(), &exports, libraries)?;
    let imports = import(&mut names);
    let checks = checks::generate(&crates, &exports, &|it| names.get(it).cloned());

    let head = format!(
        "{}{imports}\n{CHECKS_HEADING}\n",
        include_str!("preamble.txt")
    );
    let (program, failures) = select(&head, &checks, libraries)?;
    ensure!(
        failures.is_empty(),
        "cannot generate these checks:\n{}",
        failures.join("\n")
    );
    let paths: usize = exports.paths.values().map(BTreeSet::len).sum();
    println!("recorded {paths} paths in {} checks", checks.len());
    Ok(program.lines.join("\n") + "\n")
}

/// Appends the first form of each check that compiles, or an empty line. Also returns the errors of the empty lines.
fn select(
    head: &str,
    checks: &[Check],
    libraries: &Libraries,
) -> anyhow::Result<(Program, Vec<String>)> {
    let mut program = Program::parse(head);
    let mut remaining = BTreeMap::new();
    for check in checks {
        let index = program.lines.len();
        let mut forms = check
            .iter()
            .map(move |it| it.replace(FUNCTION, &format!("f{index}")));
        program.lines.push(forms.next().unwrap_or_default());
        remaining.insert(index, forms);
    }
    let mut failures = Vec::new();
    program.repair(libraries, |index, line, error| {
        remaining
            .get_mut(&index)
            .and_then(Iterator::next)
            .unwrap_or_else(|| {
                failures.push(format!("{}\n    {line}", error.message));
                String::new()
            })
    })?;
    Ok((program, failures))
}

/// Finds an importable path for each definition that has one.
fn public_paths(
    used: BTreeSet<Definition>,
    exports: &Exports,
    libraries: &Libraries,
) -> anyhow::Result<BTreeMap<Definition, String>> {
    let candidates = used.iter().map(|definition| {
        let is_ours = libraries
            .products
            .iter()
            .any(|it| it.name == definition.path[0]);
        let paths = if is_ours {
            Vec::from_iter(exports.shortest_path(definition).cloned())
        } else {
            likely_paths(definition)
        };
        paths
            .iter()
            .map(|path| format!("use ::{path} as _;"))
            .collect()
    });
    let (program, _) = select("", &Vec::from_iter(candidates), libraries)?;
    let found = used
        .into_iter()
        .zip(program.lines)
        .filter_map(|(definition, line)| {
            Some((
                definition,
                line.strip_prefix("use ::")?
                    .strip_suffix(" as _;")?
                    .to_owned(),
            ))
        });
    Ok(found.collect())
}

/// rustdoc reports only where a dependency defines an item. If that module is private, a parent usually exports its
/// contents.
fn likely_paths(definition: &Definition) -> Vec<String> {
    let mut modules = Vec::from_iter(definition.path.iter().map(String::as_str));
    modules[0] = match modules[0] {
        "core" | "alloc" => "std",
        "serde_core" => "serde",
        "clap_builder" => "clap",
        other => other,
    };
    let name = modules.pop().unwrap_or_default();
    let parents = (1..=modules.len())
        .rev()
        .map(|depth| modules[..depth].to_vec());
    let shortcuts = (2..modules.len()).map(|start| [&modules[..1], &modules[start..]].concat());
    parents
        .chain(shortcuts)
        .map(|it| format!("{}::{name}", it.join("::")))
        .collect()
}

/// Shortens the unambiguous names, and returns their `use` declarations.
fn import(names: &mut BTreeMap<Definition, String>) -> String {
    let mut by_name: BTreeMap<String, Vec<&mut String>> = BTreeMap::new();
    for path in names.values_mut() {
        let name = path.rsplit("::").next().unwrap_or_default().to_owned();
        by_name.entry(name).or_default().push(path);
    }
    let mut imports = BTreeSet::new();
    for (name, mut paths) in by_name {
        if name == "Result" {
            paths.retain(|path| *path == "std::result::Result");
        } else if paths.len() > 1 || RESERVED.contains(&name.as_str()) {
            paths.retain(|path| path.starts_with("std::"));
        }
        if let [path] = &mut paths[..] {
            imports.insert(format!("use {path};\n"));
            **path = name;
        }
    }
    imports.into_iter().collect()
}
