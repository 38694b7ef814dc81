//! Decides from nextest's output whether failed tests may run once more.
//!
//! Test clusters have leases of a few seconds, so a stalled host makes them lose nodes. That is the only excuse for a
//! failure. The harness (`tests/src/cluster/report.rs`) prints [`LEASE_LOSS`] if a node lost its lease before the test
//! injected any fault, and [`WRONG_DATA`] if a data check failed.
//!
//! The decision fails closed: a timeout, a signal, or output that does not match nextest's summary allows no retry.

use std::collections::BTreeSet;

const LEASE_LOSS: &str = "unprovoked lease loss: ";
const WRONG_DATA: &str = "wrong data";
/// The first words of the lines that report a finished test.
const STATUSES: [&str; 7] = [
    "PASS", "LEAK", "FAIL", "TIMEOUT", "SIGABRT", "SIGSEGV", "SIGKILL",
];

/// A binary ID and a test name.
pub type TestId = (String, String);

/// A line such as `PASS [ 1.2s] (3/9) tests::cluster smp::a_test`.
pub struct StatusLine<'a> {
    status: &'a str,
    pub seconds: f64,
    pub test: TestId,
}

impl StatusLine<'_> {
    pub fn parse(line: &str) -> Option<StatusLine<'_>> {
        let (status, rest) = line.split_once('[')?;
        let status = status.split_whitespace().next()?;
        let (seconds, rest) = rest.split_once("s]")?;
        let mut words = rest.split_whitespace().rev();
        let (name, binary) = (words.next()?, words.next()?);
        STATUSES.contains(&status).then_some(StatusLine {
            status,
            seconds: seconds.trim().parse().ok()?,
            test: (binary.into(), name.into()),
        })
    }
}

/// The results of one nextest run.
#[derive(Debug, Default)]
pub struct Results {
    /// The test whose output follows.
    current: Option<TestId>,
    passed: BTreeSet<TestId>,
    failed: BTreeSet<TestId>,
    lost_a_lease: BTreeSet<TestId>,
    saw_wrong_data: BTreeSet<TestId>,
    /// The number of tests that did not pass, according to the summary of a complete run.
    failure_count: Option<usize>,
}

impl Results {
    pub fn read_line(&mut self, line: &str) {
        let line = line.trim_start();
        if let Some(StatusLine { status, test, .. }) = StatusLine::parse(line) {
            self.current = Some(test.clone());
            if matches!(status, "PASS" | "LEAK") {
                self.passed.insert(test);
            } else if status == "FAIL" {
                self.failed.insert(test);
            }
        } else if line.contains(WRONG_DATA) {
            self.saw_wrong_data.extend(self.current.clone());
        } else if line.starts_with(LEASE_LOSS) {
            self.lost_a_lease.extend(self.current.clone());
        } else if line.starts_with("Summary [") {
            self.failure_count = failure_count(line);
        }
    }

    /// Returns the failed tests if all of them may be repeated.
    pub fn retryable(&self) -> Option<&BTreeSet<TestId>> {
        let is_allowed = !self.failed.is_empty()
            && self.failure_count == Some(self.failed.len())
            && self.failed.is_subset(&self.lost_a_lease)
            && self.failed.is_disjoint(&self.saw_wrong_data);
        is_allowed.then_some(&self.failed)
    }

    pub fn all_passed(&self, tests: &BTreeSet<TestId>) -> bool {
        tests.is_subset(&self.passed)
    }
}

/// Parses `Summary [ 1.0s] 9 tests run: 8 passed, 1 failed`. A cancelled run reports `5/9 tests`, which gives `None`.
fn failure_count(summary: &str) -> Option<usize> {
    let number_after = |mark: &str| {
        let (_, rest) = summary.split_once(mark)?;
        rest.split_whitespace().next()?.parse::<usize>().ok()
    };
    number_after("]")?.checked_sub(number_after("run:")?)
}

/// Returns a nextest filter that selects exactly these tests.
pub fn filter(tests: &BTreeSet<TestId>) -> String {
    let exact = |(binary, name): &TestId| format!("(binary_id(={binary}) & test(={name}))");
    tests.iter().map(exact).collect::<Vec<_>>().join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAIL: &str = "        FAIL [   3.000s] ( 7/19) tests::cluster smp::migrates";
    const PASS: &str = "        PASS [   0.013s] ( 8/19) tests::field images::imports";
    const LOSS: &str = "    unprovoked lease loss: n2 is lost";
    const ONE_FAILED: &str = "     Summary [  9.000s] 19 tests run: 18 passed (1 slow), 1 failed";
    const TWO_FAILED: &str = "     Summary [  9.000s] 19 tests run: 17 passed, 2 failed";

    fn read(lines: &[&str]) -> Results {
        let mut results = Results::default();
        lines.iter().for_each(|line| results.read_line(line));
        results
    }

    fn retry(lines: &[&str]) -> Option<String> {
        read(lines).retryable().map(filter)
    }

    #[test]
    fn lease_loss_allows_a_retry() {
        // nextest prints each failure again after the summary.
        assert_eq!(
            retry(&[FAIL, LOSS, PASS, ONE_FAILED, FAIL, LOSS]).as_deref(),
            Some("(binary_id(=tests::cluster) & test(=smp::migrates))")
        );
    }

    #[test]
    fn each_failure_needs_its_own_lease_loss() {
        assert_eq!(retry(&[FAIL, ONE_FAILED]), None);
        assert_eq!(retry(&[PASS, LOSS, FAIL, ONE_FAILED]), None);
        assert_eq!(retry(&[FAIL, PASS, LOSS, ONE_FAILED]), None);
        let other = PASS.replace("PASS", "FAIL");
        assert_eq!(retry(&[FAIL, LOSS, &other, TWO_FAILED]), None);
    }

    #[test]
    fn wrong_data_forbids_a_retry() {
        let wrong = "    wrong data: block 7";
        assert_eq!(retry(&[FAIL, wrong, LOSS, ONE_FAILED]), None);
        assert_eq!(retry(&[FAIL, LOSS, wrong, ONE_FAILED]), None);
    }

    #[test]
    fn unclear_results_forbid_a_retry() {
        assert_eq!(retry(&[]), None);
        assert_eq!(retry(&[FAIL, LOSS]), None);
        let cancelled = ONE_FAILED.replace("19", "19/30");
        assert_eq!(retry(&[FAIL, LOSS, &cancelled]), None);
        for status in ["TIMEOUT", "SIGSEGV", "UNKNOWN"] {
            let other = PASS.replace("PASS", status);
            assert_eq!(retry(&[FAIL, LOSS, &other, LOSS, TWO_FAILED]), None);
        }
    }

    #[test]
    fn retried_test_must_run_and_pass() {
        let failed = read(&[FAIL]).failed;
        assert!(read(&[&FAIL.replace("FAIL", "PASS")]).all_passed(&failed));
        assert!(!read(&[FAIL]).all_passed(&failed));
        assert!(!read(&[PASS]).all_passed(&failed));
    }

    #[test]
    fn harness_prints_the_same_markers() {
        let harness = crate::build::root().join("tests/src/cluster/report.rs");
        let source = std::fs::read_to_string(harness).unwrap();
        for marker in [LEASE_LOSS, WRONG_DATA] {
            assert!(source.contains(&format!("println!(\"{marker}")), "{marker}");
        }
    }
}
