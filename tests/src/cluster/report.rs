//! Prints the evidence for diagnosing a failed test.
//!
//! A cluster cannot see whether its test returns an error, so every cluster reports when it is dropped, and the test
//! runner shows the output of failed tests. The report comes from the daemons' log files, so it needs no running node.

use std::path::Path;

use super::TestCluster;

/// The test runner sets this variable.
const RUNNER: &str = "BATON_TEST_RUNNER";
/// The limit for events, and separately for warnings, which would otherwise crowd out the events.
const LINES_MAX: usize = 40;

impl TestCluster {
    pub(super) fn report(&self) {
        // Benchmarks and `cargo test --nocapture` would show the report after every success too.
        if std::env::var_os(RUNNER).is_some() || std::thread::panicking() {
            DaemonLog::read(&self.local.plan.folder).print();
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
}

fn is_event(line: &str) -> bool {
    line.contains(" events: ") || line.contains(r#""target":"events""#)
}
