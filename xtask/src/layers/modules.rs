//! Checks the order of modules within a crate.
//!
//! Each `lib.rs` lists its modules in a `| Module |` table, lowest layer first. Production code may import only from
//! earlier rows. Any other module can order its submodules with such a table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::imports::{self, Module};
use crate::sources;

/// Returns the violations in a source directory, which is relative to the workspace.
pub fn check(directory: &Path) -> anyhow::Result<Vec<String>> {
    let mut files = sources::read([directory])?;
    files.retain(|path, _| !sources::is_test(path));
    let (mut code, mut orders) = (BTreeMap::new(), BTreeMap::new());
    for (path, text) in files {
        let file = Path::new(&path).strip_prefix(directory)?.with_extension("");
        let module = module_of(&file.to_string_lossy());
        let order = listed(&text);
        if module.is_empty() || !order.is_empty() {
            orders.insert(module.clone(), order);
        }
        code.insert(module, sources::code(&text));
    }
    let violations = violations(&code, &orders).into_iter();
    Ok(violations
        .map(|text| format!("{}/{text}", directory.display()))
        .collect())
}

fn module_of(file: &str) -> Module {
    match file {
        "lib" => Module::new(),
        _ => file.split('/').map(str::to_owned).collect(),
    }
}

fn file_of(module: &Module) -> String {
    if module.is_empty() {
        "lib.rs".to_owned()
    } else {
        format!("{}.rs", module.join("/"))
    }
}

/// Reads the names in the first column of a module table.
fn listed(source: &str) -> Vec<String> {
    source
        .lines()
        .skip_while(|line| !line.starts_with("//! | Module |"))
        .map_while(|line| line.strip_prefix("//! |")?.split('|').next())
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .map(str::to_owned)
        .collect()
}

/// Reads the `mod NAME;` declarations, except for tests.
fn declared(code: &str) -> BTreeSet<&str> {
    let previous_lines = std::iter::once("").chain(code.lines());
    code.lines()
        .zip(previous_lines)
        .filter(|(_, previous)| *previous != "#[cfg(test)]")
        .filter_map(|(line, _)| Some(line.strip_suffix(';')?.split_once("mod ")?.1))
        .collect()
}

fn violations(
    code: &BTreeMap<Module, String>,
    orders: &BTreeMap<Module, Vec<String>>,
) -> Vec<String> {
    let imports = imports::resolve(code);
    let mut found = Vec::new();
    for (parent, order) in orders {
        let listed = order.iter().map(String::as_str).collect();
        for name in declared(&code[parent]).symmetric_difference(&listed) {
            found.push(format!(
                "{}: `{name}` must be both declared and listed in the module table",
                file_of(parent)
            ));
        }
        let row = |module: &Module| {
            let child = module.strip_prefix(parent.as_slice())?.first()?;
            order.iter().position(|name| name == child)
        };
        for (module, targets) in &imports {
            let Some(own_row) = row(module) else { continue };
            for (target, path) in targets {
                let file = file_of(module);
                if let Some(later) = row(target).filter(|row| *row > own_row) {
                    found.push(format!(
                        "{file}: upward import of `{path}`: {} lists `{}` after `{}`",
                        file_of(parent),
                        order[later],
                        order[own_row],
                    ));
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str = "//! | Module | Purpose |\n//! |---|---|\n//! | [`low`] | `x` |\n//! | `high` | y |\n\
        pub mod low;\nmod high;\n#[cfg(test)]\nmod testing;\npub use high::High;";

    fn check(changed: (&str, &str)) -> Vec<String> {
        let files = [
            ("lib", LIB),
            ("low", ""),
            ("high", "use crate::low::Low;"),
            changed,
        ];
        let code = BTreeMap::from(files.map(|(file, text)| (module_of(file), text.to_owned())));
        violations(&code, &BTreeMap::from([(Module::new(), listed(LIB))]))
    }

    #[test]
    fn downward_imports_and_tests_pass() {
        assert_eq!(check(("testing", "use crate::high::High;")), [""; 0]);
    }

    #[test]
    fn every_form_of_upward_import_fails() {
        for import in [
            ("low", "use crate::{\n    high::{High},\n};"),
            ("low", "fn f(_: super::high::High) {}"),
            ("low", "use crate::High;"),
            ("low/part", "use super::super::high;"),
        ] {
            assert_eq!(check(import).len(), 1, "{import:?}");
        }
    }

    #[test]
    fn unlisted_module_fails() {
        let found = check(("lib", &format!("{LIB}\nmod new;")));
        assert!(found[0].contains("`new`"), "{found:?}");
    }
}
