//! Runs tests in parallel, each in its own process. It never repeats a test.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

use super::compiled::Test;
use super::transcript::{FIGURE, skip_reason};
use crate::suites::{self, ALONE};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The lines of a failed test's output that are shown. Its log has all of them.
const SHOWN_LINES: usize = 150;

/// How to run tests.
pub struct Runner {
    /// The number of tests that run at once.
    pub jobs: usize,
    /// How many of them may be end-to-end tests, each of which runs dozens of busy threads.
    pub clusters: usize,
    /// The time after which a test counts as hung.
    pub timeout: Duration,
    pub variables: Vec<(&'static str, OsString)>,
    /// The directory for each test's output. The logs of passed tests are removed.
    pub logs: PathBuf,
    /// Receives the lines that report each result.
    pub print: fn(&str),
}

/// The end of one test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Skipped { reason: String },
    Failed { log: PathBuf },
}

struct Running<'a> {
    test: &'a Test,
    child: Child,
    began: Instant,
    log: PathBuf,
}

impl Runner {
    /// Runs the tests in order, and prints each result. Tests that need the whole machine run last.
    pub fn run<'a>(&self, tests: &[&'a Test]) -> anyhow::Result<Vec<(&'a Test, Outcome)>> {
        fs::create_dir_all(&self.logs)?;
        let (alone, together): (Vec<&Test>, Vec<&Test>) = tests
            .iter()
            .partition(|test| suites::matches(ALONE, &test.name));
        let mut outcomes = self.run_at_once(self.jobs, together)?;
        outcomes.extend(self.run_at_once(1, alone)?);
        Ok(outcomes)
    }

    fn run_at_once<'a>(
        &self,
        jobs: usize,
        mut waiting: Vec<&'a Test>,
    ) -> anyhow::Result<Vec<(&'a Test, Outcome)>> {
        let mut running: Vec<Running> = Vec::new();
        let mut outcomes = Vec::new();
        loop {
            while running.len() < jobs
                && let Some(at) = next(&waiting, running.iter().map(|it| it.test), self.clusters)
            {
                running.push(self.start(waiting.remove(at))?);
            }
            if running.is_empty() {
                return Ok(outcomes);
            }
            std::thread::sleep(POLL_INTERVAL);
            for mut one in std::mem::take(&mut running) {
                match self.poll(&mut one)? {
                    Some(outcome) => outcomes.push((one.test, outcome)),
                    None => running.push(one),
                }
            }
        }
    }

    fn start<'a>(&self, test: &'a Test) -> anyhow::Result<Running<'a>> {
        let log = self.logs.join(test.name.replace('/', "-") + ".log");
        // A file, because a daemon that outlives its test would keep a pipe open.
        let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let child = Command::new(&test.program)
            .args(["--exact", test.local_name()])
            .args(["--include-ignored", "--nocapture", "--color=never"])
            .current_dir(&test.package)
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {}", test.name))?;
        Ok(Running {
            test,
            child,
            began: Instant::now(),
            log,
        })
    }

    /// Reports a test that has ended, and ends one that hangs.
    fn poll(&self, running: &mut Running) -> anyhow::Result<Option<Outcome>> {
        let took = running.began.elapsed();
        let (succeeded, failure) = match running.child.try_wait()? {
            Some(status) => (status.success(), status.to_string()),
            None if took < self.timeout => return Ok(None),
            None => {
                running.child.kill()?;
                running.child.wait()?;
                (false, "timed out".into())
            }
        };
        let output = String::from_utf8_lossy(&fs::read(&running.log)?).into_owned();
        let outcome = judge(succeeded, &output, &running.log);
        let (name, seconds) = (&running.test.name, took.as_secs_f64());
        let mut lines: Vec<&str> = output.lines().collect();
        let result = match &outcome {
            Outcome::Passed => {
                fs::remove_file(&running.log)?;
                lines.retain(|line| line.contains(FIGURE));
                format!("ok ({seconds:.1} s)")
            }
            Outcome::Skipped { reason } => {
                lines.clear();
                reason.clone()
            }
            Outcome::Failed { .. } => format!("FAILED ({seconds:.1} s, {failure})"),
        };
        (self.print)(&format!("test {name} ... {result}"));
        for line in &lines[lines.len().saturating_sub(SHOWN_LINES)..] {
            (self.print)(&format!("    {line}"));
        }
        Ok(Some(outcome))
    }
}

/// Returns the position of the first waiting test that may start.
fn next<'a>(
    waiting: &[&Test],
    running: impl Iterator<Item = &'a Test>,
    clusters: usize,
) -> Option<usize> {
    let has_room = running.filter(|test| test.is_end_to_end()).count() < clusters;
    waiting
        .iter()
        .position(|test| has_room || !test.is_end_to_end())
}

fn judge(succeeded: bool, output: &str, log: &Path) -> Outcome {
    // A binary also succeeds if it finds no test of that name, or if the test calls `exit(0)`.
    if !succeeded || !output.contains("test result: ok. 1 passed") {
        return Outcome::Failed { log: log.into() };
    }
    match output.lines().find_map(skip_reason) {
        Some(reason) => Outcome::Skipped {
            reason: reason.into(),
        },
        None => Outcome::Passed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Imitates a test binary. `left` and `right` each wait for the other, so they pass only in parallel.
    const BINARY: &str = r#"#!/bin/sh
echo "$2" >>started
case $2 in
  skips) echo "SKIPPED skips: no disk" ;;
  fails) echo "test result: ok. 1 passed"; exit 101 ;;
  missing) echo "test result: ok. 0 passed"; exit ;;
  hangs) exec sleep 1000 ;;
  left) cat pipe ;;
  right) echo hello >pipe ;;
esac
echo "test result: ok. 1 passed"
"#;

    /// Returns the outcomes in the order of the names, and the number of started processes.
    fn run(names: &[&str], timeout: Duration) -> (Vec<Outcome>, usize) {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("binary"), BINARY).unwrap();
        fs::set_permissions(path("binary"), fs::Permissions::from_mode(0o700)).unwrap();
        crate::build::run(Command::new("mkfifo").arg(path("pipe"))).unwrap();
        let tests = Vec::from_iter(names.iter().map(|name| Test {
            name: format!("a/src::{name}"),
            is_ignored: false,
            program: path("binary"),
            package: path(""),
        }));
        let runner = Runner {
            jobs: 2,
            clusters: 1,
            timeout,
            variables: Vec::new(),
            logs: path("logs"),
            print: |_| {},
        };
        let mut outcomes = runner.run(&Vec::from_iter(&tests)).unwrap();
        outcomes.sort_by_key(|(test, _)| names.iter().position(|it| *it == test.local_name()));
        let started = fs::read_to_string(path("started")).unwrap_or_default();
        let outcomes = outcomes.into_iter().map(|(_, outcome)| outcome);
        (outcomes.collect(), started.lines().count())
    }

    #[test]
    fn each_test_runs_once_and_only_a_pass_passes() {
        let names = ["left", "right", "skips", "fails", "missing"];
        let (outcomes, started) = run(&names, Duration::from_secs(180));
        assert_eq!(started, names.len());
        assert_eq!(outcomes[..2], [Outcome::Passed, Outcome::Passed]);
        let reason = "SKIPPED skips: no disk".into();
        assert_eq!(outcomes[2], Outcome::Skipped { reason });
        assert!(matches!(
            outcomes[3..],
            [Outcome::Failed { .. }, Outcome::Failed { .. }]
        ));
    }

    #[test]
    fn a_hung_test_fails() {
        let (outcomes, _) = run(&["hangs"], Duration::ZERO);
        assert!(matches!(outcomes[..], [Outcome::Failed { .. }]));
    }

    #[test]
    fn other_tests_overtake_clusters_beyond_the_limit() {
        let [cluster, unit] = ["tests/tests/cluster::a", "cli/src::b"].map(|name| Test {
            name: name.into(),
            is_ignored: false,
            program: PathBuf::new(),
            package: PathBuf::new(),
        });
        let beside = |running: &Test, waiting: &[&Test]| next(waiting, [running].into_iter(), 1);
        assert_eq!(beside(&unit, &[&cluster, &unit]), Some(0));
        assert_eq!(beside(&cluster, &[&cluster, &unit]), Some(1));
        assert_eq!(beside(&cluster, &[&cluster]), None);
    }
}
