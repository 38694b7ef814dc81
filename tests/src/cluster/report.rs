//! Prints the evidence for diagnosing a failed test, and for deciding whether to repeat it.
//!
//! A cluster cannot see whether its test returns an error, so every cluster reports when it is dropped, and nextest
//! shows the output of failed tests. The report comes from the daemons' log files, so it needs no running node.
//! `xtask/src/retries.rs` reads the lines about lease losses and wrong data.

use std::fmt::Display;
use std::path::Path;

use clusterctl::output::utc;
use vmm::builtin::devices::selfcheck::witness;

use super::{TestCluster, faults};
use crate::chaos::logs::Logs;

/// The limit for events, and separately for warnings, which would otherwise crowd out the events.
const LINES_MAX: usize = 40;
/// The length of an RFC 3339 timestamp up to its seconds. Such prefixes sort by time.
const SECONDS_LENGTH: usize = "2000-01-01T00:00:00".len();

/// Like `anyhow::ensure!`, for checks of guest memory and stored data. A test that fails one is never repeated.
#[macro_export]
macro_rules! ensure_data {
    ($condition:expr $(,)?) => {
        $crate::ensure_data!($condition, "expected {}", stringify!($condition))
    };
    ($condition:expr, $($message:tt)+) => {
        match $condition {
            true => {}
            false => return Err($crate::cluster::wrong_data(format!($($message)+))),
        }
    };
}

/// Reports wrong data at once, so that a caller that discards the returned error cannot hide it.
pub fn wrong_data(message: String) -> anyhow::Error {
    print_wrong_data(&message);
    anyhow::Error::msg(message)
}

pub(super) fn print_wrong_data(message: impl Display) {
    eprintln!("wrong data: {message}");
}

impl TestCluster {
    pub(super) fn report(&self) {
        // Benchmarks and `cargo test --nocapture` would show the report after every success too.
        if std::env::var_os("NEXTEST").is_none() && !std::thread::panicking() {
            return;
        }
        let log = DaemonLog::read(&self.local.plan.folder);
        log.print();
        // A lease loss does not excuse a panic.
        if !std::thread::panicking()
            && let Some((node, line)) = log.lease_loss(self.ready_at_ms, faults::first_ms())
        {
            eprintln!("unprovoked lease loss: {node} {line}");
            self.report_wrong_data();
        }
    }

    /// Checks the monitors' logs and every witness file, because the test may have failed before its own check.
    fn report_wrong_data(&self) {
        if let Err(error) = Logs::default().check(&self.local.plan.folder) {
            print_wrong_data(format!("{error:#}"));
        }
        for file in std::fs::read_dir(&self.witnesses)
            .into_iter()
            .flatten()
            .flatten()
        {
            let losses = witness::read(&file.path()).map(|events| witness::losses(&events));
            if !losses.as_ref().is_ok_and(Vec::is_empty) {
                let vm = file.file_name();
                print_wrong_data(format!(
                    "unless {vm:?} was reverted or recreated: {losses:?}"
                ));
            }
        }
    }
}

/// The log lines of all daemons with their node names, oldest first.
pub(super) struct DaemonLog(Vec<(String, String)>);

impl DaemonLog {
    pub(super) fn read(cluster_directory: &Path) -> DaemonLog {
        let mut lines = Vec::new();
        for node in std::fs::read_dir(cluster_directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = node.file_name().to_string_lossy().into_owned();
            let bytes = std::fs::read(node.path().join("clusterd.log")).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            lines.extend(text.lines().map(|line| (name.clone(), line.to_owned())));
        }
        // Lines begin with their timestamp, in both log formats.
        lines.sort_by(|a, b| a.1.cmp(&b.1));
        DaemonLog(lines)
    }

    pub(super) fn print(&self) {
        self.print_last("events", is_event);
        self.print_last("warnings and errors", |line| {
            !is_event(line) && !line.contains("INFO")
        });
    }

    fn print_last(&self, title: &str, wanted: fn(&str) -> bool) {
        let lines: Vec<_> = self.0.iter().filter(|(_, line)| wanted(line)).collect();
        eprintln!("the cluster's last {title}:");
        for (node, line) in &lines[lines.len().saturating_sub(LINES_MAX)..] {
            eprintln!("  {node} {line}");
        }
    }

    /// Finds an expired lease or a lost node after the cluster's startup and before the first fault.
    fn lease_loss(&self, ready_ms: u64, fault_ms: Option<u64>) -> Option<&(String, String)> {
        let (ready, fault) = (utc(ready_ms), fault_ms.map(utc));
        self.0.iter().find(|(_, line)| {
            let is_loss = line.contains("the lease had expired")
                || (is_event(line) && line.contains("\"node.lost\""));
            is_loss
                && second(line) > second(&ready)
                && fault.as_ref().is_none_or(|at| second(line) < second(at))
        })
    }
}

fn is_event(line: &str) -> bool {
    line.contains(" events: ") || line.contains(r#""target":"events""#)
}

fn second(line: &str) -> Option<&str> {
    line.trim_start_matches(r#"{"timestamp":""#)
        .get(..SECONDS_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_unprovoked(line: &str, ready_ms: u64, fault_ms: Option<u64>) -> bool {
        let log = DaemonLog(vec![("n1".into(), line.into())]);
        log.lease_loss(ready_ms, fault_ms).is_some()
    }

    #[test]
    fn only_a_loss_before_any_fault_is_unprovoked() {
        for line in [
            r#"1970-01-01T00:00:10.5Z ERROR events: n2 is lost with 1 VM kind="node.lost""#,
            "1970-01-01T00:00:10.5Z  WARN clusterd::lease: the lease had expired and is now renewed",
            r#"{"timestamp":"1970-01-01T00:00:10.5Z","fields":{"kind":"node.lost"},"target":"events"}"#,
        ] {
            assert!(is_unprovoked(line, 1_000, None), "{line}");
            assert!(is_unprovoked(line, 1_000, Some(11_000)), "{line}");
            assert!(!is_unprovoked(line, 1_000, Some(10_400)), "{line}");
            assert!(!is_unprovoked(line, 10_600, None), "{line}");
        }
    }

    #[test]
    fn other_events_are_not_lease_losses() {
        let line = r#"1970-01-01T00:00:10.5Z ERROR events: db is held kind="vm.held""#;
        assert!(!is_unprovoked(line, 1_000, None));
    }
}
