//! The committed table of each long suite's latest result.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;

use anyhow::{Context, bail};

use crate::build;

pub const FILE: &str = "tests/results.md";
const HEADER: &str = "\
# Latest results of the long suites

`.ci/long` writes this table; see [Test tiers](../docs/development/long-runs.md). A `+` marks uncommitted changes.
A command without named tests, such as a chaos run, counts as one test.

| Suite | Result | Commit | Date | Seconds | Tests | Seed |
|---|---|---|---|---|---|---|
";

/// One run of a suite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub has_passed: bool,
    pub commit: String,
    pub date: String,
    pub seconds: u64,
    /// The number of tests that passed.
    pub tests: usize,
    pub seed: u32,
}

/// The latest run of each suite, by the suite's name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Results(pub BTreeMap<String, Run>);

impl Results {
    pub fn read() -> anyhow::Result<Results> {
        let text = fs::read_to_string(build::root().join(FILE));
        Results::parse(&text.context(FILE)?).context(FILE)
    }

    /// Replaces a suite's result in the file.
    pub fn record(suite: &str, run: Run) -> anyhow::Result<()> {
        let mut results = Results::read()?;
        results.0.insert(suite.into(), run);
        fs::write(build::root().join(FILE), results.to_string()).context(FILE)
    }

    fn parse(text: &str) -> anyhow::Result<Results> {
        let mut results = Results::default();
        // The first two rows are the heading and its rule.
        for row in text.lines().filter(|line| line.starts_with('|')).skip(2) {
            let cells: Vec<&str> = row
                .trim()
                .trim_matches('|')
                .split('|')
                .map(str::trim)
                .collect();
            let [
                suite,
                result @ ("passed" | "failed"),
                commit,
                date,
                seconds,
                tests,
                seed,
            ] = cells[..]
            else {
                bail!("invalid row `{row}`");
            };
            let invalid = || format!("invalid number in `{row}`");
            let run = Run {
                has_passed: result == "passed",
                commit: commit.into(),
                date: date.into(),
                seconds: seconds.parse().with_context(invalid)?,
                tests: tests.parse().with_context(invalid)?,
                seed: seed.parse().with_context(invalid)?,
            };
            results.0.insert(suite.into(), run);
        }
        Ok(results)
    }
}

impl Run {
    pub fn result(&self) -> &'static str {
        if self.has_passed { "passed" } else { "failed" }
    }
}

impl fmt::Display for Results {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(HEADER)?;
        for (suite, run) in &self.0 {
            let Run {
                commit,
                date,
                seconds,
                tests,
                seed,
                ..
            } = run;
            let result = run.result();
            writeln!(
                out,
                "| {suite} | {result} | {commit} | {date} | {seconds} | {tests} | {seed} |"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_read_as_it_was_written() {
        let text = format!(
            "{HEADER}| qemu | failed | 0123abcde+ | 2026-12-01 | 9 | 3 | 7 |\n\
             | web | passed | 0123abcde | 2026-12-02 | 600 | 80 | 8 |\n"
        );
        let results = Results::parse(&text).unwrap();
        assert!(results.0["web"].has_passed && !results.0["qemu"].has_passed);
        assert_eq!(results.to_string(), text);
        assert_eq!(
            Results::parse(&text.replace('\n', "\r\n")).unwrap(),
            results
        );
        for (right, wrong) in [("passed", "skipped"), ("600", "ten"), ("| 80 ", "")] {
            assert!(
                Results::parse(&text.replace(right, wrong)).is_err(),
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_committed_table_names_only_current_suites() {
        for name in Results::read().unwrap().0.keys() {
            assert!(crate::suites::named(name).is_ok(), "{name}");
        }
    }
}
