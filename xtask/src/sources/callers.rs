//! Checks that every public function of the model has a production caller. A rule that only tests call suggests that
//! production runs a duplicate.

use super::{Sources, is_test};

/// Decisions without a caller in production, and why each may stay.
const EXCEPTIONS: &[(&str, &str)] = &[
    (
        "decide",
        "all safeguards, for tests and fuzzing; `Memory::look` decides under those of its life, in daemon and simulation",
    ),
    (
        "margin_ms",
        "what chaos holds late freezes against; the monitor compares its own bound with the smallest one as it is compiled",
    ),
    (
        "tolerates_one_loss",
        "`assess` without the quorum, for the simulation and the oracle",
    ),
    (
        "without",
        "leaves a safeguard out: for tests and the simulation's mutants; safeguards.rs holds that no product does",
    ),
];

/// The production code of the model and its dependents. In any other crate, an equal name is a different function.
fn production() -> Sources {
    let users = super::production_crates().filter(|member| {
        let manifest = crate::build::root().join(member).join("Cargo.toml");
        let manifest = std::fs::read_to_string(manifest).unwrap();
        let mut lines = manifest
            .lines()
            .take_while(|it| *it != "[dev-dependencies]");
        lines.any(|line| line.contains("cluster-model"))
    });
    let mut files = super::read(users.map(|member| format!("{member}/src"))).unwrap();
    files.retain(|path, _| !is_test(path) && !path.ends_with("/testing.rs"));
    files.values_mut().for_each(|text| *text = code(text));
    files
}

/// Strips trailing tests, comments and attributes from a source file.
fn code(text: &str) -> String {
    super::without_tests(text)
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Lists the public functions that `code` defines.
fn public_functions(code: &str) -> Vec<String> {
    code.lines()
        .filter_map(|line| {
            let line = line.trim_start();
            let rest = line
                .strip_prefix("pub fn ")
                .or_else(|| line.strip_prefix("pub const fn "))?;
            let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_')?;
            Some(rest[..end].to_owned())
        })
        .collect()
}

/// Whether `code` uses the function outside its definition.
fn calls(code: &str, function: &str) -> bool {
    code.match_indices(function).any(|(at, _)| {
        let part = |c: char| c.is_alphanumeric() || c == '_';
        let before = &code[..at];
        let after = &code[at + function.len()..];
        let whole = !before.ends_with(part) && !after.starts_with(part);
        // Count a call or a path passed as a value, but not an import.
        let used = after.trim_start().starts_with(['(', ')', ','])
            && (before.ends_with('.')
                || before.ends_with("::")
                || after.trim_start().starts_with('('));
        whole && used && !before.trim_end().ends_with("fn")
    })
}

#[test]
fn public_functions_have_production_callers() {
    let production = production();
    let model = production
        .iter()
        .filter(|(path, _)| path.starts_with("cluster-model/"));
    let mut excepted = EXCEPTIONS.to_vec();
    let (mut decisions, mut complaints) = (0, Vec::new());
    for (path, text) in model {
        for function in public_functions(text) {
            decisions += 1;
            let place = excepted.iter().position(|(name, _)| *name == function);
            let called = production.values().any(|code| calls(code, &function));
            match (called, place.map(|place| excepted.remove(place))) {
                (true, None) | (false, Some(_)) => {}
                (true, Some(_)) => complaints.push(format!(
                    "{function} has a caller: take it off the list of exceptions"
                )),
                (false, None) => complaints.push(format!(
                    "{path}: {function} has no caller in production: delete it, or have it called where its twin runs"
                )),
            }
        }
    }
    for (gone, _) in excepted {
        complaints.push(format!(
            "{gone} is gone: take it off the list of exceptions"
        ));
    }
    assert!(decisions > 100, "only {decisions} functions were found");
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn only_real_calls_are_detected() {
    let source = "/// decide(x)\npub fn decide(x: u8) {}\nuse other::{decide};\n#[doc = \"decide(1)\"]\n#[cfg(test)]\nmod tests {\n    decide(2);\n}\n";
    let text = code(source);
    assert_eq!(public_functions(&text), ["decide"]);
    assert!(!calls(&text, "decide"), "{text}");
    for caller in [
        "let y = decide(3);",
        "model::decide(3)",
        "state.decide(3)",
        "map(Model::decide)",
    ] {
        assert!(calls(caller, "decide"), "{caller}");
    }
    for other in ["decided(3)", "undecide(3)", "fn decide(3)", "decide: 3"] {
        assert!(!calls(other, "decide"), "{other}");
    }
}
