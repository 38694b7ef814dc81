//! Finds the imports between the files of a crate.
//!
//! An import counts for the file that defines the item, so a re-export cannot hide a dependency.

use std::collections::{BTreeMap, BTreeSet};

/// A module's path below the crate root.
pub type Module = Vec<String>;

/// For each module, the paths that it imports, each with its defining module.
pub type Imports = BTreeMap<Module, BTreeSet<(Module, String)>>;

/// Bounds a chain of re-exports, which could be circular.
const REEXPORTS_MAX: usize = 8;

/// Resolves the imports of each module's source text.
pub fn resolve(modules: &BTreeMap<Module, String>) -> Imports {
    let exports = modules
        .iter()
        .map(|(module, text)| (module, reexports(module, text, modules)))
        .collect();
    let resolved = |path: Vec<String>| {
        (
            defining_module(&path, modules, &exports, REEXPORTS_MAX),
            path.join("::"),
        )
    };
    modules
        .iter()
        .map(|(module, text)| {
            (
                module.clone(),
                imports(module, text).into_iter().map(resolved).collect(),
            )
        })
        .collect()
}

/// For each module, the absolute path behind each name that it re-exports.
type Reexports<'m> = BTreeMap<&'m Module, BTreeMap<String, Vec<String>>>;

fn reexports(
    module: &Module,
    text: &str,
    modules: &BTreeMap<Module, String>,
) -> BTreeMap<String, Vec<String>> {
    let mut exports = BTreeMap::new();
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
                exports.insert(name.clone(), absolute.clone());
            }
        }
    }
    exports
}

/// Returns the crate's own paths that a file mentions, in imports or elsewhere.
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

/// Parses a path or a group in braces. Returns the expanded paths and the bytes consumed.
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

/// Finds the module that defines an item, following at most `follow` re-exports.
fn defining_module(
    path: &[String],
    modules: &BTreeMap<Module, String>,
    exports: &Reexports<'_>,
    follow: usize,
) -> Module {
    let depth = (1..=path.len())
        .take_while(|&depth| modules.contains_key(&path[..depth]))
        .last()
        .unwrap_or(0);
    let module = path[..depth].to_vec();
    let further = path
        .get(depth)
        .and_then(|name| exports.get(&module)?.get(name))
        .filter(|_| follow > 0);
    match further {
        Some(further) => defining_module(further, modules, exports, follow - 1),
        None => module,
    }
}
