//! Selects the tests of each suite from one table, and checks that the table loses no test.

mod table;

use anyhow::{Context, ensure};

pub use self::table::{ALONE, QUICK, SUITES};
use self::table::{CLUSTER, KVM_EXTRA, NEED_KVM, NOT_TESTS};
use crate::test::compiled::Test;

/// When a suite runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// In `cargo xtask test`, and so in CI. Omits ignored tests.
    Quick,
    /// In CI, after the quick tier. Omits ignored tests, and those of the quick tier.
    Cluster,
    /// In `.ci/long due`, whenever the code that it covers has changed.
    Required,
    /// On request.
    Optional,
}

/// Paths that select tests; see [`matches`].
pub type Patterns = &'static [&'static str];

/// A named set of tests and xtask commands.
#[derive(Clone, Copy, Debug)]
pub struct Suite {
    pub name: &'static str,
    pub tier: Tier,
    pub description: &'static str,
    /// The tests that `cargo xtask test --suite NAME` runs.
    pub tests: Patterns,
    /// Whether to omit the tests that CI runs, because the long tier does not enlarge them.
    pub omits_ci: bool,
    /// The xtask command lines that `.ci/long` runs first. `{seed}` stands for a new number in each run.
    pub tasks: &'static [&'static str],
    /// The tests that those commands run. The suite fails unless their output shows that each has passed.
    pub task_tests: Patterns,
    /// Git pathspecs of the code whose change makes a required suite due.
    pub covers: &'static [&'static [&'static str]],
}

impl Suite {
    pub fn is_long(&self) -> bool {
        matches!(self.tier, Tier::Required | Tier::Optional)
    }

    /// Whether `cargo xtask test --suite` runs the test.
    pub fn selects(&self, test: &Test) -> bool {
        let is_omitted = self.omits_ci && (QUICK.selects(test) || CLUSTER.selects(test));
        self.may_run(test) && matches(self.tests, &test.name) && !is_omitted
    }

    /// Whether one of the suite's tasks runs the test.
    pub fn tasks_run(&self, test: &Test) -> bool {
        self.may_run(test) && matches(self.task_tests, &test.name)
    }

    /// The xtask command line that runs the suite's tests, if it has any.
    pub fn test_task(&self, has_kvm: bool) -> Option<String> {
        if [NEED_KVM, KVM_EXTRA].contains(&self.tests) && !has_kvm {
            return Some(format!("emulated {}", self.name));
        }
        (!self.tests.is_empty()).then(|| format!("test --suite {}", self.name))
    }

    fn may_run(&self, test: &Test) -> bool {
        match self.tier {
            Tier::Quick => !test.is_ignored,
            Tier::Cluster => !test.is_ignored && !QUICK.selects(test),
            Tier::Required | Tier::Optional => !matches(NOT_TESTS, &test.name),
        }
    }
}

/// Finds a suite by its name.
pub fn named(name: &str) -> anyhow::Result<&'static Suite> {
    let suite = SUITES.iter().find(|suite| suite.name == name);
    suite.with_context(|| format!("unknown suite {name}; `.ci/long` lists them"))
}

/// Whether the longest pattern that contains the test has no leading `!`. A pattern is `*`, or the beginning of a test's
/// name up to a `/` or `::`.
pub fn matches(patterns: Patterns, name: &str) -> bool {
    let containing = patterns.iter().filter(|pattern| contains(pattern, name));
    let longest = containing.max_by_key(|pattern| pattern.trim_start_matches('!').len());
    longest.is_some_and(|pattern| !pattern.starts_with('!'))
}

fn contains(pattern: &str, name: &str) -> bool {
    let rest = name.strip_prefix(pattern.trim_start_matches('!'));
    pattern == "*" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ':']))
}

/// Compares the table with the compiled tests.
pub fn check(tests: &[Test]) -> anyhow::Result<()> {
    let mut problems = problems(SUITES, tests);
    for pattern in ALONE.iter().chain(NOT_TESTS) {
        if !tests.iter().any(|test| contains(pattern, &test.name)) {
            problems.push(format!("`{pattern}` selects no test"));
        }
    }
    ensure!(
        problems.is_empty(),
        "xtask/src/suites/table.rs does not match the compiled tests:\n  {}",
        problems.join("\n  ")
    );
    Ok(())
}

fn problems(suites: &[Suite], tests: &[Test]) -> Vec<String> {
    let mut problems = Vec::new();
    for suite in suites {
        for pattern in suite.tests.iter().chain(suite.task_tests) {
            let is_runnable = |test: &Test| suite.may_run(test) && contains(pattern, &test.name);
            if !tests.iter().any(is_runnable) {
                problems.push(format!("`{pattern}` selects no test for {}", suite.name));
            }
        }
    }
    for test in tests.iter().filter(|it| !matches(NOT_TESTS, &it.name)) {
        let mut running = suites
            .iter()
            .filter(|suite| suite.selects(test) || suite.tasks_run(test))
            .peekable();
        if running.peek().is_none() {
            problems.push(format!("{} is in no suite", test.name));
        } else if running.all(|suite| suite.tier == Tier::Optional) && !is_optional(test) {
            problems.push(format!(
                "{} is neither in CI nor in a required suite",
                test.name
            ));
        }
    }
    problems
}

fn is_optional(test: &Test) -> bool {
    let lists = [table::OPTIONAL_TESTS, KVM_EXTRA];
    test.is_ignored && lists.iter().any(|list| matches(list, &test.name))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn test(name: &str, is_ignored: bool) -> Test {
        Test {
            name: name.into(),
            is_ignored,
            program: "program".into(),
            package: "package".into(),
        }
    }

    fn suite(tier: Tier, tests: Patterns) -> Suite {
        Suite {
            name: "sample",
            tier,
            tests,
            ..QUICK
        }
    }

    #[test]
    fn the_longest_pattern_decides() {
        let patterns = &["*", "!a/tests", "a/tests/field::storage"];
        for (name, expected) in [
            ("a/src::one", true),
            ("a/tests/field::one", false),
            ("a/tests/field::storage::one", true),
            ("a/tests/field::storage_moves::one", false),
        ] {
            assert_eq!(matches(patterns, name), expected, "{name}");
        }
        assert!(!matches(&[], "a/src::one"));
    }

    #[test]
    fn an_empty_selection_is_a_problem() {
        let tests = [test("a::one", false), test("a::slow", true)];
        let long = suite(Tier::Required, &["a"]);
        assert!(problems(&[suite(Tier::Quick, &["a"]), long], &tests).is_empty());
        // The quick tier would not run the ignored test that it names.
        for patterns in [&["a", "b"], &["a", "!b"], &["a", "a::slow"]] {
            let found = problems(&[suite(Tier::Quick, patterns), long], &tests);
            assert_eq!(found.len(), 1, "{patterns:?}");
            assert!(found[0].contains("selects no test"), "{found:?}");
        }
    }

    #[test]
    fn a_test_leaves_ci_only_for_a_required_suite() {
        for is_ignored in [false, true] {
            let tests = [test("a::one", false), test("b::slow", is_ignored)];
            let quick = suite(Tier::Quick, &["a"]);
            assert_eq!(problems(&[quick], &tests), ["b::slow is in no suite"]);
            assert_eq!(
                problems(&[quick, suite(Tier::Optional, &["b"])], &tests),
                ["b::slow is neither in CI nor in a required suite"]
            );
            assert!(problems(&[quick, suite(Tier::Required, &["b"])], &tests).is_empty());
        }
    }

    #[test]
    fn field_runs_only_what_ci_omits() {
        let field = named("field").unwrap();
        assert!(!field.selects(&test("tests/tests/field::storage::one", false)));
        assert!(field.selects(&test("tests/tests/field::storage::one", true)));
        assert!(field.selects(&test("tests/tests/field::trash::one", false)));
    }

    #[test]
    fn suites_have_unique_names_and_valid_tasks() {
        for (at, suite) in SUITES.iter().enumerate() {
            assert!(SUITES[..at].iter().all(|other| other.name != suite.name));
            assert!(suite.tests.len() + suite.tasks.len() > 0, "{}", suite.name);
            for task in suite.tasks {
                let task = format!("xtask {}", task.replace("{seed}", "1"));
                let parsed = crate::Args::command().try_get_matches_from(task.split(' '));
                assert!(parsed.is_ok(), "{task}: {parsed:?}");
            }
        }
    }

    #[test]
    fn required_suites_run_without_kvm() {
        for suite in SUITES.iter().filter(|suite| suite.tier == Tier::Required) {
            let needs_kvm = NEED_KVM
                .iter()
                .chain(KVM_EXTRA)
                .any(|name| matches(suite.tests, name));
            let is_emulated = suite.test_task(false) != suite.test_task(true);
            assert_eq!(needs_kvm, is_emulated, "{}", suite.name);
        }
    }

    #[test]
    fn required_suites_cover_existing_paths() {
        for suite in SUITES.iter().filter(|suite| suite.tier == Tier::Required) {
            assert!(!suite.covers.is_empty(), "{}", suite.name);
            let paths = suite.covers.concat();
            for path in paths.iter().map(|path| path.trim_start_matches(":!")) {
                assert!(crate::build::root().join(path).exists(), "{path}");
            }
        }
    }
}
