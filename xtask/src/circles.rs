//! Finds circles between the files of one crate: two files that import from each other, straight or through others.
//!
//! An import counts for the file in which the imported item stands: a re-export is followed. What a file and the modules
//! in its own folder take from each other is no circle, they are one module in parts. The circles that there are and may be
//! stand in [`ACCEPTED`], each with its reason; the list can only shrink.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::bail;

use crate::edges;

/// A module by its path below the crate's root.
type Module = Vec<String>;

const CRATES: [&str; 14] = [
    "cli/src",
    "cluster-model/src",
    "clusterd/raft/src",
    "clusterd/src",
    "migration-core/src",
    "monitor-core/src",
    "proto/src",
    "proto/user-text/src",
    "storage-broker/backup/src",
    "storage-broker/disk/src",
    "storage-broker/nbd/src",
    "storage-broker/nfs-server/src",
    "storage-broker/src",
    "vmm/src",
];

/// The files of each circle that may be, and why.
const ACCEPTED: &[(&str, &[&str], &str)] = &[
    (
        "cluster-model/src",
        &["ownership/lease/table", "ownership/lease/term"],
        "one rule of leases in two files",
    ),
    (
        "clusterd/raft/src",
        &["crash/disk", "crash/files", "crash/table"],
        "one simulated disk in three files, for tests",
    ),
    (
        "clusterd/raft/src",
        &["handle", "proposer", "reads", "status"],
        "one type, RaftHandle, over four files",
    ),
    (
        "storage-broker/nfs-server/src",
        &["export", "files"],
        "an export is its files and what is done to them",
    ),
    (
        "storage-broker/nfs-server/src",
        &["listing", "procedures/arguments"],
        "a listing's arguments are parsed with the other procedures'",
    ),
];

/// Fails where there is a circle that is not accepted, or an accepted one is none any more.
pub fn run() -> anyhow::Result<()> {
    let mut wrong = Vec::new();
    for folder in CRATES {
        let mut sources = Vec::new();
        edges::read(Path::new(folder), &mut sources)?;
        let found: BTreeSet<Vec<String>> = circles(&modules(folder, sources)).into_iter().collect();
        let accepted: BTreeSet<Vec<String>> = ACCEPTED
            .iter()
            .filter(|(of, ..)| *of == folder)
            .map(|(_, files, _)| files.iter().map(|&file| file.to_owned()).collect())
            .collect();
        wrong.extend(found.difference(&accepted).map(|circle| {
            format!(
                "{folder}: {} import from each other in a circle: move what they share to a file of its own",
                circle.join(", ")
            )
        }));
        wrong.extend(accepted.difference(&found).map(|circle| {
            format!(
                "{folder}: {} are no circle (in these files alone) any more: correct ACCEPTED in xtask/src/circles.rs",
                circle.join(", ")
            )
        }));
    }
    if wrong.is_empty() {
        println!("circles: {} accepted ones between files", ACCEPTED.len());
        return Ok(());
    }
    bail!("{}", wrong.join("\n"))
}

fn modules(folder: &str, sources: Vec<(String, String)>) -> BTreeMap<Module, String> {
    let named = sources.into_iter().filter_map(|(path, text)| {
        let file = path
            .strip_prefix(folder)?
            .strip_prefix('/')?
            .strip_suffix(".rs")?
            .to_owned();
        match file.as_str() {
            "main" => None,
            "lib" => Some((Module::new(), text)),
            _ => Some((file.split('/').map(str::to_owned).collect(), text)),
        }
    });
    named.collect()
}

/// Every circle, its files in order.
fn circles(modules: &BTreeMap<Module, String>) -> Vec<Vec<String>> {
    let passed_on = modules
        .iter()
        .map(|(module, text)| (module, reexports(module, text, modules)))
        .collect();
    let arrows: BTreeMap<&Module, BTreeSet<Module>> = modules
        .iter()
        .map(|(module, text)| {
            let to = imports(module, text)
                .into_iter()
                .map(|path| stands_in(&path, modules, &passed_on, FOLLOWED_MAX))
                .filter(|to| !to.starts_with(module) && !module.starts_with(to));
            (module, to.collect())
        })
        .collect();
    let reach: BTreeMap<&Module, BTreeSet<&Module>> = arrows
        .keys()
        .map(|&from| (from, reached(from, &arrows)))
        .collect();
    let mut circles = BTreeSet::new();
    for (from, there) in &reach {
        let circle: Vec<String> = there
            .iter()
            .filter(|to| reach[*to].contains(from))
            .map(|module| module.join("/"))
            .collect();
        if circle.len() > 1 {
            circles.insert(circle);
        }
    }
    circles.into_iter().collect()
}

/// Re-exports of re-exports that are followed; more are no honest chain.
const FOLLOWED_MAX: usize = 8;

fn reached<'m>(
    from: &'m Module,
    arrows: &'m BTreeMap<&'m Module, BTreeSet<Module>>,
) -> BTreeSet<&'m Module> {
    let mut there = BTreeSet::new();
    let mut next: Vec<&Module> = vec![from];
    while let Some(module) = next.pop() {
        for to in &arrows[module] {
            if there.insert(to) {
                next.push(to);
            }
        }
    }
    there
}

/// What `module` passes on under its own name, by that name: the whole path from the crate's root.
type PassedOn<'m> = BTreeMap<&'m Module, BTreeMap<String, Vec<String>>>;

fn reexports(
    module: &Module,
    text: &str,
    modules: &BTreeMap<Module, String>,
) -> BTreeMap<String, Vec<String>> {
    let mut passed_on = BTreeMap::new();
    for (at, _) in text.match_indices("use ") {
        let line = text[..at].rsplit('\n').next().unwrap_or_default().trim();
        if !line.starts_with("pub") {
            continue;
        }
        for mut path in paths(&text[at + "use ".len()..]).0 {
            let absolute = match path.first().map(String::as_str) {
                Some("crate") => path.split_off(1),
                Some("self") => [module.clone(), path.split_off(1)].concat(),
                Some(child)
                    if modules.contains_key(&[module.clone(), vec![child.to_owned()]].concat()) =>
                {
                    [module.clone(), path].concat()
                }
                _ => continue,
            };
            if let Some(name) = absolute.last() {
                passed_on.insert(name.clone(), absolute.clone());
            }
        }
    }
    passed_on
}

/// The paths from the crate's root that a file names, in imports or anywhere else.
fn imports(module: &Module, text: &str) -> Vec<Vec<String>> {
    let mut imports = Vec::new();
    for (at, _) in text.match_indices("crate::") {
        if !text[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':') {
            imports.extend(paths(&text[at + "crate::".len()..]).0);
        }
    }
    for (at, _) in text.match_indices("super::") {
        if text[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':') {
            continue;
        }
        let mut rest = &text[at..];
        let mut above = module.as_slice();
        while let Some(after) = rest.strip_prefix("super::") {
            rest = after;
            above = &above[..above.len().saturating_sub(1)];
        }
        imports.extend(
            paths(rest)
                .0
                .into_iter()
                .map(|path| [above, &path].concat()),
        );
    }
    imports
}

/// The paths that begin here, a group in braces taken apart, and how many bytes they take.
fn paths(text: &str) -> (Vec<Vec<String>>, usize) {
    if text.starts_with('{') {
        let mut at = 1;
        let mut all = Vec::new();
        while let Some(next) = text[at..].chars().next() {
            if next == '}' {
                return (all, at + 1);
            }
            let (inner, length) = paths(&text[at..]);
            all.extend(inner.into_iter().filter(|path| !path.is_empty()));
            at += length.max(next.len_utf8());
        }
        return (all, at);
    }
    let length = text
        .find(|c: char| !c.is_alphanumeric() && c != '_')
        .unwrap_or(text.len());
    if length == 0 {
        return (vec![Vec::new()], 0);
    }
    let segment = text[..length].to_owned();
    let Some(rest) = text[length..].strip_prefix("::") else {
        return (vec![vec![segment]], length);
    };
    let (inner, more) = paths(rest);
    let all = inner
        .into_iter()
        .map(|path| [vec![segment.clone()], path].concat());
    (all.collect(), length + "::".len() + more)
}

/// The module in which the item at the end of a path stands.
fn stands_in(
    path: &[String],
    modules: &BTreeMap<Module, String>,
    passed_on: &PassedOn<'_>,
    follow: usize,
) -> Module {
    let depth = (1..=path.len())
        .take_while(|&depth| modules.contains_key(&path[..depth]))
        .last()
        .unwrap_or(0);
    let module = path[..depth].to_vec();
    let further = path
        .get(depth)
        .and_then(|name| passed_on.get(&module)?.get(name))
        .filter(|_| follow > 0);
    match further {
        Some(further) => stands_in(further, modules, passed_on, follow - 1),
        None => module,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<Vec<String>> {
        let sources = files
            .iter()
            .map(|(file, text)| (format!("x/src/{file}.rs"), (*text).to_owned()));
        circles(&modules("x/src", sources.collect()))
    }

    #[test]
    fn files_that_import_from_each_other_are_a_circle_also_through_others() {
        let straight = [
            ("lib", ""),
            ("a", "use crate::b::B;"),
            ("b", "fn f(a: crate::a::A) {}"),
        ];
        assert_eq!(found(&straight), [["a", "b"]]);
        let round = [
            ("a", "use crate::{\n    b::{B, C},\n};"),
            ("b", "use super::c;"),
            ("c", "use crate::a::A;"),
            ("d", "use crate::a::A;"),
        ];
        assert_eq!(found(&round), [["a", "b", "c"]]);
        assert!(found(&[("a", "use crate::b::B;"), ("b", "use other::crate_a::A;")]).is_empty());
    }

    #[test]
    fn an_import_counts_for_the_file_that_a_re_export_leads_to() {
        let through = [
            ("lib", "pub use a::A;"),
            ("a", "mod inner;\npub use inner::{Inner as I, Other};"),
            ("a/inner", "use crate::b::B;"),
            ("b", "use crate::a::Other;"),
            ("c", "use crate::A;"),
        ];
        assert_eq!(found(&through), [["a/inner", "b"]]);
    }

    #[test]
    fn a_module_and_its_own_parts_are_no_circle() {
        let parts = [
            ("a", "mod part;\nuse part::P;"),
            ("a/part", "use super::A;\nuse crate::a::B;"),
        ];
        assert!(found(&parts).is_empty());
    }
}
