//! Reads results from the output of a command that runs tests.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::compiled::Test;

/// Marks a measurement, which is shown even if its test passes.
pub const FIGURE: &str = "figure: ";

/// Returns the message of `host_util::skip!`, if the line has one.
pub fn skip_reason(line: &str) -> Option<&str> {
    line.find("SKIPPED").map(|at| &line[at..])
}

/// The results in the output of Rust's test binaries, of our runner, of pytest and of Playwright.
#[derive(Debug, Default)]
pub struct Transcript {
    passed: BTreeSet<String>,
    /// Includes tests that are not named, or that share a name.
    pub passed_count: usize,
    /// The lines that report a failure or a skip.
    not_passed: Vec<String>,
    /// The current test. Its own output may appear between its name and its result.
    running: Option<String>,
}

impl Transcript {
    /// Runs a command, copies its output to `copy`, and fails if the command does.
    pub fn record(&mut self, mut command: Command, mut copy: impl Write) -> anyhow::Result<()> {
        let (reader, writer) = std::io::pipe().context("cannot create a pipe")?;
        command.stdin(Stdio::null());
        command.stdout(writer.try_clone()?).stderr(writer);
        let program = command.get_program().to_owned();
        let child = command.spawn();
        let mut child = child.with_context(|| format!("cannot start {program:?}"))?;
        // The command holds the pipe's other end.
        drop(command);
        for line in BufReader::new(reader).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            writeln!(copy, "{line}")?;
            self.read_line(&line);
        }
        let status = child.wait()?;
        ensure!(status.success(), "{program:?} failed: {status}");
        Ok(())
    }

    fn read_line(&mut self, line: &str) {
        self.not_passed.extend(skip_reason(line).map(Into::into));
        self.read_summary(line);
        let mut result = line;
        let named = line.strip_prefix("test ");
        if let Some((name, rest)) = named.and_then(|rest| rest.split_once(" ... ")) {
            self.running = Some(name.to_owned());
            result = rest;
        }
        // Our runner appends the duration.
        match result.split(" (").next() {
            Some("ok") => {
                self.passed_count += usize::from(self.running.is_some());
                self.passed.extend(self.running.take());
            }
            Some("FAILED") => self.not_passed.extend(self.running.take()),
            _ => {}
        }
    }

    /// Reads pytest's `= 7 passed, 1 skipped in 2.1s =`, and Playwright's `  7 passed (2.1s)` and `  1 skipped`.
    fn read_summary(&mut self, line: &str) {
        let words: Vec<&str> = line
            .split([' ', ',', '='])
            .filter(|it| !it.is_empty())
            .collect();
        let is_pytest = words.windows(2).any(|pair| {
            let seconds = pair[1].strip_suffix('s').map(str::parse::<f64>);
            pair[0] == "in" && matches!(seconds, Some(Ok(_)))
        });
        let is_playwright = line.starts_with("  ") && !line.starts_with("   ") && words.len() <= 3;
        if line.starts_with("test result:") || !(is_pytest || is_playwright) {
            return;
        }
        for pair in words.windows(2) {
            match (pair[0].parse::<usize>(), pair[1]) {
                (Ok(count), "passed") => self.passed_count += count,
                (Ok(_), "skipped") => self.not_passed.push(line.trim().into()),
                _ => {}
            }
        }
    }

    /// Fails if any test failed or was skipped, or if one of `expected` did not run.
    pub fn judge<'a>(&self, expected: impl IntoIterator<Item = &'a Test>) -> anyhow::Result<()> {
        ensure!(
            self.not_passed.is_empty(),
            "failed or skipped:\n  {}",
            self.not_passed.join("\n  ")
        );
        for test in expected {
            let ran = self.passed.contains(&test.name) || self.passed.contains(test.local_name());
            ensure!(ran, "{} did not run", test.name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of passed tests, if the output is accepted.
    fn judge(output: &str) -> Option<usize> {
        let mut transcript = Transcript::default();
        output.lines().for_each(|line| transcript.read_line(line));
        let expected = Test {
            name: "a/src::it::works".into(),
            is_ignored: false,
            program: "program".into(),
            package: "a".into(),
        };
        let judged = transcript.judge([&expected]);
        judged.ok().map(|()| transcript.passed_count)
    }

    #[test]
    fn passes_of_every_runner_are_counted() {
        for (output, count) in [
            ("test it::works ... ok\ntest other ... ok", 2),
            ("test it::works ... its own words\nmore\nok\nok", 1),
            ("test a/src::it::works ... ok (0.1 s)", 1),
            (
                "test it::works ... ok\ntest result: ok. 1 passed; finished in 0.10s",
                1,
            ),
            (
                "test it::works ... ok\n===== 7 passed in 62.10s (0:01:02) =====",
                8,
            ),
            ("test it::works ... ok\n  7 passed (2.1m)", 8),
            ("test it::works ... ok\nvalidation: 7 passed, 1 skipped", 1),
        ] {
            assert_eq!(judge(output), Some(count), "{output}");
        }
    }

    #[test]
    fn a_failed_skipped_or_missing_test_is_no_pass() {
        for output in [
            "",
            "test other ... ok",
            "test it::works ... ok\ntest other ... FAILED",
            "test it::works ... FAILED\ntest it::works ... ok",
            "test it::works ... SKIPPED it: no disk\nok",
            "test it::works ... ok\n7 passed, 1 skipped in 2.10s",
            "test it::works ... ok\n  1 skipped\n  7 passed (2.1m)",
        ] {
            assert_eq!(judge(output), None, "{output}");
        }
    }
}
