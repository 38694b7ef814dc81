//! Checks that `apply` cannot reach a heuristic, so that improving one never changes the replay of a log.
//!
//! Code reaches a function through a path or through a type. So no other module may name a heuristic, under any
//! alias, and a heuristic may implement methods and traits only for its own types.

use std::collections::BTreeSet;

/// The modules that only propose commands. They may use each other.
const HEURISTICS: &[&str] = &[
    "crate::cluster::alert",
    "crate::cluster::divergence",
    "crate::migration::queue",
    "crate::migration::request",
    "crate::operations::control",
    "crate::remote::balance",
    "crate::remote::protocol",
    "crate::replica::protocol",
    "crate::replica::sender",
    "crate::scheduling",
    "crate::storage::paths",
    "crate::storage::space",
    "crate::storage::trash",
];

struct Module {
    path: String,
    /// The source without comments and tests.
    code: String,
}

struct Import {
    path: String,
    name: String,
    is_public: bool,
}

fn is_within(path: &str, module: &str) -> bool {
    (path.strip_prefix(module)).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The identifiers and paths in `code`.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .map(|word| word.trim_matches(':'))
        .filter(|word| !word.is_empty())
}

/// Expands `a::{b, c as d}` to `a::b` and `a::c as d`.
fn expand(tree: &str) -> Vec<String> {
    let (mut prefixes, mut paths) = (Vec::new(), Vec::new());
    for piece in tree.split_inclusive(['{', '}', ',']) {
        let name = piece.trim_end_matches(['{', '}', ',']).trim();
        if piece.ends_with('{') {
            prefixes.push(name);
        } else if !name.is_empty() {
            paths.push((prefixes.concat() + name).replace("::self", ""));
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

impl Module {
    fn new(path: &str, source: &str) -> Module {
        Module {
            path: path.to_owned(),
            code: Vec::from_iter(super::code(source).lines().map(str::trim)).join("\n"),
        }
    }

    fn absolute(&self, path: &str) -> String {
        let mut segments: Vec<&str> = self.path.split("::").collect();
        for segment in path.split("::") {
            match segment {
                "crate" => segments.truncate(1),
                "super" => segments.truncate(segments.len() - 1),
                "self" => {}
                name => segments.push(name),
            }
        }
        segments.join("::")
    }

    /// The imports, and the remaining code.
    fn imports(&self) -> (Vec<Import>, String) {
        let (mut imports, mut rest) = (Vec::new(), String::new());
        let mut lines = self.code.lines();
        while let Some(line) = lines.next() {
            let Some((visibility @ ("" | "pub " | "pub(crate) " | "pub(super) "), tree)) =
                line.split_once("use ")
            else {
                rest.extend([line, "\n"]);
                continue;
            };
            let mut tree = tree.to_owned();
            while !tree.ends_with(';') {
                tree.push_str(lines.next().expect("the end of an import"));
            }
            imports.extend(
                expand(tree.trim_end_matches(';'))
                    .iter()
                    .map(|leaf| Import {
                        path: self.absolute(leaf.split(' ').next().unwrap()),
                        name: leaf.rsplit([' ', ':']).next().unwrap().to_owned(),
                        is_public: !visibility.is_empty(),
                    }),
            );
        }
        (imports, rest)
    }

    /// The absolute paths that the module uses. A re-export alone is not a use.
    fn uses(&self) -> BTreeSet<String> {
        let (imports, rest) = self.imports();
        let named = words(&rest).filter_map(|word| {
            match imports.iter().find(|import| is_within(word, &import.name)) {
                Some(import) => Some(word.replacen(&import.name, &import.path, 1)),
                None => word.contains("::").then(|| self.absolute(word)),
            }
        });
        let imported = imports
            .iter()
            .filter(|import| !import.is_public || import.name == "*");
        named
            .chain(imported.map(|import| import.path.clone()))
            .collect()
    }

    fn types(&self) -> impl Iterator<Item = &str> {
        let pairs = words(&self.code).zip(words(&self.code).skip(1));
        pairs.filter_map(|(keyword, name)| matches!(keyword, "struct" | "enum").then_some(name))
    }

    /// The types that have an `impl` block here.
    fn implemented(&self) -> impl Iterator<Item = &str> {
        self.code.lines().filter_map(|line| {
            let header = line.strip_prefix("impl ");
            let header =
                header.or_else(|| Some(line.strip_prefix("impl<")?.split_once("> ")?.1))?;
            words(header.rsplit(" for ").next()?).next()
        })
    }
}

fn violations(modules: &[Module]) -> Vec<String> {
    let (heuristics, others): (Vec<&Module>, Vec<&Module>) = (modules.iter())
        .partition(|module| HEURISTICS.iter().any(|root| is_within(&module.path, root)));
    let mut aliases = Vec::new();
    for module in &others {
        let public = module
            .imports()
            .0
            .into_iter()
            .filter(|import| import.is_public);
        aliases.extend(public.map(|import| (module.absolute(&import.name), import.path)));
    }
    let mut banned: Vec<String> = HEURISTICS.iter().map(ToString::to_string).collect();
    while let Some(at) =
        (aliases.iter()).position(|(_, target)| banned.iter().any(|root| is_within(target, root)))
    {
        banned.push(aliases.swap_remove(at).0);
    }
    let mut found = Vec::new();
    for module in &others {
        for path in module.uses() {
            let glob = path.strip_suffix("::*");
            let reaches = |root: &String| {
                is_within(&path, root) || glob.is_some_and(|parent| is_within(root, parent))
            };
            if banned.iter().any(reaches) {
                found.push(format!("{} uses {path}", module.path));
            }
        }
    }
    let own: BTreeSet<&str> = heuristics
        .iter()
        .flat_map(|module| module.types())
        .collect();
    for module in &heuristics {
        let foreign = module.implemented().filter(|name| !own.contains(name));
        found.extend(foreign.map(|name| format!("{} adds methods to {name}", module.path)));
    }
    found
}

/// The modules of the model, without its tests.
fn modules() -> Vec<Module> {
    let module = |(file, text): (String, String)| {
        let name = file.rsplit_once("/src/")?.1.strip_suffix(".rs")?;
        let path = match name {
            "lib" => "crate".to_owned(),
            _ => format!("crate::{}", name.replace('/', "::")),
        };
        let is_test = name
            .split('/')
            .any(|part| matches!(part, "tests" | "testing"));
        (!is_test).then(|| Module::new(&path, &text))
    };
    super::model().into_iter().filter_map(module).collect()
}

#[test]
fn apply_cannot_reach_a_heuristic() {
    let found = violations(&modules()).join("\n");
    assert!(
        found.is_empty(),
        "{found}\nMove what `apply` needs to replicated/rules, or list a new planner in HEURISTICS."
    );
}

#[test]
fn paths_aliases_and_methods_are_detected() {
    let apply = "crate::replicated::apply";
    for (path, source) in [
        (
            apply,
            "use crate::{\nids::VmId,\nscheduling::{self as s},\n};",
        ),
        (apply, "super::super::scheduling::drain::next(state);"),
        (apply, "crate::Fleet::new(state);"),
        (apply, "use crate::PlacementError;"),
        (apply, "use crate::*;"),
        (
            apply,
            "use crate::migration;\nmigration::queue::next(state);",
        ),
        (
            "crate::replicated::rules::snapshots",
            "use crate::scheduling::placement::rank;",
        ),
        ("crate::scheduling::drain", "impl ClusterState {"),
        (
            "crate::scheduling::drain",
            "impl<'s> Ord for RuleTerms<'s> {",
        ),
    ] {
        let root = Module::new("crate", include_str!("../../../cluster-model/src/lib.rs"));
        let found = violations(&[root, Module::new(path, source)]);
        assert_eq!(found.len(), 1, "{source}: {found:?}");
    }
}
